//! Sends reports to one control server, and detects when that server stalls.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dujiang_api::protocol::{AgentReply, AgentReport};
use dujiang_client::{Client, Error, Method};
use dujiang_service::lock;
use dujiang_types::HostId;
use dujiang_unit::Timing;
use tokio::sync::Notify;
use tokio::time::Instant;

/// Reports in flight: enough to outlast several lost ones. Each has its own connection, so that
/// head-of-line blocking cannot cost a lease.
const REPORTS_MAX: usize = 4;

/// One control server.
#[derive(Debug)]
pub(crate) struct Endpoint {
    /// Has a single endpoint, and therefore never retries.
    client: Client,
    in_flight: AtomicUsize,
    /// Notified when the server lacks the host's work report.
    pub(crate) needs_work_report: Arc<Notify>,
    /// Since when a report has been pending without any response.
    waiting_since: Mutex<Option<Instant>>,
}

impl Endpoint {
    pub(crate) fn new(client: Client) -> Self {
        Self {
            client,
            in_flight: AtomicUsize::new(0),
            needs_work_report: Arc::default(),
            waiting_since: Mutex::default(),
        }
    }

    pub(crate) fn url(&self) -> String {
        self.client.endpoint()
    }

    /// Reserves a slot for a report, unless too many are in flight.
    pub(crate) fn try_reserve(&self) -> bool {
        let increment = |count: usize| (count < REPORTS_MAX).then_some(count + 1);
        let reserved = self
            .in_flight
            .fetch_update(Ordering::AcqRel, Ordering::Acquire, increment)
            .is_ok();
        if reserved {
            lock(&self.waiting_since).get_or_insert_with(Instant::now);
        }

        reserved
    }

    /// Sends a report and releases its slot.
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

    /// Moves the watch to another server if this one has stalled, and returns whether it has.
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
        assert!(!endpoint.try_reserve());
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
