//! Keeps the latest value of each of the program's time series, in Prometheus' text format.
//!
//! Names follow OpenTelemetry's specification "Prometheus and OpenMetrics Compatibility". For example, the monotonic sum
//! `jvm.cpu.time` with the unit `s` becomes `jvm_cpu_time_seconds_total`.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use opentelemetry_proto::tonic::common::v1::KeyValue;
use opentelemetry_proto::tonic::metrics::v1::metric::Data;
use opentelemetry_proto::tonic::metrics::v1::number_data_point::Value;
use opentelemetry_proto::tonic::metrics::v1::{
    AggregationTemporality, HistogramDataPoint, Metric, NumberDataPoint,
};

use super::attributes::{self, ATTRIBUTES_MAX, NAME_BYTES_MAX};
use super::request::DropReason;
use crate::metrics::is_own_metric;

/// The most series of one instance. Each bucket of a histogram is a series.
pub(super) const SERIES_MAX: usize = 10_000;
/// The most data points of one metric, so that one metric with an unbounded attribute leaves room for the others.
pub(super) const POINTS_PER_METRIC_MAX: usize = 500;
const TEXT_BYTES_MAX: usize = 4 << 20;
const BUCKETS_MAX: usize = 64;
/// How long a series is served after its last export. OpenTelemetry's default interval of 60 s fits into this time.
pub(super) const EXPIRY: Duration = Duration::from_secs(70);

/// The labels that distinguish equal metrics of different processes and libraries within one instance.
pub(super) type SourceLabels<'a> = [(&'static str, &'a str); 2];

#[derive(Default)]
pub(super) struct SeriesStore {
    /// The data points by the name of their metric, and then by their formatted labels.
    metrics: BTreeMap<String, BTreeMap<String, Point>>,
    series: usize,
    text_bytes: usize,
}

struct Point {
    samples: Vec<Sample>,
    received_at: Instant,
}

struct Sample {
    /// What follows the metric's name, such as `_count`.
    suffix: &'static str,
    /// The upper bound of a histogram's bucket.
    bound: Option<f64>,
    value: f64,
}

impl SeriesStore {
    /// Stores a metric's data points, and returns one result for each point.
    pub(super) fn record(
        &mut self,
        metric: &Metric,
        source: SourceLabels<'_>,
        now: Instant,
    ) -> Vec<Result<(), DropReason>> {
        let name = metric_name(metric);
        let mut insert = |attributes: &[KeyValue], samples: Result<Vec<Sample>, DropReason>| {
            let point = Point {
                samples: samples?,
                received_at: now,
            };
            self.insert(name.clone()?, labels(attributes, source)?, point)
        };
        let insert_number =
            |point: &NumberDataPoint| insert(&point.attributes, number_samples(point));
        let unsupported = |points: usize| vec![Err(DropReason::Unsupported); points];

        let cumulative = AggregationTemporality::Cumulative;
        match &metric.data {
            Some(Data::Gauge(gauge)) => gauge.data_points.iter().map(insert_number).collect(),
            Some(Data::Sum(sum)) if sum.aggregation_temporality() == cumulative => {
                sum.data_points.iter().map(insert_number).collect()
            }
            Some(Data::Histogram(histogram))
                if histogram.aggregation_temporality() == cumulative =>
            {
                let points = histogram.data_points.iter();
                points
                    .map(|point| insert(&point.attributes, histogram_samples(point)))
                    .collect()
            }
            Some(Data::Sum(delta)) => unsupported(delta.data_points.len()),
            Some(Data::Histogram(delta)) => unsupported(delta.data_points.len()),
            Some(Data::ExponentialHistogram(other)) => unsupported(other.data_points.len()),
            Some(Data::Summary(other)) => unsupported(other.data_points.len()),
            None => Vec::new(),
        }
    }

    /// Adds or replaces a point. A full store still updates the points that it has.
    fn insert(&mut self, name: String, labels: String, point: Point) -> Result<(), DropReason> {
        let points = self.metrics.get(&name);
        let old = points.and_then(|points| points.get(&labels));
        let is_metric_full =
            old.is_none() && points.is_some_and(|points| points.len() >= POINTS_PER_METRIC_MAX);

        let replaced = old.map_or(0, |old| old.samples.len());
        let line_bytes = line_bytes(&name, &labels);
        let series = self.series - replaced + point.samples.len();
        let text_bytes = self.text_bytes - replaced * line_bytes + point.samples.len() * line_bytes;
        if is_metric_full || series > SERIES_MAX || text_bytes > TEXT_BYTES_MAX {
            return Err(DropReason::SeriesLimit);
        }

        self.series = series;
        self.text_bytes = text_bytes;
        self.metrics.entry(name).or_default().insert(labels, point);
        Ok(())
    }

    /// Forgets the series that the program no longer exports, so that no chart shows an old value as current.
    pub(super) fn expire(&mut self, now: Instant) {
        self.metrics.retain(|name, points| {
            points.retain(|labels, point| {
                let is_current = now.duration_since(point.received_at) < EXPIRY;
                if !is_current {
                    self.series -= point.samples.len();
                    self.text_bytes -= point.samples.len() * line_bytes(name, labels);
                }
                is_current
            });
            !points.is_empty()
        });
    }

    /// One line for each series.
    pub(super) fn text(&self) -> String {
        let mut text = String::new();
        for (name, points) in &self.metrics {
            for (labels, point) in points {
                text.extend(point.samples.iter().map(|sample| sample.line(name, labels)));
            }
        }
        text
    }
}

impl Sample {
    fn line(&self, name: &str, labels: &str) -> String {
        let separator = if labels.is_empty() { "" } else { "," };
        let bound = self
            .bound
            .map_or_default(|bound| format!("{separator}le=\"{}\"", format_number(bound)));
        format!(
            "{name}{}{{{labels}{bound}}} {}\n",
            self.suffix,
            format_number(self.value)
        )
    }
}

/// An upper bound for the length of a series' line, which also has a suffix and two numbers.
fn line_bytes(name: &str, labels: &str) -> usize {
    name.len() + labels.len() + 72
}

fn format_number(number: f64) -> String {
    match number {
        f64::INFINITY => "+Inf".to_owned(),
        f64::NEG_INFINITY => "-Inf".to_owned(),
        // Unlike `Display`, `Debug` uses an exponent instead of hundreds of digits.
        _ => format!("{number:?}"),
    }
}

#[expect(clippy::cast_precision_loss, reason = "Prometheus stores floats")]
fn number_samples(point: &NumberDataPoint) -> Result<Vec<Sample>, DropReason> {
    let value = match point.value.ok_or(DropReason::Invalid)? {
        Value::AsDouble(value) => value,
        Value::AsInt(value) => value as f64,
    };
    Ok(vec![Sample {
        suffix: "",
        bound: None,
        value,
    }])
}

/// OTLP counts each bucket separately, whereas a bucket of Prometheus includes all lower buckets.
#[expect(clippy::cast_precision_loss, reason = "Prometheus stores floats")]
fn histogram_samples(point: &HistogramDataPoint) -> Result<Vec<Sample>, DropReason> {
    if point.explicit_bounds.len() > BUCKETS_MAX {
        return Err(DropReason::TooLarge);
    }

    let sample = |suffix, bound, value| Sample {
        suffix,
        bound,
        value,
    };
    let mut samples = Vec::new();
    let mut total = 0.0;
    for (bound, count) in point.explicit_bounds.iter().zip(&point.bucket_counts) {
        total += *count as f64;
        samples.push(sample("_bucket", Some(*bound), total));
    }

    samples.push(sample("_bucket", Some(f64::INFINITY), point.count as f64));
    samples.push(sample("_count", None, point.count as f64));
    samples.extend(point.sum.map(|sum| sample("_sum", None, sum)));
    Ok(samples)
}

fn metric_name(metric: &Metric) -> Result<String, DropReason> {
    let mut name = identifier(&metric.name)?;
    let is_counter = matches!(&metric.data, Some(Data::Sum(sum)) if sum.is_monotonic);
    if is_counter && let Some(stem) = name.strip_suffix("_total") {
        name.truncate(stem.len());
    }

    let unit = match metric.unit.as_str() {
        "s" => "_seconds",
        "ms" => "_milliseconds",
        "us" => "_microseconds",
        "ns" => "_nanoseconds",
        "By" => "_bytes",
        "1" if matches!(metric.data, Some(Data::Gauge(_))) => "_ratio",
        _ => "",
    };
    if !name.ends_with(unit) {
        name.push_str(unit);
    }
    if is_counter {
        name.push_str("_total");
    }

    // A histogram's suffix could complete a reserved prefix, as in `node_count`.
    if !is_own_metric(&format!("{name}_")) {
        return Err(DropReason::ReservedName);
    }
    Ok(name)
}

/// Formats labels as `a="1",b="2"`. A value is never shortened, because two series could then become one.
fn labels(attributes: &[KeyValue], source: SourceLabels<'_>) -> Result<String, DropReason> {
    if attributes.len() > ATTRIBUTES_MAX
        || source.iter().any(|(_, value)| value.len() > NAME_BYTES_MAX)
    {
        return Err(DropReason::TooLarge);
    }

    let mut values = BTreeMap::new();
    for attribute in attributes {
        let name = identifier(&attribute.key)?;
        let value = attributes::text(attribute).ok_or(DropReason::Unsupported)?;
        if value.len() > NAME_BYTES_MAX {
            return Err(DropReason::TooLarge);
        }

        // Prometheus refuses the whole scrape if one series has a label twice.
        if name == "le" || values.insert(name, value).is_some() {
            return Err(DropReason::Invalid);
        }
    }
    for (name, value) in source {
        values
            .entry(name.to_owned())
            .or_insert_with(|| value.to_owned());
    }

    let pairs: Vec<String> = values
        .iter()
        .filter(|(_, value)| !value.is_empty())
        .map(|(name, value)| format!("{name}=\"{}\"", escaped(value)))
        .collect();
    Ok(pairs.join(","))
}

fn escaped(value: &str) -> String {
    value
        .replace('\\', "\\\\")
        .replace('"', "\\\"")
        .replace('\n', "\\n")
}

/// Converts the name of a metric or an attribute. The name must start with a letter, which excludes Prometheus' internal
/// labels, such as `__name__`.
fn identifier(name: &str) -> Result<String, DropReason> {
    if name.len() > NAME_BYTES_MAX {
        return Err(DropReason::TooLarge);
    }
    if !name.starts_with(|first: char| first.is_ascii_alphabetic()) {
        return Err(DropReason::Invalid);
    }
    Ok(name.replace(|other: char| !other.is_ascii_alphanumeric(), "_"))
}
