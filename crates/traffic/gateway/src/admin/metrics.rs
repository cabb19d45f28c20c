//! Prometheus collector that aggregates the per-thread counters at scrape time.

use std::fmt;
use std::sync::Arc;

use dujiang_routing::CompiledTable;
use dujiang_routing::counts::LATENCY_BOUNDS;
use dujiang_routing::policy::{Outcome, PolicyState};
use dujiang_service::lock;
use dujiang_service::sm_tls::Terminator;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use tokio::sync::watch;

use crate::published::PublishedCounts;
use crate::telemetry::calls::Edges;
use crate::telemetry::canary::{CanaryCounts, TRACKS};
use crate::telemetry::counter::Counter;
use crate::telemetry::stats::{Counts, Histogram, Shard, ThreadCounts};
use crate::throttle::policies::Policies;
use crate::upstream::health::HealthRegistry;

type Field = fn(&ThreadCounts) -> &Counter;

/// The name, the help text and the field of each counter that is summed over the threads.
const THREAD_COUNTERS: [(&str, &str, Field); 12] = [
    (
        "client_connections_accepted",
        "Client connections accepted.",
        |totals| &totals.connections_total,
    ),
    (
        "client_connections_expired",
        "Client connections closed by a timeout.",
        |totals| &totals.expired,
    ),
    (
        "malformed_requests",
        "Connections closed because of invalid HTTP.",
        |totals| &totals.malformed,
    ),
    (
        "client_tls_handshakes_failed",
        "Failed TLS handshakes on the client port.",
        |totals| &totals.handshakes_failed,
    ),
    (
        "client_proxy_headers_invalid",
        "Connections of load balancers without a valid PROXY protocol header.",
        |totals| &totals.proxy_headers_invalid,
    ),
    (
        "upstream_connections_opened",
        "Connections to instances and gateways.",
        |totals| &totals.upstream_opened,
    ),
    (
        "upstream_connections_reused",
        "Requests sent over a pooled connection.",
        |totals| &totals.upstream_reused,
    ),
    (
        "upstream_requests_past_sidecar",
        "Reads sent straight to a program, over a connection that its sidecar has lent.",
        |totals| &totals.upstream_borrowed,
    ),
    (
        "upstream_requests_multiplexed",
        "Requests sent to an instance over a connection that many requests share.",
        |totals| &totals.upstream_multiplexed,
    ),
    (
        "access_log_suppressed",
        "Routine access log entries suppressed by the rate limit.",
        |totals| &totals.log_suppressed,
    ),
    (
        "access_log_dropped",
        "Access log entries dropped by a full queue.",
        |totals| &totals.log_dropped,
    ),
    (
        "response_journal_dropped",
        "Journal entries dropped by a full queue.",
        |totals| &totals.journal_dropped,
    ),
];

pub(crate) struct Metrics {
    pub(crate) counts: Arc<Counts>,
    pub(crate) edges: Arc<Edges>,
    pub(crate) canaries: Arc<CanaryCounts>,
    pub(crate) policies: Arc<Policies>,
    pub(crate) health: Arc<HealthRegistry>,
    pub(crate) table: watch::Receiver<Option<Arc<CompiledTable>>>,
    pub(crate) published: Arc<PublishedCounts>,
    pub(crate) sm_tls: Option<Terminator>,
}

impl fmt::Debug for Metrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Metrics")
    }
}

/// Encodes all metrics in the OpenMetrics text format.
pub(crate) fn text(metrics: &Arc<Metrics>) -> Result<String, fmt::Error> {
    let mut registry = Registry::with_prefix("dujiang_gateway");
    if let Some(terminator) = &metrics.sm_tls {
        let running = ConstGauge::new(i64::from(terminator.is_running()));
        let help = "Whether the program that serves RFC 8998 and TLCP is running";
        registry.register("sm_tls_up", help, running);
    }

    registry.register_collector(Box::new(metrics.clone()));
    let mut text = String::new();
    prometheus_client::encoding::text::encode(&mut text, &registry)?;
    Ok(text)
}

/// The value of the metric label `unit` for requests that the gateway has routed to no unit.
const NO_UNIT: &str = "none";
const RESPONSE_CLASSES: [&str; 5] = ["1xx", "2xx", "3xx", "4xx", "5xx"];

/// The series of one metric: the labels of each series, with the per-thread counter shards that are summed to give its
/// value.
type Series = [(Vec<(&'static str, String)>, Vec<Arc<Shard>>)];

impl Collector for Metrics {
    fn encode(&self, mut encoder: DescriptorEncoder) -> Result<(), fmt::Error> {
        let unrouted = self
            .counts
            .threads
            .iter()
            .map(|thread| thread.unrouted.clone())
            .collect();
        let units = self
            .counts
            .all()
            .into_iter()
            .map(|(unit, counts)| (unit.to_string(), counts.shards));

        let units: Vec<_> = units
            .chain([(NO_UNIT.to_owned(), unrouted)])
            .map(|(unit, shards)| (vec![("unit", unit)], shards))
            .collect();
        let labels = |values| {
            ["caller", "service", "api"]
                .into_iter()
                .zip(values)
                .collect()
        };

        let edges: Vec<_> = self
            .edges
            .all()
            .into_iter()
            .map(|(values, edge)| (labels(values), edge.shards.clone()))
            .collect();
        responses(
            &mut encoder,
            &units,
            "requests",
            "Completed requests by unit and status class.",
        )?;
        responses(
            &mut encoder,
            &edges,
            "calls",
            "Requests by caller, application, API and status class.",
        )?;
        durations(
            &mut encoder,
            &edges,
            "call_duration_seconds",
            "Time to the response head.",
            |series| &series.latency,
        )?;
        durations(
            &mut encoder,
            &units,
            "request_duration_seconds",
            "Time to the response head.",
            |series| &series.latency,
        )?;
        durations(
            &mut encoder,
            &units,
            "hold_duration_seconds",
            "Time requests were held.",
            |series| &series.holds,
        )?;

        let mut tracks = Vec::new();
        for (application, counts) in self.canaries.all() {
            let labels = |track: &str| {
                vec![
                    ("service", application.to_string()),
                    ("track", track.to_owned()),
                ]
            };
            tracks.extend(TRACKS.map(labels).into_iter().zip(counts.tracks));
        }

        responses(
            &mut encoder,
            &tracks,
            "rollout_requests",
            "Responses of stable and canary instances.",
        )?;
        durations(
            &mut encoder,
            &tracks,
            "rollout_request_duration_seconds",
            "Time to the response head.",
            |series| &series.latency,
        )?;
        self.holding(&mut encoder, &units)?;
        self.threads(&mut encoder)?;
        self.published_ports(&mut encoder)?;
        self.traffic_policies(&mut encoder)?;

        self.instances(&mut encoder)
    }
}

fn sum(shards: &[Arc<Shard>], field: impl Fn(&Shard) -> u64) -> u64 {
    shards.iter().map(|shard| field(shard)).sum()
}

fn responses(
    encoder: &mut DescriptorEncoder,
    series: &Series,
    name: &str,
    help: &str,
) -> fmt::Result {
    let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
    for (labels, shards) in series {
        for (class, name) in RESPONSE_CLASSES.into_iter().enumerate() {
            let total = sum(shards, |shard| shard.responses[class].get());
            if total > 0 {
                let labels = [&labels[..], &[("status", name.to_owned())]].concat();
                ConstCounter::new(total).encode(family.encode_family(&labels)?)?;
            }
        }
    }

    Ok(())
}

fn durations(
    encoder: &mut DescriptorEncoder,
    series: &Series,
    name: &str,
    help: &str,
    field: fn(&Shard) -> &Histogram,
) -> fmt::Result {
    let mut family = encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
    for (labels, shards) in series {
        let buckets: Vec<(f64, u64)> = LATENCY_BOUNDS
            .iter()
            .enumerate()
            .map(|(bucket, bound)| {
                (
                    *bound,
                    sum(shards, |shard| field(shard).buckets[bucket].get()),
                )
            })
            .collect();

        let count = buckets.iter().map(|(_, count)| count).sum();
        if count > 0 {
            let seconds = seconds(sum(shards, |shard| field(shard).sum_us.get()));
            family
                .encode_family(labels)?
                .encode_histogram::<[(&str, &str); 0]>(seconds, count, &buckets, None)?;
        }
    }

    Ok(())
}

/// Converts microseconds to seconds for a metric. Sums beyond 2^53 µs (285 years) lose accuracy.
#[expect(
    clippy::cast_precision_loss,
    reason = "a metric of 285 years may be off by a microsecond"
)]
fn seconds(micros: u64) -> f64 {
    micros as f64 / 1e6
}

impl Metrics {
    fn holding(&self, encoder: &mut DescriptorEncoder, units: &Series) -> fmt::Result {
        let mut family =
            encoder.encode_descriptor("retries", "Request retries.", None, MetricType::Counter)?;
        for (labels, shards) in units {
            ConstCounter::new(sum(shards, |shard| shard.retries.get()))
                .encode(family.encode_family(labels)?)?;
        }

        let help = "Longest time a request was held.";
        let mut family = encoder.encode_descriptor(
            "hold_duration_max_seconds",
            help,
            None,
            MetricType::Gauge,
        )?;

        for (labels, shards) in units {
            let longest = shards
                .iter()
                .map(|shard| shard.hold_longest_us.get())
                .max()
                .unwrap_or_default();
            ConstGauge::new(seconds(longest)).encode(family.encode_family(labels)?)?;
        }

        let all = self.counts.all();
        let help = "Requests waiting for their unit.";
        let mut family =
            encoder.encode_descriptor("held_requests", help, None, MetricType::Gauge)?;
        for (unit, counts) in &all {
            ConstGauge::new(counts.waiting.get())
                .encode(family.encode_family(&[("unit", unit.as_str())])?)?;
        }

        let help = "Requests in flight to upstreams.";
        let mut family =
            encoder.encode_descriptor("in_flight_requests", help, None, MetricType::Gauge)?;
        for (unit, counts) in &all {
            ConstGauge::new(counts.in_flight())
                .encode(family.encode_family(&[("unit", unit.as_str())])?)?;
        }

        Ok(())
    }

    fn threads(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let total = |field: Field| {
            self.counts
                .threads
                .iter()
                .map(|thread| field(thread).get())
                .sum::<u64>()
        };
        for (name, help, field) in THREAD_COUNTERS {
            let counter = ConstCounter::new(total(field));
            counter.encode(encoder.encode_descriptor(name, help, None, MetricType::Counter)?)?;
        }

        let gauges: [(&str, &str, u64); 4] = [
            (
                "client_connections",
                "Client connections open.",
                total(|thread| &thread.connections),
            ),
            (
                "upstream_connections_idle",
                "Idle pooled upstream connections.",
                total(|totals| &totals.pool_idle),
            ),
            (
                "table_version",
                "Oldest routing table version in use by any worker.",
                self.counts.adopted_by_all().0,
            ),
            (
                "table_version_received",
                "Version of the routing table last received.",
                self.received(),
            ),
        ];

        for (name, help, value) in gauges {
            ConstGauge::new(value).encode(encoder.encode_descriptor(
                name,
                help,
                None,
                MetricType::Gauge,
            )?)?;
        }

        Ok(())
    }

    fn published_ports(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let all = self.published.all();

        let help = "Connections to a published port, by outcome: accepted, or refused at a limit.";
        let mut family =
            encoder.encode_descriptor("published_connections", help, None, MetricType::Counter)?;
        for (application, counts) in &all {
            for (outcome, counter) in [("accepted", &counts.accepted), ("refused", &counts.refused)]
            {
                let labels = [("service", application.as_str()), ("outcome", outcome)];
                ConstCounter::new(counter.get()).encode(family.encode_family(&labels)?)?;
            }
        }

        let help = "Open connections to a published port.";
        let mut family = encoder.encode_descriptor(
            "published_connections_open",
            help,
            None,
            MetricType::Gauge,
        )?;
        for (application, counts) in &all {
            let labels = [("service", application.as_str())];
            ConstGauge::new(counts.open.get()).encode(family.encode_family(&labels)?)?;
        }

        Ok(())
    }

    fn traffic_policies(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        type Gauge = fn(&PolicyState) -> Option<u64>;
        let all = self.policies.all();

        let help = "Requests under a traffic policy, by outcome.";
        let mut family =
            encoder.encode_descriptor("policy_requests", help, None, MetricType::Counter)?;
        for (application, shared) in &all {
            for policy in lock(&shared.enforcer).policies() {
                for (outcome, label) in Outcome::LABELS {
                    let labels = [
                        ("service", application.as_str()),
                        ("policy", &policy.name),
                        ("outcome", label),
                    ];
                    ConstCounter::new(policy.count(outcome))
                        .encode(family.encode_family(&labels)?)?;
                }
            }
        }

        let gauges: [(&str, &str, Gauge); 2] = [
            (
                "policy_in_flight_requests",
                "Requests in flight under a traffic policy.",
                |policy| Some(policy.in_flight.into()),
            ),
            (
                "policy_circuit_open",
                "1 if a traffic policy's circuit breaker is open.",
                |policy| policy.is_open().map(u64::from),
            ),
        ];
        for (name, help, gauge) in gauges {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for (application, shared) in &all {
                for policy in lock(&shared.enforcer).policies() {
                    if let Some(value) = gauge(policy) {
                        let labels = [("service", application.as_str()), ("policy", &policy.name)];
                        ConstGauge::new(value).encode(family.encode_family(&labels)?)?;
                    }
                }
            }
        }

        Ok(())
    }

    fn received(&self) -> u64 {
        self.table
            .borrow()
            .as_ref()
            .map_or_default(|table| table.version.0)
    }

    fn instances(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let help = "1 if requests are sent to the instance.";
        let mut family =
            encoder.encode_descriptor("instance_ready", help, None, MetricType::Gauge)?;
        for (address, health) in self.health.all() {
            let labels = [("instance", address.to_string())];
            ConstGauge::new(u64::from(health.is_healthy()))
                .encode(family.encode_family(&labels)?)?;
        }

        Ok(())
    }
}
