//! Stores the content of export requests within the limits of one instance, and counts what is dropped.

use std::collections::BTreeMap;
use std::io::Write;
use std::time::{Duration, Instant};

use dujiang_service::metrics::MetricFamily;
use opentelemetry_proto::tonic::common::v1::InstrumentationScope;
use opentelemetry_proto::tonic::resource::v1::Resource;

use super::request::{DropReason, Group, Malformed, decode, resources};
use super::series::SeriesStore;
use super::{attributes, spans};

pub(super) const WINDOW: Duration = Duration::from_secs(10);
/// The bytes of span lines per window, enough for about 2,500 spans. Two adjacent windows stay below the log's own limit,
/// which would drop spans without counting them.
pub(super) const SPAN_BYTES_PER_WINDOW: usize = 1_536 << 10;
/// The bytes of requests per window, which bound the CPU time for decoding.
const REQUEST_BYTES_PER_WINDOW: usize = 16 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Signal {
    Traces,
    Metrics,
}

/// The numbers of dropped spans or data points.
pub(super) type Drops = BTreeMap<DropReason, u32>;

pub(super) struct Receiver {
    log: Box<dyn Write + Send>,
    series: SeriesStore,
    window_start: Instant,
    window_request_bytes: usize,
    window_span_bytes: usize,
    accepted: BTreeMap<Signal, f64>,
    dropped: BTreeMap<(Signal, DropReason), f64>,
    refused: BTreeMap<(Signal, DropReason), f64>,
}

impl Receiver {
    /// Creates a receiver that writes spans to `log`.
    pub(super) fn new(log: Box<dyn Write + Send>, now: Instant) -> Self {
        Self {
            log,
            series: SeriesStore::default(),
            window_start: now,
            window_request_bytes: 0,
            window_span_bytes: 0,
            accepted: BTreeMap::new(),
            dropped: BTreeMap::new(),
            refused: BTreeMap::new(),
        }
    }

    /// Charges `bytes` of requests to the current window. Fails if the window's allowance was already used up.
    pub(super) fn charge(&mut self, bytes: usize, now: Instant) -> Result<(), DropReason> {
        if now.duration_since(self.window_start) >= WINDOW {
            self.window_start = now;
            self.window_request_bytes = 0;
            self.window_span_bytes = 0;
            self.series.expire(now);
        }

        if self.window_request_bytes >= REQUEST_BYTES_PER_WINDOW {
            return Err(DropReason::RateLimit);
        }
        self.window_request_bytes += bytes;
        Ok(())
    }

    /// Stores the spans or metrics of an uncompressed request. If the request is malformed, the items before the damage
    /// stay stored.
    pub(super) fn export(
        &mut self,
        signal: Signal,
        request: &[u8],
        now: Instant,
    ) -> Result<Drops, Malformed> {
        let mut drops = Drops::new();
        for resource in resources(request) {
            match signal {
                Signal::Traces => self.store_spans(resource?, &mut drops)?,
                Signal::Metrics => self.store_metrics(resource?, now, &mut drops)?,
            }
        }
        Ok(drops)
    }

    fn store_spans(&mut self, resource: Group<'_>, drops: &mut Drops) -> Result<(), Malformed> {
        for scope in resource.children() {
            for span in Group(scope?).children() {
                let result = self.store_span(span?);
                self.count(Signal::Traces, result, drops);
            }
        }
        Ok(())
    }

    fn store_span(&mut self, encoded: &[u8]) -> Result<(), DropReason> {
        if self.window_span_bytes >= SPAN_BYTES_PER_WINDOW {
            return Err(DropReason::RateLimit);
        }

        let line = spans::log_line(&decode(encoded)?)? + "\n";
        self.window_span_bytes += line.len();
        // The log notes a failed write itself, once the disk accepts data again.
        let _ = self.log.write_all(line.as_bytes());
        Ok(())
    }

    fn store_metrics(
        &mut self,
        resource: Group<'_>,
        now: Instant,
        drops: &mut Drops,
    ) -> Result<(), Malformed> {
        let process: Resource = resource.description();
        let pid = attributes::find(&process.attributes, "process.pid").unwrap_or_default();

        for scope in resource.children() {
            let scope = Group(scope?);
            let library: InstrumentationScope = scope.description();
            let source = [
                ("process_pid", pid.as_str()),
                ("otel_scope_name", library.name.as_str()),
            ];

            for metric in scope.children() {
                let results = match decode(metric?) {
                    Ok(metric) => self.series.record(&metric, source, now),
                    Err(reason) => vec![Err(reason)],
                };
                for result in results {
                    self.count(Signal::Metrics, result, drops);
                }
            }
        }
        Ok(())
    }

    fn count(&mut self, signal: Signal, result: Result<(), DropReason>, drops: &mut Drops) {
        match result {
            Ok(()) => *self.accepted.entry(signal).or_default() += 1.0,
            Err(reason) => {
                *self.dropped.entry((signal, reason)).or_default() += 1.0;
                *drops.entry(reason).or_default() += 1;
            }
        }
    }

    /// Counts a request that was refused as a whole.
    pub(super) fn count_refusal(&mut self, signal: Signal, reason: DropReason) {
        *self.refused.entry((signal, reason)).or_default() += 1.0;
    }

    /// The program's current series, in Prometheus' text format.
    pub(super) fn program_metrics(&mut self, now: Instant) -> String {
        self.series.expire(now);
        self.series.text()
    }

    /// The receiver's own counters.
    pub(super) fn counters(&self) -> Vec<MetricFamily> {
        let label = |signal: Signal| match signal {
            Signal::Traces => ("signal", "traces".to_owned()),
            Signal::Metrics => ("signal", "metrics".to_owned()),
        };

        let mut accepted = MetricFamily::counter(
            "dujiang_sidecar_otlp_accepted",
            "Spans and data points that were stored",
        );
        for (signal, count) in &self.accepted {
            accepted.add(vec![label(*signal)], *count);
        }

        let mut dropped = MetricFamily::counter(
            "dujiang_sidecar_otlp_dropped",
            "Spans and data points that were dropped",
        );
        let mut refused = MetricFamily::counter(
            "dujiang_sidecar_otlp_refused_requests",
            "Export requests that were refused as a whole",
        );
        for (family, counts) in [(&mut dropped, &self.dropped), (&mut refused, &self.refused)] {
            for ((signal, reason), count) in counts {
                family.add(
                    vec![label(*signal), ("reason", reason.as_str().to_owned())],
                    *count,
                );
            }
        }

        vec![accepted, dropped, refused]
    }
}
