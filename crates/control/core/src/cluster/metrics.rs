//! Counters and gauges that the API server updates as it runs.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};

use dujiang_service::lock;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

/// Labels of a request. `route` is the path pattern, which bounds the cardinality.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct RequestLabels {
    /// The request's HTTP method as a metric label, or `other` for an uncommon method.
    pub method: &'static str,
    /// The path pattern, such as `/v1/{kind}`.
    pub route: String,
    /// The HTTP status code.
    pub status: u16,
}

/// The Prometheus labels of one sample of a gauge, as pairs of a label's name and its value.
pub type Labels = Vec<(&'static str, String)>;
type GaugeFamily = Family<Labels, Gauge<f64, AtomicU64>>;

/// The Prometheus counters and gauges of one control server, such as its API requests, lease grants and unit updates.
#[derive(Debug, Clone)]
pub struct Metrics {
    /// The number of API requests that this server has answered, by method, route and status code.
    pub requests: Family<RequestLabels, Counter>,
    /// The latency of API requests, in seconds.
    pub request_seconds: Histogram,
    pub(crate) leases_granted: Counter,
    /// The number of event streams, such as watches, that clients have open on this server.
    pub streams: Gauge,
    /// The number of connections that are open on all of this server's listeners.
    pub connections: Gauge,
    /// The number of updates of units that the failover controller has committed.
    pub changes: Counter,
    /// The number of unit updates that the store refused because the unit had been changed concurrently.
    pub conflicts: Counter,
    /// Unix time in seconds of the last failed drill.
    pub drill_failed: Gauge,
    /// Help text and samples of the controllers' gauges, by name.
    gauges: Arc<Mutex<BTreeMap<&'static str, (&'static str, GaugeFamily)>>>,
}

impl Default for Metrics {
    fn default() -> Self {
        Self {
            requests: Family::default(),
            // 0.5 ms to 4 s.
            request_seconds: Histogram::new(exponential_buckets(0.0005, 2.0, 14)),
            leases_granted: Counter::default(),
            streams: Gauge::default(),
            connections: Gauge::default(),
            changes: Counter::default(),
            conflicts: Counter::default(),
            drill_failed: Gauge::default(),
            gauges: Arc::default(),
        }
    }
}

impl Metrics {
    /// Replaces all samples of a controller's gauge. The samples are dropped when this server stops being the leader.
    pub fn set_gauge(&self, name: &'static str, help: &'static str, samples: Vec<(Labels, f64)>) {
        let family = GaugeFamily::default();
        for (labels, value) in samples {
            family.get_or_create(&labels).set(value);
        }
        lock(&self.gauges).insert(name, (help, family));
    }

    pub(crate) fn clear_gauges(&self) {
        lock(&self.gauges).clear();
    }

    /// The registry for one scrape, with the prefix `dujiang_control`.
    pub fn into_registry(self) -> Registry {
        let mut registry = Registry::with_prefix("dujiang_control");
        registry.register("http_requests", "HTTP requests served", self.requests);
        registry.register(
            "http_request_duration_seconds",
            "HTTP request latency",
            self.request_seconds,
        );
        registry.register(
            "leases_granted",
            "Leases granted to primaries",
            self.leases_granted,
        );
        registry.register("watches", "Open event streams", self.streams);
        registry.register("connections", "Open connections", self.connections);
        registry.register("unit_changes", "Committed unit updates", self.changes);
        registry.register(
            "unit_conflicts",
            "Unit updates that failed a revision check",
            self.conflicts,
        );
        registry.register(
            "drill_failed_timestamp_seconds",
            "Time of the last failed drill",
            self.drill_failed,
        );
        for (name, (help, family)) in lock(&self.gauges).iter() {
            registry.register(*name, *help, family.clone());
        }

        registry
    }
}
