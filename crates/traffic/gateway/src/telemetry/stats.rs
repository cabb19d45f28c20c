//! Request statistics, sharded by thread and unit. Each shard has a single writer and needs no locked
//! instructions; reports and metrics sum the shards.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dujiang_api::protocol::report::RequestTotals;
use dujiang_routing::counts::{CallCounts, LATENCY_BOUNDS, latency_bucket};
use dujiang_service::clock::boottime_ms;
use dujiang_service::lock;
use dujiang_types::{Revision, UnitId};
use tokio::sync::watch;

use crate::telemetry::counter::{Counter, micros};
use crate::telemetry::cutover::CutoverCounters;
use crate::throttle::shedding::LoadShedder;

/// A histogram of durations, such as request latencies or hold times, with their sum in microseconds. Only one thread
/// may write it.
#[derive(Debug, Default)]
pub(crate) struct Histogram {
    pub(crate) buckets: [Counter; LATENCY_BOUNDS.len()],
    pub(crate) sum_us: Counter,
}

impl Histogram {
    pub(crate) fn add(&self, duration: Duration) {
        self.buckets[latency_bucket(duration)].add(1);
        self.sum_us.add(micros(duration));
    }
}

/// A set of request counters that only one thread writes, such as responses by status class, latencies and holds. It
/// covers one unit, one pair of caller and application, one track of a rollout, or the requests without a unit.
#[derive(Debug, Default)]
pub(crate) struct Shard {
    pub(crate) in_flight: Counter,
    /// Whether this thread's routing table has the unit on hold.
    pub(crate) holding: AtomicBool,
    /// The numbers of responses by status class, from 1xx to 5xx, including the responses to other gateways.
    pub(crate) responses: [Counter; 5],
    /// The number of responses to requests that did not come from another gateway. `client_rejections` and
    /// `client_errors` count the 4xx and 5xx responses among them.
    pub(crate) client_responses: Counter,
    pub(crate) client_rejections: Counter,
    pub(crate) client_errors: Counter,
    /// The 2xx and the 5xx responses to clients' requests whose method writes.
    pub(crate) writes_succeeded: Counter,
    pub(crate) writes_failed: Counter,
    /// The requests that were rejected because the unit is overloaded.
    pub(crate) shed: Counter,
    pub(crate) latency: Histogram,
    pub(crate) holds: Histogram,
    pub(crate) hold_longest_us: Counter,
    pub(crate) retries: Counter,
    pub(crate) cutover: CutoverCounters,
    pub(crate) shedder: LoadShedder,
}

impl Shard {
    pub(crate) fn record_response(&self, status: u16, after: Duration) {
        let class = usize::from(status / 100).clamp(1, 5) - 1;
        self.responses[class].add(1);
        self.latency.add(after);
    }

    /// Records a response to a direct client, as opposed to another gateway.
    pub(crate) fn record_client_response(&self, status: u16) {
        self.client_responses.add(1);
        self.client_rejections.add(u64::from(status / 100 == 4));
        self.client_errors.add(u64::from(status >= 500));
    }

    /// Records the outcome of a direct client's write. A response without a 2xx or 5xx status shows neither outcome.
    pub(crate) fn record_client_write(&self, status: u16) {
        self.writes_succeeded.add(u64::from(status / 100 == 2));
        self.writes_failed.add(u64::from(status >= 500));
    }

    /// Adds the response counts and latencies that a sidecar has reported for direct calls, which bypass the gateway,
    /// to these counters.
    pub(crate) fn add(&self, calls: &CallCounts) {
        for (counter, count) in self.responses.iter().zip(calls.responses) {
            counter.add(count);
            self.client_responses.add(count);
        }
        let [.., rejections, errors] = calls.responses;
        self.client_rejections.add(rejections);
        self.client_errors.add(errors);

        for (counter, count) in self.latency.buckets.iter().zip(calls.latency) {
            counter.add(count);
        }
        self.latency.sum_us.add(micros(calls.duration));
    }

    pub(crate) fn record_hold(&self, duration: Duration) {
        self.holds.add(duration);
        self.hold_longest_us
            .set(self.hold_longest_us.get().max(micros(duration)));
    }
}

/// Counts a request as in flight to its unit until dropped. When a thread's last request of a held unit ends, the
/// gateway reports to the control plane at once, because a move waits for that.
pub(crate) struct InFlight {
    shard: Arc<Shard>,
    drained: Arc<ReportTrigger>,
}

impl InFlight {
    pub(crate) fn new(shard: &Arc<Shard>, drained: &Arc<ReportTrigger>) -> Self {
        shard.in_flight.add(1);
        Self {
            shard: shard.clone(),
            drained: drained.clone(),
        }
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.shard.in_flight.sub(1);
        if self.shard.in_flight.get() == 0 && self.shard.holding.load(Ordering::Relaxed) {
            self.drained.send_replace(());
        }
    }
}

/// Counts the requests that are waiting in the gateway for one unavailable unit, across all threads, so that their
/// number can be limited.
#[derive(Debug, Default)]
pub(crate) struct HoldQueue(AtomicU64);

impl HoldQueue {
    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Counts one more request as waiting for the unit, until the returned permit is dropped. Returns `None` if `max`
    /// requests are already held.
    pub(crate) fn enter(self: &Arc<Self>, max: u64) -> Option<HoldPermit> {
        let enter = |now| (now < max).then_some(now + 1);
        self.0
            .try_update(Ordering::Relaxed, Ordering::Relaxed, enter)
            .ok()?;
        Some(HoldPermit(self.clone()))
    }
}

/// One request's place among the requests that wait for an unavailable unit. Dropping it frees the place.
#[derive(Debug)]
pub(crate) struct HoldPermit(Arc<HoldQueue>);

impl Drop for HoldPermit {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The gateway's request counters for one unit: the number of held requests, and each thread's counters of responses
/// and requests in flight.
#[derive(Debug, Clone, Default)]
pub(crate) struct UnitCounts {
    pub(crate) waiting: Arc<HoldQueue>,
    /// The unit's counters: one shard per worker thread, and a last shard for direct calls between sidecars.
    pub(crate) shards: Vec<Arc<Shard>>,
}

/// The age at which a thread's heartbeat is overdue, in milliseconds. A thread beats four times per second.
const HEARTBEAT_MS_MAX: u64 = 2_000;

/// Per-thread counters that are not specific to a unit.
#[derive(Debug, Default)]
pub(crate) struct ThreadCounts {
    /// This thread's response counters for the requests that were routed to no unit.
    pub(crate) unrouted: Arc<Shard>,
    pub(crate) connections: Counter,
    pub(crate) connections_total: Counter,
    /// The number of client connections on which this thread has received invalid HTTP.
    pub(crate) malformed: Counter,
    /// Connections to the client port that did not complete the TLS handshake.
    pub(crate) handshakes_failed: Counter,
    /// The connections from a load balancer that did not begin with a valid PROXY protocol header.
    pub(crate) proxy_headers_invalid: Counter,
    /// The number of client connections that this thread has closed because of a timeout.
    pub(crate) expired: Counter,
    pub(crate) pool_idle: Counter,
    pub(crate) upstream_opened: Counter,
    pub(crate) upstream_reused: Counter,
    pub(crate) upstream_borrowed: Counter,
    pub(crate) upstream_multiplexed: Counter,
    pub(crate) log_suppressed: Counter,
    pub(crate) log_dropped: Counter,
    pub(crate) journal_dropped: Counter,
    /// When the thread's event loop last ran its periodic work, in milliseconds on `CLOCK_BOOTTIME`; 0 before that.
    pub(crate) heartbeat_ms: Counter,
    /// Routing table version in use; stored after all counter updates made under the previous version.
    adopted: AtomicU64,
}

impl ThreadCounts {
    /// Publishes the version of the routing table that this worker thread now uses. The gateway reports the oldest
    /// version of all threads to the control plane.
    pub(crate) fn adopt(&self, version: Revision) {
        self.adopted.store(version.0, Ordering::Release);
    }

    /// The version of the routing table that this worker thread uses; 0 before the first table. Counter updates that
    /// the thread made before switching to it are visible to the caller.
    pub(crate) fn adopted(&self) -> Revision {
        Revision(self.adopted.load(Ordering::Acquire))
    }
}

/// The sender of a signal that makes the gateway report its state to every control server at once, for example when a
/// unit's requests have drained.
pub(crate) type ReportTrigger = watch::Sender<()>;

/// The gateway's request and connection counters, for all worker threads and units. Metrics and the reports to the
/// control plane are computed from them.
#[derive(Debug)]
pub(crate) struct Counts {
    units: Mutex<BTreeMap<UnitId, UnitCounts>>,
    pub(crate) threads: Vec<Arc<ThreadCounts>>,
    /// Makes the gateway report to the control plane at once, instead of at the next interval. Signalled when a held
    /// unit has drained, or a thread has a new routing table.
    pub(crate) report_trigger: Arc<ReportTrigger>,
}

impl Counts {
    pub(crate) fn new(threads: usize) -> Self {
        let threads = (0..threads).map(|_| Arc::default()).collect();
        Self {
            units: Mutex::default(),
            threads,
            report_trigger: Arc::default(),
        }
    }

    /// Returns a unit's counters, creating them on first use.
    pub(crate) fn unit(&self, unit: &UnitId) -> UnitCounts {
        let mut units = lock(&self.units);
        if let Some(counts) = units.get(unit) {
            return counts.clone();
        }

        let shards = (0..=self.threads.len()).map(|_| Arc::default()).collect();
        let counts = UnitCounts {
            waiting: Arc::default(),
            shards,
        };
        units.insert(unit.clone(), counts.clone());
        counts
    }

    /// Returns the request counters of every unit that the gateway has seen since its start, by unit.
    pub(crate) fn all(&self) -> BTreeMap<UnitId, UnitCounts> {
        lock(&self.units).clone()
    }

    /// Whether every worker thread's event loop has run within the last two seconds. False means that a thread hangs or
    /// has not started, and the readiness check then withholds its response.
    pub(crate) fn is_every_thread_running(&self) -> bool {
        let now_ms = boottime_ms();
        self.threads
            .iter()
            .all(|thread| now_ms.saturating_sub(thread.heartbeat_ms.get()) <= HEARTBEAT_MS_MAX)
    }

    /// The oldest routing table version that any worker thread still uses, so that every thread has at least this
    /// version. It is 0 until all threads have a table.
    pub(crate) fn adopted_by_all(&self) -> Revision {
        self.threads
            .iter()
            .map(|thread| thread.adopted())
            .min()
            .unwrap_or_default()
    }
}

impl UnitCounts {
    /// The unit's counters for direct calls, which go from sidecar to sidecar without passing through a gateway.
    pub(crate) fn direct(&self) -> &Arc<Shard> {
        &self.shards[self.shards.len() - 1]
    }

    /// Sums the unit's counters over all threads, for the report to the control plane: the responses to clients, the
    /// 5xx and 4xx responses among them, and the retries.
    pub(crate) fn totals(&self) -> RequestTotals {
        let sum = |field: fn(&Shard) -> &Counter| {
            self.shards.iter().map(|shard| field(shard).get()).sum()
        };
        RequestTotals {
            total: sum(|shard| &shard.client_responses),
            failed: sum(|shard| &shard.client_errors),
            rejected: sum(|shard| &shard.client_rejections),
            retried: sum(|shard| &shard.retries),
            shed: sum(|shard| &shard.shed),
            writes_succeeded: sum(|shard| &shard.writes_succeeded),
            writes_failed: sum(|shard| &shard.writes_failed),
        }
    }

    /// The number of the unit's requests that the gateway has forwarded and that have not finished, across all threads.
    /// While the unit drains, each sidecar that may still have direct calls counts as one.
    pub(crate) fn in_flight(&self) -> u64 {
        self.shards.iter().map(|shard| shard.in_flight.get()).sum()
    }
}

#[cfg(test)]
mod tests {
    use dujiang_api::telemetry::Slo;

    use super::*;

    /// Latency SLOs are computed from histogram buckets.
    #[test]
    fn buckets_cover_slo_thresholds() {
        for ms in Slo::THRESHOLDS_MS {
            assert!(LATENCY_BOUNDS.contains(&(f64::from(ms) / 1e3)), "{ms}");
        }
    }

    #[test]
    fn bucket_bounds_are_inclusive() {
        let durations = Histogram::default();
        durations.add(Duration::from_micros(250));
        durations.add(Duration::from_micros(251));
        durations.add(Duration::from_secs(100));

        let counts: Vec<_> = durations.buckets.iter().map(Counter::get).collect();
        assert_eq!(
            (counts[0], counts[1], counts[LATENCY_BOUNDS.len() - 1]),
            (1, 1, 1)
        );
        assert_eq!(durations.sum_us.get(), 100_000_501);
    }

    #[test]
    fn totals_exclude_mesh_requests() {
        let counts = Counts::new(2).unit(&UnitId::new("unit-1").unwrap());
        for (shard, status) in [(0, 200), (1, 422), (1, 503)] {
            counts.shards[shard].record_response(status, Duration::ZERO);
            counts.shards[shard].record_client_response(status);
        }

        counts.shards[0].record_response(500, Duration::ZERO);
        assert_eq!(
            counts.totals(),
            RequestTotals {
                total: 3,
                failed: 1,
                rejected: 1,
                ..RequestTotals::default()
            }
        );
    }

    #[test]
    fn hold_permits_are_bounded_and_released() {
        let waiting = Arc::new(HoldQueue::default());
        let one = waiting.enter(2);
        let two = waiting.enter(2);
        assert!(one.is_some() && two.is_some() && waiting.enter(2).is_none());
        drop(one);
        assert_eq!(waiting.get(), 1);
        assert!(waiting.enter(2).is_some());
    }

    #[test]
    fn drained_unit_triggers_report() {
        let shard = Arc::new(Shard::default());
        let changes = Arc::new(ReportTrigger::default());
        let a = InFlight::new(&shard, &changes);
        let b = InFlight::new(&shard, &changes);
        shard.holding.store(true, Ordering::Relaxed);

        let receiver = changes.subscribe();
        drop(a);
        assert!(!receiver.has_changed().unwrap());

        drop(b);
        assert!(receiver.has_changed().unwrap());
    }
}
