//! Decides what an upstream's response means: a response for the client, or a reason to retry.

use std::rc::Rc;

use bytes::Bytes;
use dujiang_types::error::{PROBLEM_MEDIA_TYPE, is_final_status};
use dujiang_types::headers::HEADER_PROGRAM_ERROR;
use dujiang_types::{Code, Problem};
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use http_body_util::{BodyExt as _, Limited};

use super::context::RequestContext;
use super::outgoing::UpstreamRequest;
use crate::downstream::response_body::{ResponseBody, Undecided};
use crate::limits::{PROBLEM_BYTES_MAX, STALL_MAX};
use crate::message::payload::Payload;
use crate::message::response_head::{Framing, ResponseHead};
use crate::telemetry::stats::InFlight;
use crate::upstream::{Connection, Upstream};

pub(super) enum AttemptResult {
    /// The attempt has produced a response for the client, from the upstream or as the gateway's own error.
    Response(Response<ResponseBody>),
    /// The request was certainly not executed in this attempt, so a retry is safe. The problem says why.
    NotExecuted(Problem),
    /// The request may have been executed, but its result is not known. The text says why.
    Unknown(&'static str),
}

/// Turns an upstream's response into the attempt's result: normally a response whose body streams to the client. If
/// this gateway is responsible for retries, a problem that says "not executed" or "outcome unknown" may become a
/// result to retry instead.
pub(super) async fn handle_response(
    context: &RequestContext<'_>,
    outgoing: &UpstreamRequest<'_>,
    target: &Rc<Upstream>,
    head: ResponseHead,
    connection: Connection,
    fully_sent: bool,
    in_flight: Option<InFlight>,
) -> AttemptResult {
    let ResponseHead {
        status,
        headers,
        framing,
        keep_alive,
        ..
    } = head;
    let is_switch = status == StatusCode::SWITCHING_PROTOCOLS;
    let is_endless = matches!(framing, Framing::Chunked | Framing::UntilClose);
    let is_long_lived = is_switch || is_endless && has_media_type(&headers, "text/event-stream");
    context
        .client
        .stall_max
        .set(context.route.as_ref().and_then(|route| {
            if is_long_lived {
                Some(route.stream_idle_max())
            } else {
                route.idle_max()
            }
        }));
    if is_switch {
        return switch_protocols(context, outgoing.upgrade, headers, connection);
    }
    // A move does not wait for a stream to end.
    let in_flight = if is_long_lived {
        drop(in_flight);
        None
    } else {
        in_flight
    };
    if !fully_sent {
        context.client.linger(); // the client is still sending the request body
    }

    // A server that rejects a request without reading its body may close the connection unannounced, which would fail
    // the next write that cannot be resent.
    let may_close = status >= StatusCode::BAD_REQUEST
        && !matches!(outgoing.payload, Payload::None)
        && context.profile().may_close_after_error;
    let body = ResponseBody::from_upstream(
        framing,
        connection,
        keep_alive && fully_sent && !may_close,
        target,
        context.client,
        in_flight,
    );
    let mut response = Response::new(body);
    *response.status_mut() = status;
    *response.headers_mut() = headers;
    if !context.owns_retries() {
        return AttemptResult::Response(response);
    }

    let is_program_error = response
        .headers_mut()
        .remove(HEADER_PROGRAM_ERROR)
        .is_some();
    if !may_be_retryable(&response) {
        return AttemptResult::Response(response);
    }

    let may_resend = context.may_resend(outgoing.request);
    if is_program_error && !may_resend {
        return AttemptResult::Response(response);
    }
    let (response, problem) = Box::pin(read_problem(response)).await;
    match problem {
        Some(problem) => classify(outgoing, may_resend, response, problem),
        None => AttemptResult::Response(response),
    }
}

/// Handles an upstream's `101 Switching Protocols`: hands the upstream connection to the client's connection as a
/// tunnel, and returns the 101 response. If the client requested no switch, the response is invalid and the outcome
/// is unknown.
fn switch_protocols(
    context: &RequestContext<'_>,
    requested: Option<&'static str>,
    mut headers: HeaderMap,
    connection: Connection,
) -> AttemptResult {
    let Some(protocol) = requested else {
        return AttemptResult::Unknown("The upstream response is invalid.");
    };

    headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
    headers.insert(header::UPGRADE, HeaderValue::from_static(protocol));
    context.client.tunnel.replace(Some(connection));
    context.client.on_stream_start();

    let mut response = Response::new(ResponseBody::buffered(Bytes::new()));
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    *response.headers_mut() = headers;
    AttemptResult::Response(response)
}

/// Whether the status says that this attempt was refused, as opposed to a final result or an unknown outcome (504).
pub(super) fn is_refusal(status: StatusCode) -> bool {
    !is_final_status(status.as_u16()) && status != StatusCode::GATEWAY_TIMEOUT
}

fn has_media_type(headers: &HeaderMap, expected: &str) -> bool {
    headers
        .get(header::CONTENT_TYPE)
        .is_some_and(|actual| actual.as_bytes().starts_with(expected.as_bytes()))
}

/// Decides what an upstream's error response with problem details means for the request. Returns "not executed" or
/// "unknown" if the gateway should retry the request, and otherwise the response for the client.
fn classify(
    outgoing: &UpstreamRequest<'_>,
    may_resend: bool,
    mut response: Response<ResponseBody>,
    problem: Problem,
) -> AttemptResult {
    if !problem.is_final() {
        response.extensions_mut().insert(Undecided);
    }

    let replayable = outgoing.payload.is_replayable();
    let retryable = replayable && may_resend;
    match problem.platform_code() {
        _ if problem.is_not_executed() && (replayable || outgoing.unknown) => {
            AttemptResult::NotExecuted(problem)
        }
        // An idempotent retry reveals the outcome.
        Some(Code::OutcomeUnknown) if retryable => {
            AttemptResult::Unknown("The application does not know the outcome.")
        }
        // Our earlier attempt is still running; wait for its outcome.
        Some(Code::IdempotencyInProgress) if retryable && outgoing.unknown => {
            AttemptResult::Unknown("An earlier attempt is still being served.")
        }
        _ => AttemptResult::Response(response),
    }
}

fn may_be_retryable(response: &Response<ResponseBody>) -> bool {
    matches!(
        response.status(),
        StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT | StatusCode::CONFLICT
    ) && has_media_type(response.headers(), PROBLEM_MEDIA_TYPE)
}

/// Reads an upstream's error response as problem details, so that the gateway can decide on a retry, and also returns
/// the response with its body buffered. The problem is `None` if the body is too large, of unknown length, or not a
/// problem document.
async fn read_problem(
    response: Response<ResponseBody>,
) -> (Response<ResponseBody>, Option<Problem>) {
    let (parts, body) = response.into_parts();
    let small = hyper::body::Body::size_hint(&body)
        .upper()
        .is_some_and(|max| max <= PROBLEM_BYTES_MAX as u64);
    if !small {
        return (Response::from_parts(parts, body), None);
    }

    let bytes = match body.as_buffered() {
        Some(bytes) => bytes.clone(),
        None => {
            match tokio::time::timeout(STALL_MAX, Limited::new(body, PROBLEM_BYTES_MAX).collect())
                .await
            {
                Ok(Ok(collected)) => collected.to_bytes(),
                // The part of the body that was already read is lost, so the response continues without a body.
                Ok(Err(_)) | Err(_) => Bytes::new(),
            }
        }
    };

    let problem = serde_json::from_slice(&bytes).ok();
    (
        Response::from_parts(parts, ResponseBody::buffered(bytes)),
        problem,
    )
}
