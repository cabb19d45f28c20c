//! Forwards gRPC calls, which need HTTP/2 up to the application.
//!
//! An upgrade request with the call's path and headers is routed, held and retried like any other, and opens a tunnel to
//! an instance. The call then runs over an HTTP/2 connection within that tunnel.

use std::error::Error;

use bytes::Bytes;
use dujiang_service::message_size::GrpcLimit;
use http::header::{self, HeaderName, HeaderValue};
use http::{Method, Request, Response};
use hyper::body::Incoming;
use hyper::client::conn::http2;
use hyper_util::rt::TokioIo;

use crate::downstream::response_body::ResponseBody;
use crate::limits::HEADERS_MAX;
use crate::message::sanitize::is_hop_by_hop;
use crate::upstream::Connection;

/// Runs hyper's HTTP/2 tasks on the worker's thread.
#[derive(Clone, Copy)]
pub(crate) struct LocalExecutor;

impl<F: Future + 'static> hyper::rt::Executor<F> for LocalExecutor {
    fn execute(&self, future: F) {
        tokio::task::spawn_local(future);
    }
}

/// Sends a gRPC call through `tunnel`. The path and headers come from `head`, the upgrade request that opened the
/// tunnel. A message of the client beyond `message_bytes_max` ends the call.
pub(crate) async fn call(
    tunnel: Connection,
    head: &[u8],
    body: Incoming,
    message_bytes_max: u64,
) -> Result<Response<ResponseBody>, Box<dyn Error>> {
    let mut headers = vec![httparse::EMPTY_HEADER; 2 * HEADERS_MAX];
    let mut parsed = httparse::Request::new(&mut headers);
    parsed.parse(head)?;

    let mut request = Request::builder()
        .method(Method::POST)
        .header(header::TE, "trailers");
    let mut host = "";
    for line in &*parsed.headers {
        match HeaderName::from_bytes(line.name.as_bytes())? {
            header::HOST => host = std::str::from_utf8(line.value)?,
            name if name == header::CONTENT_LENGTH || is_hop_by_hop(&name) => {}
            name => request = request.header(name, HeaderValue::from_bytes(line.value)?),
        }
    }

    let limit = GrpcLimit::new(message_bytes_max);
    let request = request
        .uri(format!("http://{host}{}", parsed.path.unwrap_or("/")))
        .body(limit.request(body))?;
    let (mut sender, connection) =
        http2::handshake(LocalExecutor, TokioIo::new(tunnel.into_stream())).await?;
    tokio::task::spawn_local(connection);

    match sender.send_request(request).await {
        Ok(response) => Ok(response.map(|body| ResponseBody::from_http2(limit.response(body)))),
        Err(error) => Ok(limit
            .refusal()
            .ok_or(error)?
            .map(|()| ResponseBody::buffered(Bytes::new()))),
    }
}
