//! The last results and the metrics of all controllers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dujiang_api::status::controller::{ControllerView, Reconciliation};
use dujiang_service::lock;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

const FAILURES_SHOWN_MAX: usize = 20;

type Labels = [(&'static str, &'static str); 1];

/// The load, results and durations that the runtime has recorded for each controller. Clones share the same data.
#[derive(Debug, Clone)]
pub struct Statistics {
    records: Arc<Mutex<BTreeMap<&'static str, Record>>>,
    durations: Family<Labels, Histogram>,
}

#[derive(Debug, Default)]
struct Record {
    queued: usize,
    running: usize,
    reconciliations: u64,
    errors: u64,
    last: Option<Reconciliation>,
    failures: BTreeMap<String, Reconciliation>,
}

impl Default for Statistics {
    fn default() -> Self {
        // 1 ms to 16 s.
        let histogram: fn() -> Histogram = || Histogram::new(exponential_buckets(0.001, 4.0, 8));
        Self {
            records: Arc::default(),
            durations: Family::new_with_constructor(histogram),
        }
    }
}

impl Statistics {
    /// Returns each controller's load, counters, last result and failing keys, ordered by name, as `GET
    /// /v1/controllers` shows them.
    pub fn views(&self) -> Vec<ControllerView> {
        let view = |(name, record): (&&str, &Record)| ControllerView {
            name: (*name).to_owned(),
            queued: record.queued,
            running: record.running,
            failing: record.failures.len(),
            reconciliations: record.reconciliations,
            errors: record.errors,
            last: record.last.clone(),
            failures: record
                .failures
                .values()
                .take(FAILURES_SHOWN_MAX)
                .cloned()
                .collect(),
        };
        lock(&self.records).iter().map(view).collect()
    }

    /// Adds the controllers' metrics, such as durations, errors and queue lengths, to the Prometheus registry of one
    /// scrape.
    pub fn export(&self, registry: &mut Registry) {
        let errors = Family::<Labels, Counter>::default();
        let queued = Family::<Labels, Gauge>::default();
        let running = Family::<Labels, Gauge>::default();
        let failing = Family::<Labels, Gauge>::default();

        for (name, record) in lock(&self.records).iter() {
            let labels = [("controller", *name)];
            errors.get_or_create(&labels).inc_by(record.errors);
            for (gauge, count) in [
                (&queued, record.queued),
                (&running, record.running),
                (&failing, record.failures.len()),
            ] {
                gauge
                    .get_or_create(&labels)
                    .set(i64::try_from(count).unwrap_or(i64::MAX));
            }
        }

        registry.register(
            "reconcile_duration_seconds",
            "Duration of reconciliations",
            self.durations.clone(),
        );
        registry.register("reconcile_errors", "Failed reconciliations", errors);
        registry.register(
            "reconcile_queued",
            "Due objects that wait for a free slot",
            queued,
        );
        registry.register("reconcile_running", "Objects being reconciled", running);
        registry.register(
            "reconcile_failing",
            "Objects whose last reconciliation failed",
            failing,
        );
    }

    pub(super) fn set_load(&self, controller: &'static str, queued: usize, running: usize) {
        let mut records = lock(&self.records);
        let record = records.entry(controller).or_default();
        record.queued = queued;
        record.running = running;
    }

    /// Clears the load and the failing keys of a controller that has stopped, for example because this server is no
    /// longer the leader. Its cumulative counters are kept.
    pub(super) fn reset(&self, controller: &'static str) {
        self.set_load(controller, 0, 0);
        lock(&self.records)
            .entry(controller)
            .or_default()
            .failures
            .clear();
    }

    /// Records the result and duration of one reconciliation. An error is also logged, unless the same key failed with
    /// the same error last time.
    pub(super) fn record(
        &self,
        controller: &'static str,
        result: Reconciliation,
        duration: Duration,
    ) {
        self.durations
            .get_or_create(&[("controller", controller)])
            .observe(duration.as_secs_f64());

        let mut records = lock(&self.records);
        let record = records.entry(controller).or_default();
        record.reconciliations += 1;

        let previous = record.failures.remove(&result.key);
        if let Some(error) = &result.error {
            if previous.is_none_or(|previous| previous.error != result.error) {
                tracing::warn!(controller, key = result.key, error, "reconciliation failed");
            }
            record.errors += 1;
            record.failures.insert(result.key.clone(), result.clone());
        }

        record.last = Some(result);
    }
}
