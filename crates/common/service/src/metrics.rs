//! Metrics that are collected at scrape time, and their text exposition format.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::exemplar::Exemplar;
use prometheus_client::registry::Registry;

/// The `Content-Type` of the OpenMetrics text that [`encode_text`] produces for a Prometheus scrape.
pub const MEDIA_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The label names and values that distinguish one time series of a Prometheus metric from the others.
pub type Labels = Vec<(&'static str, String)>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Counter,
    Gauge,
    Untyped,
}

/// A Prometheus metric for one scrape: its name, help text and type, and one value for each set of labels.
#[derive(Debug, Clone, PartialEq)]
pub struct MetricFamily {
    name: &'static str,
    help: &'static str,
    kind: Kind,
    series: Vec<(Labels, f64)>,
}

impl MetricFamily {
    /// Creates a Prometheus counter, a metric whose values only rise, without any values yet. The encoder appends
    /// `_total` to the name.
    pub fn counter(name: &'static str, help: &'static str) -> Self {
        Self {
            name,
            help,
            kind: Kind::Counter,
            series: Vec::new(),
        }
    }

    /// Creates a Prometheus gauge, a metric whose values can rise and fall, without any values yet.
    pub fn gauge(name: &'static str, help: &'static str) -> Self {
        Self {
            kind: Kind::Gauge,
            ..Self::counter(name, help)
        }
    }

    /// Creates a Prometheus metric without a declared type, and without any values yet. Its name is exposed unchanged.
    pub fn untyped(name: &'static str, help: &'static str) -> Self {
        Self {
            kind: Kind::Untyped,
            ..Self::counter(name, help)
        }
    }

    /// Adds to this metric one time series, identified by `labels`, with its current `value`.
    pub fn add(&mut self, labels: Labels, value: f64) {
        self.series.push((labels, value));
    }

    /// Returns this metric with `value` added as a time series that has no labels.
    #[must_use]
    pub fn with_value(mut self, value: f64) -> Self {
        self.add(Vec::new(), value);
        self
    }

    /// The name with which the metric was created. It lacks the `_total` that the encoder appends for a counter.
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// The labels and value of each series.
    pub fn series(&self) -> &[(Labels, f64)] {
        &self.series
    }
}

/// A Prometheus collector that exposes metrics whose values have already been computed, typically for one scrape.
#[derive(Debug)]
pub struct Snapshot(pub Vec<MetricFamily>);

impl Collector for Snapshot {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        for family in self.0.iter().filter(|family| !family.series.is_empty()) {
            let kind = match family.kind {
                Kind::Counter => MetricType::Counter,
                Kind::Gauge => MetricType::Gauge,
                Kind::Untyped => MetricType::Unknown,
            };
            let mut metric = encoder.encode_descriptor(family.name, family.help, None, kind)?;

            for (labels, value) in &family.series {
                let mut series = metric.encode_family(labels)?;
                if family.kind == Kind::Counter {
                    series.encode_counter(value, None::<&Exemplar<Labels, f64>>)?;
                } else {
                    series.encode_gauge(value)?;
                }
            }
        }
        Ok(())
    }
}

/// Encodes metrics for a Prometheus scrape.
pub fn encode_text(families: Vec<MetricFamily>) -> Result<String, fmt::Error> {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(Snapshot(families)));
    let mut text = String::new();
    encode(&mut text, &registry)?;
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodes_openmetrics() {
        let mut cpu = MetricFamily::counter("node_cpu_seconds", "Seconds");
        cpu.add(
            vec![("cpu", "0".to_owned()), ("mode", "user".to_owned())],
            1.5,
        );

        let written = encode_text(vec![
            cpu,
            MetricFamily::gauge("node_load1", "Load").with_value(0.25),
            MetricFamily::gauge("none", ""),
        ]);
        let expected = "# HELP node_cpu_seconds Seconds\n# TYPE node_cpu_seconds counter\n\
            node_cpu_seconds_total{cpu=\"0\",mode=\"user\"} 1.5\n\
            # HELP node_load1 Load\n# TYPE node_load1 gauge\nnode_load1 0.25\n# EOF\n";
        assert_eq!(written.unwrap(), expected);
    }
}
