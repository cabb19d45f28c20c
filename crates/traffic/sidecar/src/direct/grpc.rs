//! Carries gRPC calls, each on an HTTP/2 connection of its own. Streams and handlers are boxed, so hyper is compiled once.

use std::sync::Mutex;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderValue, Uri, Version, header};
use axum::response::Response;
use dujiang_service::http::{Stream, problem_response};
use dujiang_service::lock;
use dujiang_service::message_size::GrpcLimit;
use dujiang_types::error::chain;
use dujiang_types::{Code, Problem};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{client, server};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};

use super::message::refusal;

/// The interval of HTTP/2 keepalive pings, which detect a peer whose host has failed.
const PING_INTERVAL: Duration = Duration::from_secs(60);

/// A handle of an HTTP/2 connection, on which calls can be sent.
pub(crate) type Channel = client::conn::http2::SendRequest<Body>;
pub(crate) type Handler = Box<dyn Fn(Request) -> BoxFuture<'static, Response> + Send + Sync>;

pub(crate) fn is_grpc(request: &Parts) -> bool {
    request.version == Version::HTTP_2
        && request
            .headers
            .get(header::CONTENT_TYPE)
            .is_some_and(|media_type| {
                media_type == "application/grpc"
                    || media_type.as_bytes().starts_with(b"application/grpc+")
            })
}

/// Serves an HTTP/2 connection on `stream` until it ends, and passes each request, such as a gRPC call, to `handler`.
/// Sends keepalive pings to detect a dead peer.
pub(crate) fn serve(stream: Box<dyn Stream>, handler: Handler) -> BoxFuture<'static, ()> {
    let service = service_fn(move |request: Request<Incoming>| {
        handler(request.map(Body::new)).map(Ok::<Response, !>)
    });
    let mut builder = server::conn::http2::Builder::new(TokioExecutor::new());
    builder
        .timer(TokioTimer::new())
        .keep_alive_interval(PING_INTERVAL);

    builder
        .serve_connection(TokioIo::new(stream), service)
        .map(drop)
        .boxed()
}

/// Starts an HTTP/2 connection on `stream`. The connection ends with its last handle and its last call.
pub(crate) async fn connect(stream: Box<dyn Stream>) -> Result<Channel, Problem> {
    let handshake =
        client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).boxed();
    let (channel, connection) = handshake.await.map_err(|error| {
        Problem::new(
            Code::UnitUnavailable,
            format!("cannot start HTTP/2: {}", chain(&error)),
        )
    })?;

    tokio::spawn(connection);
    Ok(channel)
}

/// Sends one gRPC call, and returns the response. `head` must have a path and a `Host`, as in HTTP/1.1. A failure of the
/// connection is reported as an unknown outcome.
pub(crate) async fn send(
    mut channel: Channel,
    mut head: Parts,
    body: Body,
) -> Result<Response<Incoming>, Problem> {
    head.uri = take_absolute_uri(&mut head)
        .ok_or_else(|| Problem::new(Code::RequestInvalid, "the request target must be a path"))?;
    head.version = Version::HTTP_2;
    head.headers
        .insert(header::TE, HeaderValue::from_static("trailers"));

    let response = channel
        .send_request(Request::from_parts(head, body))
        .boxed();
    response.await.map_err(|error| {
        Problem::new(
            Code::OutcomeUnknown,
            format!("the gRPC call failed: {}", chain(&error)),
        )
    })
}

fn take_absolute_uri(head: &mut Parts) -> Option<Uri> {
    let host = head.headers.remove(header::HOST)?;
    format!(
        "http://{}{}",
        host.to_str().ok()?,
        head.uri.path_and_query()?
    )
    .parse()
    .ok()
}

/// Relays the messages of one gRPC call from a caller to the program. The path and headers come from `head`, which has
/// been authorized; the path and headers that the caller sends in HTTP/2 are ignored. A message beyond
/// `message_bytes_max` ends the call.
pub(crate) fn relay(
    caller: Box<dyn Stream>,
    program: Channel,
    head: Parts,
    message_bytes_max: u64,
) -> BoxFuture<'static, ()> {
    let unused = Mutex::new(Some((program, head)));
    let handler = move |request: Request| {
        let call = lock(&unused).take();
        let response = async move {
            let Some((program, head)) = call else {
                return refusal();
            };

            let limit = GrpcLimit::new(message_bytes_max);
            match send(program, head, Body::new(limit.request(request.into_body()))).await {
                Ok(response) => response.map(|body| Body::new(limit.response(body))),
                Err(problem) => match limit.refusal() {
                    Some(refusal) => refusal.map(|()| Body::empty()),
                    None => problem_response(&problem),
                },
            }
        };
        response.boxed()
    };

    serve(caller, Box::new(handler))
}
