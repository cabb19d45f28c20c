//! The rules for the requests and responses of direct calls, which both sidecars apply.

use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use dujiang_api::application::route::RouteLimits;
use dujiang_routing::HeaderText;
use dujiang_routing::boundary::is_hop_by_hop;
use dujiang_types::headers::{HEADER_AT_LEAST_ONCE, HEADER_IDEMPOTENCY_KEY};
use tokio::time::timeout;

/// The header with which the callee's sidecar marks that it has refused a direct call. The caller may then safely send
/// the call through the gateway.
pub(super) const HEADER_REFUSED: &str = "dujiang-refused";
/// The value of the `Upgrade` header with which a sidecar asks another sidecar to switch their connection to HTTP/2,
/// for one direct gRPC call.
pub(super) const UPGRADE_GRPC: &str = "dujiang-grpc";
/// The largest request body of a direct call. The body stays in memory in case the call is refused. Larger bodies go
/// through a gateway, which can spool them.
const BODY_BYTES_MAX: u64 = 64 << 10;
const BODY_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) fn refusal() -> Response {
    let headers = [(HEADER_REFUSED, "1"), ("connection", "close")];
    (StatusCode::SERVICE_UNAVAILABLE, headers).into_response()
}

pub(super) fn is_read(method: &Method) -> bool {
    matches!(*method, Method::GET | Method::HEAD | Method::OPTIONS)
}

/// Whether a request must go through a gateway instead of directly, because the gateway has to reject it, or to journal
/// and resend it.
pub(super) fn needs_gateway(request: &Parts) -> bool {
    matches!(request.method, Method::CONNECT | Method::TRACE)
        || request.headers.contains_key(HEADER_AT_LEAST_ONCE)
        || !is_read(&request.method) && request.headers.contains_key(HEADER_IDEMPOTENCY_KEY)
}

/// Whether a request body is small enough for a direct call between sidecars: its length must be known, and at most the
/// 64 KiB that [`read_body`] accepts.
pub(super) fn is_small(body: &Body) -> bool {
    body.size_hint()
        .exact()
        .is_some_and(|length| length <= BODY_BYTES_MAX)
}

/// Reads a whole request body. Returns `None` if the body exceeds 64 KiB or does not arrive in time.
pub(super) async fn read_body(body: Body) -> Option<Bytes> {
    if body.is_end_stream() {
        return Some(Bytes::new());
    }

    let read = axum::body::to_bytes(body, usize::try_from(BODY_BYTES_MAX).ok()?);
    timeout(BODY_TIMEOUT, read).await.ok()?.ok()
}

/// How long the called program may take to begin its response to a direct call: the route's `timeout_s`, or else the
/// default.
pub(super) fn response_timeout(limits: RouteLimits) -> Duration {
    Duration::from_secs(limits.timeout_s.unwrap_or(RouteLimits::TIMEOUT_S).into())
}

pub(super) fn header_text<'h>(headers: &'h HeaderMap, name: &str) -> HeaderText<'h> {
    let mut values = headers.get_all(name).into_iter();
    match (values.next(), values.next()) {
        (None, _) => HeaderText::Absent,
        (Some(value), None) => HeaderText::One(value.as_bytes()),
        (Some(_), Some(_)) => HeaderText::Many,
    }
}

/// Removes the hop-by-hop headers, those that `Connection` lists, and those for which `is_reserved` holds.
pub(crate) fn remove_headers(headers: &mut HeaderMap, is_reserved: fn(&str) -> bool) {
    let listed: Vec<&str> = headers
        .get_all(header::CONNECTION)
        .into_iter()
        .flat_map(|value| value.to_str().unwrap_or_default().split(','))
        .collect();
    let is_removed = |name: &str| {
        is_hop_by_hop(name)
            || is_reserved(name)
            || listed
                .iter()
                .any(|other| other.trim().eq_ignore_ascii_case(name))
    };

    let removed: Vec<HeaderName> = headers
        .keys()
        .filter(|name| is_removed(name.as_str()))
        .cloned()
        .collect();
    for name in removed {
        headers.remove(name);
    }
}
