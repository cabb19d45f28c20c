//! Tests the OTLP endpoint with requests that the OpenTelemetry project's message types encode.

use std::io::{self, Write};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use axum::body::Body;
use axum::extract::Request;
use dujiang_service::lock;
use dujiang_service::metrics::encode_text;
use dujiang_service::sandbox::Network;
use flate2::Compression;
use flate2::write::GzEncoder;
use opentelemetry_proto::tonic::common::v1::{AnyValue, KeyValue, any_value};
use opentelemetry_proto::tonic::metrics::v1::metric::Data;
use opentelemetry_proto::tonic::metrics::v1::{
    AggregationTemporality, Histogram, HistogramDataPoint, Metric, MetricsData, NumberDataPoint,
    ResourceMetrics, ScopeMetrics, Sum, number_data_point,
};
use opentelemetry_proto::tonic::trace::v1::span::SpanKind;
use opentelemetry_proto::tonic::trace::v1::{ResourceSpans, ScopeSpans, Span, TracesData};
use prost::Message as _;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::endpoint::{Endpoint, MEDIA_TYPE, REQUEST_BYTES_MAX};
use super::receiver::{Drops, Receiver, SPAN_BYTES_PER_WINDOW, Signal, WINDOW};
use super::request::{DropReason, ITEM_BYTES_MAX};
use super::series::{EXPIRY, POINTS_PER_METRIC_MAX, SERIES_MAX};
use crate::ingress::program_client::ProgramClient;

#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<u8>>>);

impl Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        lock(&self.0).write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Log {
    fn lines(&self) -> Vec<Value> {
        let text = String::from_utf8(lock(&self.0).clone()).unwrap();
        text.lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect()
    }
}

fn setup() -> (Receiver, Log, Instant) {
    let log = Log::default();
    let now = Instant::now();
    (Receiver::new(Box::new(log.clone()), now), log, now)
}

fn attributes(pairs: &[(&str, &str)]) -> Vec<KeyValue> {
    let attribute = |&(key, value): &(&str, &str)| KeyValue {
        key: key.to_owned(),
        value: Some(AnyValue {
            value: Some(any_value::Value::StringValue(value.to_owned())),
        }),
        ..KeyValue::default()
    };
    pairs.iter().map(attribute).collect()
}

fn span(pairs: &[(&str, &str)]) -> Span {
    Span {
        trace_id: vec![0xab; 16],
        span_id: vec![1; 8],
        parent_span_id: vec![2; 8],
        name: "SELECT orders".to_owned(),
        kind: SpanKind::Client.into(),
        start_time_unix_nano: 1_797_587_999_998_500_000,
        end_time_unix_nano: 1_797_588_000_000_000_000,
        attributes: attributes(pairs),
        ..Span::default()
    }
}

fn traces(spans: Vec<Span>) -> Vec<u8> {
    let scope_spans = vec![ScopeSpans {
        spans,
        ..ScopeSpans::default()
    }];
    let resource_spans = vec![ResourceSpans {
        scope_spans,
        ..ResourceSpans::default()
    }];
    TracesData { resource_spans }.encode_to_vec()
}

fn counter(name: &str, pairs: &[(&str, &str)], value: i64) -> Metric {
    let point = NumberDataPoint {
        attributes: attributes(pairs),
        value: Some(number_data_point::Value::AsInt(value)),
        ..NumberDataPoint::default()
    };
    let sum = Sum {
        data_points: vec![point],
        aggregation_temporality: AggregationTemporality::Cumulative.into(),
        is_monotonic: true,
    };
    Metric {
        name: name.to_owned(),
        data: Some(Data::Sum(sum)),
        ..Metric::default()
    }
}

fn histogram(temporality: AggregationTemporality) -> Metric {
    let point = HistogramDataPoint {
        count: 6,
        sum: Some(9.5),
        explicit_bounds: vec![0.1, 1.0],
        bucket_counts: vec![3, 2, 1],
        ..HistogramDataPoint::default()
    };
    let histogram = Histogram {
        data_points: vec![point],
        aggregation_temporality: temporality.into(),
    };
    Metric {
        name: "jvm.gc.duration".to_owned(),
        unit: "s".to_owned(),
        data: Some(Data::Histogram(histogram)),
        ..Metric::default()
    }
}

fn metrics(metrics: Vec<Metric>) -> Vec<u8> {
    let scope_metrics = vec![ScopeMetrics {
        metrics,
        ..ScopeMetrics::default()
    }];
    let resource_metrics = vec![ResourceMetrics {
        scope_metrics,
        ..ResourceMetrics::default()
    }];
    MetricsData { resource_metrics }.encode_to_vec()
}

#[test]
fn attributes_cannot_replace_the_fields_of_a_span() {
    let (mut receiver, log, now) = setup();
    let request = traces(vec![span(&[
        ("db.query.text", "SELECT ?\nFROM orders"),
        ("unit", "unit-1"),
        ("url.full", "http://stock/?password=1"),
    ])]);
    assert_eq!(
        receiver.export(Signal::Traces, &request, now),
        Ok(Drops::new())
    );

    let expected = json!({
        "timestamp": "2026-12-18T10:00:00Z", "level": "DEBUG", "message": "SELECT orders", "duration_us": 1_500,
        "trace": "ab".repeat(16), "span_id": "01".repeat(8), "parent_id": "02".repeat(8), "span_kind": "client",
        "db.query.text": "SELECT ?\nFROM orders", "attribute.unit": "unit-1",
    });
    assert_eq!(log.lines(), [expected]);
}

#[test]
fn drops_only_the_bad_spans() {
    let (mut receiver, log, now) = setup();
    let request = traces(vec![
        Span::default(),
        Span {
            end_time_unix_nano: 1,
            ..span(&[])
        },
        span(&[("a.b", &"x".repeat(ITEM_BYTES_MAX))]),
        span(&[("a.b", &"账".repeat(10_000))]),
    ]);

    let drops = receiver.export(Signal::Traces, &request, now).unwrap();
    assert_eq!(
        drops,
        Drops::from([(DropReason::Invalid, 2), (DropReason::TooLarge, 1)])
    );
    assert_eq!(log.lines()[0]["a.b"], "账".repeat(682) + "…");
}

#[test]
fn limits_and_counts_the_spans_of_a_window() {
    let (mut receiver, log, now) = setup();
    let request = traces(vec![span(&[("a.b", &"x".repeat(2_000))]); 1_000]);
    receiver.export(Signal::Traces, &request, now).unwrap();

    let stored = log.lines().len();
    assert!(lock(&log.0).len().abs_diff(SPAN_BYTES_PER_WINDOW) < 3_000);
    let counters = encode_text(receiver.counters()).unwrap();
    let dropped = format!(
        "dropped_total{{signal=\"traces\",reason=\"rate_limit\"}} {}",
        1_000 - stored
    );
    assert!(counters.contains(&dropped), "{counters}");

    receiver.charge(16 << 20, now).unwrap();
    assert_eq!(receiver.charge(1, now), Err(DropReason::RateLimit));
    receiver.charge(1, now + WINDOW).unwrap();
    receiver
        .export(Signal::Traces, &request, now + WINDOW)
        .unwrap();
    assert_eq!(log.lines().len(), 2 * stored);
}

#[test]
fn converts_metrics_to_the_text_format() {
    let (mut receiver, _, now) = setup();
    let request = metrics(vec![
        histogram(AggregationTemporality::Cumulative),
        counter("sent_total", &[("client-id", "\\\"} 1\nup 0")], 7),
    ]);
    receiver.export(Signal::Metrics, &request, now).unwrap();

    let expected = r#"jvm_gc_duration_seconds_bucket{le="0.1"} 3.0
jvm_gc_duration_seconds_bucket{le="1.0"} 5.0
jvm_gc_duration_seconds_bucket{le="+Inf"} 6.0
jvm_gc_duration_seconds_count{} 6.0
jvm_gc_duration_seconds_sum{} 9.5
sent_total{client_id="\\\"} 1\nup 0"} 7.0
"#;
    assert_eq!(receiver.program_metrics(now), expected);
}

#[test]
fn refuses_forged_and_unsupported_metrics() {
    let cases = [
        (
            counter("dujiang.gateway.calls", &[], 1),
            DropReason::ReservedName,
        ),
        (
            counter("process.cpu.seconds", &[], 1),
            DropReason::ReservedName,
        ),
        (counter("a", &[("__name__", "up")], 1), DropReason::Invalid),
        (
            counter("a", &[("b.c", "1"), ("b_c", "2")], 1),
            DropReason::Invalid,
        ),
        (
            counter("a", &[("b", &"x".repeat(257))], 1),
            DropReason::TooLarge,
        ),
        (
            histogram(AggregationTemporality::Delta),
            DropReason::Unsupported,
        ),
    ];

    for (metric, reason) in cases {
        let (mut receiver, _, now) = setup();
        let drops = receiver.export(Signal::Metrics, &metrics(vec![metric]), now);
        assert_eq!(drops, Ok(Drops::from([(reason, 1)])));
        assert_eq!(receiver.program_metrics(now), "");
    }
}

#[test]
fn bounds_the_series_until_they_expire() {
    let (mut receiver, _, mut now) = setup();
    let by_label: fn(usize, i64) -> Metric =
        |index, value| counter("a", &[("id", &index.to_string())], value);
    let by_name: fn(usize, i64) -> Metric =
        |index, value| counter(&format!("a{index}"), &[], value);

    for (metric, limit) in [(by_name, SERIES_MAX), (by_label, POINTS_PER_METRIC_MAX)] {
        for value in [1, 2] {
            let request = metrics((0..limit + 5).map(|index| metric(index, value)).collect());
            let drops = receiver.export(Signal::Metrics, &request, now);
            assert_eq!(drops, Ok(Drops::from([(DropReason::SeriesLimit, 5)])));
        }
        assert_eq!(
            receiver.program_metrics(now).matches(" 2.0\n").count(),
            limit
        );

        now += EXPIRY;
        assert_eq!(receiver.program_metrics(now), "");
    }
}

#[tokio::test]
async fn checks_the_key_the_encoding_and_the_inflated_size() {
    let log = Log::default();
    let endpoint = Arc::new(Endpoint::new(Box::new(log.clone())));
    let mut tasks = JoinSet::new();
    endpoint
        .listen(&Network::default(), false, &mut tasks)
        .unwrap();

    let variables = endpoint.variables();
    let (_, port) = variables["OTEL_EXPORTER_OTLP_ENDPOINT"]
        .rsplit_once(':')
        .unwrap();
    let (key_header, key) = variables["OTEL_EXPORTER_OTLP_HEADERS"]
        .split_once('=')
        .unwrap();
    let client = ProgramClient::new(Network::default(), port.parse().unwrap());

    let valid = traces(vec![span(&[])]);
    let oversized = vec![0; REQUEST_BYTES_MAX + 1];
    let cases = [
        (key, MEDIA_TYPE, &valid[..], 200),
        ("1", MEDIA_TYPE, &valid[..], 401),
        (key, "application/json", &valid[..], 415),
        (key, MEDIA_TYPE, &valid[..20], 400),
        (key, MEDIA_TYPE, &oversized[..], 413),
    ];
    for (key, media_type, body, expected) in cases {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(body).unwrap();
        let request = Request::post("/v1/traces")
            .header(key_header, key)
            .header("content-type", media_type)
            .header("content-encoding", "gzip")
            .body(Body::from(encoder.finish().unwrap()));

        let response = client.clone().send(request.unwrap()).await.ok();
        assert_eq!(
            response.map(|response| response.status().as_u16()),
            Some(expected)
        );
    }
    assert_eq!(log.lines().len(), 1);
}

proptest::proptest! {
    #[test]
    fn damaged_requests_never_panic(position: usize, byte: u8) {
        let (mut receiver, log, now) = setup();
        let requests = [
            (Signal::Traces, traces(vec![span(&[("a", "b")])])),
            (Signal::Metrics, metrics(vec![histogram(AggregationTemporality::Cumulative)])),
        ];

        for (signal, mut request) in requests {
            let index = position % request.len();
            request[index] = byte;
            drop(receiver.export(signal, &request, now));
        }
        assert!(log.lines().len() <= 1);
    }
}
