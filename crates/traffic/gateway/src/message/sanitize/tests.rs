//! Tests of request validation and header sanitization.

use proptest::prelude::*;

use super::*;

fn parts(method: &str, target: &str, headers: &[(&str, &str)]) -> request::Parts {
    let mut builder = http::Request::builder().method(method).uri(target);
    for (name, value) in headers {
        builder = builder.header(*name, value.as_bytes());
    }
    builder.body(()).unwrap().into_parts().0
}

fn serialize(parts: &request::Parts, origin: &Origin) -> String {
    let mut out = Vec::new();
    ValidRequest::new(parts)
        .unwrap_or_else(|rejection| panic!("{}", rejection.detail))
        .write(&mut out, origin, &trace(parts), None);
    String::from_utf8(out).unwrap()
}

fn trace(parts: &request::Parts) -> TraceContext {
    TraceContext::from_header(
        crate::telemetry::trace::traceparent(&parts.headers),
        || 5,
        || false,
    )
}

fn client() -> Origin {
    Origin::Client {
        address: "10.0.0.9".to_owned(),
        is_external: true,
        has_api_key: false,
        scheme: None,
        is_strict: true,
    }
}

const TRACE: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-00";

#[test]
fn reserializes_request() {
    let parts = parts(
        "POST",
        "http://shop/v1/x?y=z",
        &[
            ("host", "shop"),
            ("connection", "keep-alive, X-Drop"),
            ("x-drop", "1"),
            ("content-length", "3"),
            ("te", "trailers"),
            ("trailer", "x"),
            ("upgrade", "h2c"),
            ("proxy-authorization", "secret"),
            ("proxy-connection", "keep-alive"),
            ("keep-alive", "5"),
            ("expect", "100-continue"),
            ("dujiang-unit", "forged"),
            ("dujiang-epoch", "99"),
            ("dujiang-hop", "1"),
            ("traceparent", TRACE),
            ("x-forwarded-for", "1.2.3.4"),
            ("forwarded", "for=1.2.3.4"),
            ("idempotency-key", "k"),
        ],
    );

    let expected = format!(
        "POST /v1/x?y=z HTTP/1.1\r\nhost: shop\r\nidempotency-key: k\r\ntraceparent: {TRACE}\r\n\
         x-forwarded-for: 10.0.0.9\r\n"
    );
    assert_eq!(serialize(&parts, &client()), expected);
}

#[test]
fn keeps_forwarded_for_from_gateway() {
    let parts = parts(
        "GET",
        "/",
        &[
            ("host", "h"),
            ("x-forwarded-for", "1.2.3.4"),
            ("dujiang-hop", "1"),
        ],
    );

    let text = serialize(&parts, &Origin::Gateway);
    assert!(
        text.contains("x-forwarded-for: 1.2.3.4\r\n") && !text.contains("dujiang-hop"),
        "{text}"
    );
}

#[test]
fn new_trace_drops_tracestate() {
    let parts = parts(
        "GET",
        "/",
        &[
            ("host", "h"),
            ("traceparent", "00-0-0-01"),
            ("tracestate", "a=b"),
        ],
    );

    let text = serialize(&parts, &client());
    assert!(
        text.contains("traceparent: 00-00000000000000050000000000000005-0000000000000005-00\r\n"),
        "{text}"
    );
    assert!(!text.contains("tracestate"));
}

#[test]
fn rejects_ambiguous_requests() {
    let rejected = |parts: &request::Parts| {
        ValidRequest::new(parts)
            .err()
            .map(|rejection| rejection.code)
    };
    let invalid = Some(Code::RequestInvalid);
    assert_eq!(rejected(&parts("GET", "/", &[])), invalid);
    assert_eq!(
        rejected(&parts("GET", "/", &[("host", "a"), ("host", "a")])),
        invalid
    );
    assert_eq!(rejected(&parts("GET", "/", &[("host", "a/b")])), invalid);
    assert_eq!(rejected(&parts("GET", "/", &[("host", "a b")])), invalid);
    assert_eq!(rejected(&parts("GET", "/", &[("host", "user@a")])), invalid);
    assert_eq!(
        rejected(&parts("GET", "http://other/", &[("host", "a")])),
        invalid
    );
    assert_eq!(rejected(&parts("OPTIONS", "*", &[("host", "a")])), invalid);
    assert_eq!(
        rejected(&parts(
            "POST",
            "/",
            &[("host", "a"), ("transfer-encoding", "gzip, chunked")]
        )),
        invalid
    );

    let twice = [
        ("host", "a"),
        ("transfer-encoding", "chunked"),
        ("transfer-encoding", "chunked"),
    ];
    assert_eq!(rejected(&parts("POST", "/", &twice)), invalid);

    let both = [
        ("host", "a"),
        ("transfer-encoding", "chunked"),
        ("content-length", "3"),
    ];
    assert_eq!(rejected(&parts("POST", "/", &both)), invalid);
    assert_eq!(
        rejected(&parts("TRACE", "/", &[("host", "a")])),
        Some(Code::MethodNotAllowed)
    );
    assert_eq!(
        rejected(&parts("CONNECT", "a:1", &[("host", "a:1")])),
        Some(Code::MethodNotAllowed)
    );
    assert_eq!(rejected(&parts("GET", "/", &[("host", "[::1]:80")])), None);
}

#[test]
fn ignores_headers_listed_in_connection() {
    let parts = parts(
        "POST",
        "/",
        &[
            ("host", "h"),
            ("connection", "x-customer, idempotency-key, host"),
            ("x-customer", "1"),
            ("idempotency-key", "k"),
        ],
    );

    let sanitized = ValidRequest::new(&parts).ok().unwrap();
    assert_eq!(sanitized.header("x-customer"), HeaderText::Absent);
    assert!(!sanitized.has_idempotency_key());
    assert!(serialize(&parts, &client()).contains("host: h\r\n"));
}

#[test]
fn recognizes_reads_and_keyed_writes() {
    let retryable = |method: &str, key: &[(&str, &str)]| {
        let parts = parts(method, "/", &[&[("host", "h")], key].concat());
        let request = ValidRequest::new(&parts).ok().unwrap();
        request.is_read() || request.has_idempotency_key()
    };
    assert!(retryable("GET", &[]) && retryable("HEAD", &[]));
    assert!(!retryable("POST", &[]) && !retryable("PUT", &[]) && !retryable("DELETE", &[]));
    assert!(retryable("POST", &[("idempotency-key", "k")]));
    assert!(!retryable("POST", &[("idempotency-key", "")]));
    assert!(!retryable(
        "POST",
        &[("idempotency-key", "k"), ("idempotency-key", "l")]
    ));
}

proptest! {
    #[test]
    fn values_cannot_inject_headers(value in "[\\x20-\\x7e\\u{80}-\\u{ff}]{0,40}") {
        let parts = parts("GET", "/", &[("host", "h"), ("x-any", &value), ("x-forwarded-for", &value)]);
        let mut out = Vec::new();
        ValidRequest::new(&parts).ok().unwrap().write(&mut out, &client(), &trace(&parts), None);
        let lines = out.split(|byte| *byte == b'\n').count();
        prop_assert_eq!(lines, 6);
    }
}
