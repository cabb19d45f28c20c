//! Serves a Dubbo consumer's connection, and sends each call on as an HTTP request.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use dujiang_types::{Code, Problem};
use tokio::io::{AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::sync::{Mutex, Semaphore};
use tokio::time::timeout;

use super::frame::{self, Frame};
use crate::direct::grpc::Handler;

/// The most bytes of requests that one connection has in flight. Further requests stay unread.
const IN_FLIGHT_BYTES_MAX: usize = 2 * frame::BYTES_MAX;
/// A smaller request counts as this many bytes, which limits a connection to 1,024 calls in flight.
const REQUEST_BYTES_MIN: usize = IN_FLIGHT_BYTES_MAX / 1_024;
/// The attachments that become headers, because gateways read them.
const ATTACHED_HEADERS: [&str; 3] = ["traceparent", "tracestate", "baggage"];

/// Serves a consumer until the consumer disconnects. `handler` makes one service call.
pub(crate) async fn serve(stream: TcpStream, handler: Handler) {
    let (reader, writer) = stream.into_split();
    let mut reader = BufReader::new(reader);
    let writer = Arc::new(Mutex::new(writer));
    let handler = Arc::new(handler);
    let budget = Arc::new(Semaphore::new(IN_FLIGHT_BYTES_MAX));

    loop {
        let request = match Frame::read(&mut reader).await {
            Ok(request) => request,
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                tracing::warn!(%error, "closing a Dubbo consumer's connection");
                return;
            }
            Err(_) => return,
        };

        let bytes = u32::try_from(request.size().max(REQUEST_BYTES_MIN)).unwrap_or(u32::MAX);
        let permit = budget.clone().acquire_many_owned(bytes).await;
        let handler = handler.clone();
        let writer = writer.clone();
        tokio::spawn(async move {
            if let Some(response) = respond(request, &handler).await {
                // A write fails only if the consumer has disconnected.
                let _ = writer.lock().await.write_all(&response.encode()).await;
            }
            drop(permit);
        });
    }
}

/// Returns the response to a frame; `None` if the consumer does not wait for a response.
async fn respond(request: Frame, handler: &Handler) -> Option<Frame> {
    if request.is_event() {
        return request.is_two_way().then(|| request.acknowledgement());
    }

    match call(&request, handler).await {
        Ok(response) => response,
        Err(problem) if request.is_two_way() => Some(request.failure(&problem)),
        Err(problem) => {
            tracing::warn!(%problem, "a one-way Dubbo call failed");
            None
        }
    }
}

async fn call(request: &Frame, handler: &Handler) -> Result<Option<Frame>, Problem> {
    let attachments = request.attachments();
    let mut http = Request::post(request.invocation()?.path())
        .header(header::CONTENT_TYPE, frame::MEDIA_TYPE)
        .header(header::CONTENT_LENGTH, request.size());
    for name in ATTACHED_HEADERS {
        if let Some(Ok(value)) = attachments
            .get(name)
            .map(|text| HeaderValue::from_bytes(text.as_bytes()))
        {
            http = http.header(name, value);
        }
    }
    let http = http.body(Body::from(request.encode())).map_err(|_| {
        Problem::new(
            Code::RequestInvalid,
            "the interface and the method do not form a valid path",
        )
    })?;

    // By default, a consumer repeats a call that has timed out. If a gateway still held the first attempt, both attempts
    // would run after the move. Dropping the request makes the gateway discard the first attempt.
    let patience = match attachments
        .get("timeout")
        .and_then(|text| text.parse().ok())
    {
        Some(milliseconds @ 1..) if request.is_two_way() => Duration::from_millis(milliseconds),
        _ => Duration::MAX,
    };
    let Ok(response) = timeout(patience, handler(http)).await else {
        return Ok(None);
    };

    if response.status() == StatusCode::ACCEPTED && !request.is_two_way() {
        return Ok(None);
    }
    read_response(request, response).await.map(Some)
}

/// Extracts the provider's frame from an HTTP response, or else the platform's error.
async fn read_response(request: &Frame, response: Response) -> Result<Frame, Problem> {
    let status = response.status();
    let body = to_bytes(response.into_body(), frame::BYTES_MAX)
        .await
        .unwrap_or_default();

    match Frame::decode(&body) {
        Some(frame) if !frame.is_request() && !frame.is_event() && frame.id == request.id => {
            Ok(frame)
        }
        _ => Err(serde_json::from_slice(&body).unwrap_or_else(|_| {
            Problem::new(
                Code::OutcomeUnknown,
                format!("the callee responded with {status}, but not with a Dubbo frame"),
            )
        })),
    }
}
