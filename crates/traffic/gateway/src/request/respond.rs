//! Completes the response for the client, and builds the response to a request that is refused or abandoned.

use dujiang_types::Problem;
use dujiang_types::error::is_final_status;
use dujiang_types::headers::{
    HEADER_IDEMPOTENCY_KEY, HEADER_IDEMPOTENCY_OUTCOME, HEADER_IDEMPOTENCY_REPLAYED,
    HEADER_KEY_SCOPE, HEADER_WRITTEN,
};
use http::{HeaderValue, Response, StatusCode, header, request};
use hyper::body::{Body as _, Incoming};

use super::context::{RequestContext, Route};
use super::session_affinity::set_affinity_cookie;
use crate::downstream::response_body::{ResponseBody, Undecided, problem_response};
use crate::message::sanitize::ValidRequest;
use crate::problem;
use crate::telemetry::calls::StreamGrant;

/// Builds the error response for a request that is refused before its body was read. If a body is still to come,
/// asks for a lingering close, so that the client does not lose the response to a TCP reset.
pub(super) fn reject_unread(
    context: &RequestContext<'_>,
    problem: &Problem,
    body: &Incoming,
) -> Response<ResponseBody> {
    if !body.is_end_stream() {
        context.client.linger();
    }
    problem_response(problem)
}

/// Builds the response to a request whose permission a new routing table has revoked in flight. A read, or a
/// request that was never sent, gets `refusal`. A write that was already sent gets an unknown outcome, because it
/// may have been executed.
pub(super) fn abandon(
    context: &RequestContext<'_>,
    request: &ValidRequest<'_>,
    refusal: &Problem,
) -> Response<ResponseBody> {
    context.client.linger();
    if request.is_grpc() {
        // Another task relays the caller's messages, until its stream is reset.
        context.client.close();
    }

    if context.stats.attempts == 0 || request.is_read() {
        problem_response(refusal)
    } else {
        problem_response(&problem::unknown(&refusal.detail))
    }
}

/// Adds what the route asks for: the grant and the message limit of a stream, the affinity cookie and `Sunset`.
pub(super) fn apply_route(
    context: &RequestContext<'_>,
    request: &ValidRequest<'_>,
    route: &Route,
    grant: Option<Box<StreamGrant>>,
    response: &mut Response<ResponseBody>,
) {
    if request.is_grpc()
        || response.status() == StatusCode::SWITCHING_PROTOCOLS
        || response.body().size_hint().exact().is_none()
    {
        context.client.grant.replace(grant);
    }

    if response.status() == StatusCode::SWITCHING_PROTOCOLS
        && request.upgrade(false) == Some("websocket")
    {
        context
            .client
            .websocket_bytes_max
            .set(Some(context.body_bytes_max()));
    }

    set_affinity_cookie(context, request, route, response.headers_mut());
    if let Some(sunset) = route
        .grant()
        .and_then(|(grant, _)| HeaderValue::from_str(grant.sunset.as_ref()?).ok())
    {
        response.headers_mut().insert("sunset", sunset);
    }
}

/// Sets and removes the headers that concern every response, including a refusal.
pub(super) fn finish(
    context: &mut RequestContext<'_>,
    request: &request::Parts,
    response: &mut Response<ResponseBody>,
) {
    let RequestContext { worker, client, .. } = *context;

    // Closing an idle connection races with the client's next request (RFC 9112, section 9.5), so a gateway that is
    // about to stop closes each connection with its response.
    let is_last = worker.is_stopping() || client.is_external() && worker.is_restarting();
    if is_last && response.status() != StatusCode::SWITCHING_PROTOCOLS {
        response
            .headers_mut()
            .insert(header::CONNECTION, HeaderValue::from_static("close"));
    }

    if !client.is_gateway() {
        context.stats.written = response.headers_mut().remove(HEADER_WRITTEN);
        context.stats.key_scope = response.headers_mut().remove(HEADER_KEY_SCOPE);
    }

    mark_unknown_outcome(request, response);
}

/// Adds the header that reports an unknown outcome to an error response for an idempotent write, unless the error comes
/// from the record of the write's idempotency key. Such an error does not rule out that an earlier attempt was
/// executed.
pub(crate) fn mark_unknown_outcome(
    request: &request::Parts,
    response: &mut Response<ResponseBody>,
) {
    let is_undecided = !is_final_status(response.status().as_u16())
        || response.extensions().get::<Undecided>().is_some();

    if is_undecided
        && !request.method.is_safe()
        && request.headers.contains_key(HEADER_IDEMPOTENCY_KEY)
        && !response.headers().contains_key(HEADER_IDEMPOTENCY_REPLAYED)
    {
        response.headers_mut().insert(
            HEADER_IDEMPOTENCY_OUTCOME,
            HeaderValue::from_static("unknown"),
        );
    }
}
