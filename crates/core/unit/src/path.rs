//! Observations along the path of a unit's requests: the gateway, the application's instances, and what clients receive.

use std::collections::BTreeMap;

use dujiang_api::protocol::report::InstanceReport;
use dujiang_types::DcId;

/// Time without a successful response after which failed responses make a unit unavailable, in milliseconds.
const FAILING_AFTER_MS: u64 = 10_000;
/// The minimum number of failed responses for which a unit counts as unavailable. One stray failure says little about a
/// quiet unit.
const FAILURES_MIN: u64 = 3;
/// How long a failed response counts as recent, in milliseconds. This time exceeds the time for which a gateway holds a
/// request.
const FAILURE_VALID_MS: u64 = 15_000;
/// For how long a successful response shows that requests commit, in milliseconds. Gateways report once per second.
const SUCCESS_VALID_MS: u64 = 3_000;
/// The length of one window in which rejected requests are counted, in milliseconds. The share covers two windows.
const SHED_WINDOW_MS: u64 = 5_000;
/// The minimum number of rejected requests for which a unit counts as overloaded.
const SHED_MIN: u64 = 10;

/// The state of one supervised part on a request's path: a gateway, an application's instances or its cache server.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum PartState {
    /// The part passes its readiness probe, or the application does not have this part.
    #[default]
    Ready,
    /// The part is starting, waiting or busy, and has not been restarted.
    NotReady,
    /// The part has exited or was killed for this reason, and no restart has made it ready yet.
    Failed(String),
}

impl PartState {
    /// The combined state of interchangeable processes. The part is ready if any process is ready, and failed if all
    /// processes have failed. Without any process, the part is not ready.
    pub fn of<'a>(reports: impl IntoIterator<Item = &'a InstanceReport>) -> Self {
        let mut failure = None;
        let mut is_any_pending = false;
        for report in reports {
            match &report.failure {
                _ if report.ready => return Self::Ready,
                Some(cause) => failure = Some(cause),
                None => is_any_pending = true,
            }
        }

        match failure {
            Some(cause) if !is_any_pending => Self::Failed(cause.clone()),
            _ => Self::NotReady,
        }
    }
}

/// The parts on the host of one replica, through which requests pass while that replica is the primary.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostPath {
    /// Whether the host's gateway is ready, not ready or has failed.
    pub gateway: PartState,
    /// The combined state of the application's web instances on the host.
    pub instances: PartState,
    /// The state of the application's cache server on the host; ready if the application has none.
    pub cache: PartState,
    /// The revision of the application that the instances run.
    pub revision: u64,
}

impl HostPath {
    /// Whether the host's gateway and the application's instances are both ready, so that requests can reach the
    /// database.
    pub fn is_ready(&self) -> bool {
        self.gateway == PartState::Ready && self.instances == PartState::Ready
    }

    /// Whether the host's gateway, or all of the application's instances on the host, have exited or were killed, and
    /// are not ready again yet.
    pub fn has_failed(&self) -> bool {
        [&self.gateway, &self.instances]
            .iter()
            .any(|part| matches!(part, PartState::Failed(_)))
    }
}

/// The responses that all gateways have sent to a unit's clients. Times are in milliseconds, on the clock of the control server.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Responses {
    succeeded_ms: Option<u64>,
    failed_ms: u64,
    /// When the current series of failures began, or the last success before the series if that was recent.
    failing_since_ms: u64,
    /// Responses with a 5xx status since the last success.
    failures: u64,
}

impl Responses {
    /// Adds the numbers of successful and failed responses that one gateway has sent since its previous report. Any
    /// success ends the current series of failures.
    pub fn record(&mut self, succeeded: u64, failed: u64, now_ms: u64) {
        if succeeded > 0 {
            self.succeeded_ms = Some(now_ms);
            self.failures = 0;
            return;
        }
        if failed == 0 {
            return;
        }

        if self.failures == 0 || now_ms.saturating_sub(self.failed_ms) > FAILURE_VALID_MS {
            // Gateways hold a request before they fail it, so an outage begins well before its first failure.
            let recent_success_ms = self
                .succeeded_ms
                .filter(|at_ms| now_ms.saturating_sub(*at_ms) <= FAILURE_VALID_MS);
            self.failing_since_ms = recent_success_ms.unwrap_or(now_ms);
            self.failures = 0;
        }
        self.failures = self.failures.saturating_add(failed);
        self.failed_ms = now_ms;
    }

    /// Whether a gateway has reported a successful response for the unit within the last 3 seconds, which shows that
    /// requests commit.
    pub fn is_succeeding(&self, now_ms: u64) -> bool {
        self.succeeded_ms
            .is_some_and(|at_ms| now_ms.saturating_sub(at_ms) <= SUCCESS_VALID_MS)
    }

    /// Whether clients have received only failed responses for at least 10 seconds, and the last failure came within
    /// the last `within_ms`.
    pub fn is_failing(&self, now_ms: u64, within_ms: u64) -> bool {
        self.failures >= FAILURES_MIN
            && self.failed_ms.saturating_sub(self.failing_since_ms) >= FAILING_AFTER_MS
            && now_ms.saturating_sub(self.failed_ms) <= within_ms.min(FAILURE_VALID_MS)
    }
}

/// The share of a unit's requests that were rejected because of overload, over the last 5 to 10 seconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Shedding {
    /// The number of the current window, which is its start divided by [`SHED_WINDOW_MS`].
    window: u64,
    /// All requests and the rejected requests, first in the current window and then in the previous window.
    counts: [(u64, u64); 2],
}

impl Shedding {
    /// Adds the requests that one gateway has answered since its previous report, and the requests that it has shed.
    pub fn record(&mut self, total: u64, shed: u64, now_ms: u64) {
        *self = self.advanced_to(now_ms);
        let current = &mut self.counts[0];
        *current = (
            current.0.saturating_add(total),
            current.1.saturating_add(shed),
        );
    }

    /// The percentage of recent requests that were shed; `None` below 1 %, and for a few stray rejections.
    pub fn percent(&self, now_ms: u64) -> Option<u8> {
        let [current, previous] = self.advanced_to(now_ms).counts;
        let shed = current.1.saturating_add(previous.1);
        if shed < SHED_MIN {
            return None;
        }

        // The home's gateway sheds a request and the client's gateway counts it, so their reports can be out of step.
        let total = current.0.saturating_add(previous.0).max(shed);
        let percent = u128::from(shed) * 100 / u128::from(total);
        u8::try_from(percent).ok().filter(|percent| *percent > 0)
    }

    fn advanced_to(self, now_ms: u64) -> Self {
        let window = now_ms / SHED_WINDOW_MS;
        let counts = match window.saturating_sub(self.window) {
            0 => return self,
            1 => [(0, 0), self.counts[0]],
            _ => [(0, 0); 2],
        };
        Self { window, counts }
    }
}

/// When a client's write to a unit last succeeded and last failed, in milliseconds on the clock of the control server.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Writes {
    succeeded_ms: Option<u64>,
    failed_ms: Option<u64>,
}

impl Writes {
    /// Adds the successful and the failed writes that one gateway has answered since its previous report.
    pub fn record(&mut self, succeeded: u64, failed: u64, now_ms: u64) {
        if succeeded > 0 {
            self.succeeded_ms = Some(now_ms);
        }
        if failed > 0 {
            self.failed_ms = Some(now_ms);
        }
    }

    /// Whether the unit accepts writes, judging by the last `within_ms`; `None` if no client has tried in that time.
    ///
    /// A success does not outweigh a recent failure, because an application may accept some kinds of writes and refuse
    /// the others.
    pub fn are_accepted(&self, now_ms: u64, within_ms: u64) -> Option<bool> {
        let age_ms = |at_ms: Option<u64>| {
            let age_ms = now_ms.saturating_sub(at_ms?);
            (age_ms <= within_ms).then_some(age_ms)
        };

        match (age_ms(self.succeeded_ms), age_ms(self.failed_ms)) {
            (None, None) => None,
            (Some(_), None) => Some(true),
            (None, Some(_)) => Some(false),
            (Some(success), Some(failure)) => Some(failure > success.max(FAILURE_VALID_MS)),
        }
    }
}

/// Everything that is known about the path of a unit's requests, apart from its databases.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RequestPath {
    /// The parts on each replica's host. A data center is missing if its agent has not reported these parts recently.
    pub hosts: BTreeMap<DcId, HostPath>,
    /// Whether the instances on any host can serve all requests. Otherwise some requests need the host of the primary.
    pub is_active_active: bool,
    /// Whether the application's statements wait for the new primary during a move.
    pub holds_statements: bool,
    /// The recent successful and failed responses to the unit's clients.
    pub responses: Responses,
    /// The recent requests that were rejected because of overload.
    pub shedding: Shedding,
    /// The outcomes of the latest writes of the unit's clients.
    pub writes: Writes,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether the unit is failing at `now_s`, after reports of (second, successes, failures).
    fn is_failing(reports: &[(u64, u64, u64)], now_s: u64) -> bool {
        let mut responses = Responses::default();
        for (second, succeeded, failed) in reports {
            responses.record(*succeeded, *failed, second * 1_000);
        }
        responses.is_failing(now_s * 1_000, u64::MAX)
    }

    #[test]
    fn shed_share_covers_all_gateways_and_expires() {
        let mut shedding = Shedding::default();
        shedding.record(20, 9, 100_000);
        assert_eq!(shedding.percent(100_000), None, "stray rejections");

        shedding.record(0, 171, 101_000);
        assert_eq!(shedding.percent(101_000), Some(100), "the home is first");
        shedding.record(980, 0, 106_000);
        assert_eq!(shedding.percent(106_000), Some(18));
        assert_eq!(shedding.percent(110_000), None, "the overload is over");

        shedding.record(5_000, 10, 200_000);
        assert_eq!(shedding.percent(200_000), None, "less than 1 %");
    }

    #[test]
    fn only_lasting_failures_make_a_unit_unavailable() {
        assert!(
            is_failing(&[(100, 5, 0), (111, 0, 3)], 111),
            "held, then failed"
        );
        assert!(is_failing(&[(100, 0, 1), (105, 0, 1), (110, 0, 1)], 110));

        assert!(
            !is_failing(&[(100, 0, 50)], 112),
            "one burst on a quiet unit"
        );
        assert!(
            !is_failing(&[(100, 0, 1), (110, 0, 1)], 110),
            "too few failures"
        );
        assert!(
            !is_failing(&[(100, 0, 9), (111, 1, 9)], 111),
            "some succeed"
        );
        assert!(
            !is_failing(&[(100, 0, 9), (160, 0, 9)], 160),
            "separate bursts"
        );
        assert!(!is_failing(&[(100, 5, 0), (111, 0, 3)], 127), "long ago");
    }
}
