//! Sends reports to each control server, and detects when a server stalls.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dujiang_api::protocol::{AgentReply, AgentReport};
use dujiang_client::{Client, Error, Method};
use dujiang_service::lock;
use dujiang_types::HostId;
use dujiang_unit::Timing;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The maximum number of reports in flight to one control server, which is enough to outlast several lost reports. Each
/// report has its own connection, so that head-of-line blocking cannot cost a lease.
const REPORTS_MAX: usize = 4;

/// The agent's connections for reports to all control servers.
#[derive(Debug)]
pub(crate) struct ControlServers {
    control: Client,
    /// A client for the same servers as `control`, with separate connections that only the lease thread uses.
    reports: Client,
    by_url: Mutex<BTreeMap<String, Arc<Endpoint>>>,
}

impl ControlServers {
    /// Follows the servers of `control`, and sends the reports through `connections`.
    pub(crate) fn new(control: &Client, connections: reqwest::Client) -> Self {
        Self {
            control: control.clone(),
            reports: control.with_connections(connections),
            by_url: Mutex::default(),
        }
    }

    /// The control servers that the agent currently knows, each with the state of the reports that are sent to it.
    pub(crate) fn all(&self) -> Vec<Arc<Endpoint>> {
        let urls = self.control.endpoints();
        urls.into_iter().map(|url| self.get(url)).collect()
    }

    /// The state of the reports to the control server with this base URL. The state is created on first use.
    pub(crate) fn get(&self, url: String) -> Arc<Endpoint> {
        let create = |url: &String| Arc::new(Endpoint::new(self.reports.only(url.clone())));
        Arc::clone(lock(&self.by_url).entry(url).or_insert_with_key(create))
    }
}

/// The agent's connection to one control server, with the number of reports in flight and the state for detecting a
/// stall.
#[derive(Debug)]
pub(crate) struct Endpoint {
    /// An API client for only this server, which therefore never retries on another server.
    client: Client,
    in_flight: AtomicUsize,
    /// Whether the latest report was not sent to this server, because too many earlier reports were unanswered.
    has_missed_report: AtomicBool,
    /// Notified when the server lacks the host's work report.
    pub(crate) needs_work_report: Arc<Notify>,
    /// The time since which a report has been pending without any response from the server.
    waiting_since: Mutex<Option<Instant>>,
}

impl Endpoint {
    pub(crate) fn new(client: Client) -> Self {
        Self {
            client,
            in_flight: AtomicUsize::new(0),
            has_missed_report: AtomicBool::new(false),
            needs_work_report: Arc::default(),
            waiting_since: Mutex::default(),
        }
    }

    pub(crate) fn url(&self) -> String {
        self.client.endpoint()
    }

    /// Counts one more report as in flight to this control server, and returns `true`. Returns `false` if four reports
    /// are already in flight, in which case the caller must not send another.
    pub(crate) fn try_reserve(&self) -> bool {
        let increment = |count: usize| (count < REPORTS_MAX).then_some(count + 1);
        let reserved = self
            .in_flight
            .try_update(Ordering::AcqRel, Ordering::Acquire, increment)
            .is_ok();
        if reserved {
            lock(&self.waiting_since).get_or_insert_with(Instant::now);
        }

        self.has_missed_report.store(!reserved, Ordering::Relaxed);
        reserved
    }

    /// Whether [`Self::try_reserve`] has refused the latest report, so that this server's view of the host is outdated.
    pub(crate) fn has_missed_report(&self) -> bool {
        self.has_missed_report.load(Ordering::Relaxed)
    }

    /// Sends the agent's report to this control server, and returns the reply with the granted leases. Releases the
    /// slot that [`Self::try_reserve`] has reserved, and updates the state by which a stalled server is detected.
    pub(crate) async fn send_report(
        &self,
        host: &HostId,
        report: &AgentReport,
        timing: &Timing,
    ) -> Result<AgentReply, Error> {
        let request = self
            .client
            .request(Method::POST, &format!("/v1/agents/{host}/report"));

        // Leases count from the send time, so a later response would grant almost nothing.
        let limit = Duration::from_millis(timing.lease_ms - timing.renew_ms);
        let result = request.timeout(limit).body(report).json().await;
        let others_pending = self.in_flight.fetch_sub(1, Ordering::AcqRel) > 1;
        match &result {
            // A later report may have succeeded in the meantime.
            Err(error) if error.is_timeout() => {}
            Err(Error::Unreachable { .. } | Error::OutcomeUnknown { .. }) => self.fail(),
            // Even an error response shows that the server is alive.
            _ => *lock(&self.waiting_since) = others_pending.then(Instant::now),
        }

        result
    }

    /// Returns whether this server has left reports unanswered for too long. If so, the assignment watch moves to
    /// another server.
    pub(crate) fn check_stalled(&self, now: Instant, timing: &Timing) -> bool {
        let limit = Duration::from_millis(timing.fresh_ms - timing.renew_ms);
        let stalled = lock(&self.waiting_since)
            .is_some_and(|since| now.saturating_duration_since(since) > limit);
        if stalled {
            self.fail();
        }
        stalled
    }

    fn fail(&self) {
        *lock(&self.waiting_since) = None;
        self.client.report_failure();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endpoint() -> Endpoint {
        Endpoint::new(Client::with_http(
            &[],
            dujiang_pki::plain_http_client().build().unwrap(),
        ))
    }

    #[test]
    fn limits_reports_in_flight() {
        let endpoint = endpoint();
        assert!((0..REPORTS_MAX).all(|_| endpoint.try_reserve()));
        assert!(!endpoint.has_missed_report());

        assert!(!endpoint.try_reserve());
        assert!(endpoint.has_missed_report());

        endpoint.in_flight.fetch_sub(1, Ordering::AcqRel);
        assert!(endpoint.try_reserve());
        assert!(!endpoint.has_missed_report());
    }

    #[test]
    fn detects_stalled_server() {
        let endpoint = endpoint();
        assert!(endpoint.try_reserve());
        assert!(!endpoint.check_stalled(Instant::now(), &Timing::PATIENT));

        let later = Instant::now() + Duration::from_millis(1_001);
        assert!(!endpoint.check_stalled(later, &Timing::PATIENT));
        assert!(endpoint.check_stalled(later, &Timing::FAST));
        assert!(
            !endpoint.check_stalled(later, &Timing::FAST),
            "the timeout restarts with the next report"
        );
    }
}
