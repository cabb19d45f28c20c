//! Serves HTTP/2 clients. Each stream is proxied like a request on a connection of its own.

use std::cell::Cell;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::header::{self, HeaderValue};
use http::{Request, Response};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;

use crate::downstream::ClientState;
use crate::downstream::holder::Holder;
use crate::downstream::response_body::{ResponseBody, problem_response};
use crate::limits::{HEAD_BYTES_MAX, STREAMS_MAX};
use crate::problem;
use crate::request::{self, LocalExecutor};
use crate::worker::{ConnectionGuard, Worker};

pub(crate) async fn serve(
    worker: &Rc<Worker>,
    client: &Rc<ClientState>,
    stream: Box<TlsStream<TcpStream>>,
) -> hyper::Result<()> {
    let open_streams = Rc::new(Cell::new(0));
    let service = service_fn(|request| {
        let (state, guard) = worker.register(client.peer.get(), !client.is_external());
        state.share_identity(client);
        state.share_task(client);
        client.on_request();
        // While the connection has streams, they are the candidates for eviction.
        client.holder.set(Holder::BuiltIn);
        open_streams.update(|count| count + 1);
        serve_stream(
            Stream {
                state,
                connection: client.clone(),
                open_streams: open_streams.clone(),
                guard,
            },
            request,
        )
    });

    let mut builder = http2::Builder::new(LocalExecutor);
    builder
        .max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(u32::try_from(HEAD_BYTES_MAX).unwrap_or(u32::MAX));

    let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));
    tokio::select! {
        result = connection.as_mut() => return result,
        () = poll_fn(|cx| client.poll_closed(cx)) => connection.as_mut().graceful_shutdown(),
    }
    connection.await
}

/// An open HTTP/2 stream of a client connection, which counts toward the gateway's connection limit. Dropping the last
/// stream marks the connection as idle.
struct Stream {
    state: Rc<ClientState>,
    connection: Rc<ClientState>,
    open_streams: Rc<Cell<u32>>,
    guard: ConnectionGuard,
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.open_streams.update(|count| count - 1);
        if self.open_streams.get() == 0 {
            self.connection.holder.set(self.state.holder.get());
            self.connection.on_idle();
        }
    }
}

async fn serve_stream(
    stream: Stream,
    mut request: Request<Incoming>,
) -> Result<Response<StreamBody>, !> {
    let worker = stream.guard.worker.clone();
    let response = if worker.has_room_for_stream() {
        translate_headers(&mut request);
        request::serve(worker, stream.state.clone(), request).await?
    } else {
        let mut refusal = problem_response(&problem::overloaded(
            "The gateway has too many open streams.",
        ));
        request::mark_unknown_outcome(&request.into_parts().0, &mut refusal);
        refusal
    };

    Ok(response.map(|body| StreamBody { body, stream }))
}

/// Adapts the headers of an HTTP/2 request for forwarding as HTTP/1.1: adds a missing `Host`, and joins the `Cookie`
/// headers into one (RFC 9113, sections 8.2.3 and 8.3.1).
fn translate_headers(request: &mut Request<Incoming>) {
    if let Some(authority) = request
        .uri()
        .authority()
        .and_then(|authority| HeaderValue::from_str(authority.as_str()).ok())
    {
        request
            .headers_mut()
            .entry(header::HOST)
            .or_insert(authority);
    }

    let cookies: Vec<_> = request
        .headers()
        .get_all(header::COOKIE)
        .iter()
        .map(HeaderValue::as_bytes)
        .collect();

    if cookies.len() > 1
        && let Ok(joined) = HeaderValue::from_bytes(&cookies.join(&b"; "[..]))
    {
        request.headers_mut().insert(header::COOKIE, joined);
    }
}

/// The response body of an HTTP/2 stream. It keeps the stream counted as open, and fails if the gateway closes the
/// stream, as after a stall timeout.
struct StreamBody {
    body: ResponseBody,
    stream: Stream,
}

impl Body for StreamBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        if self.stream.state.poll_closed(cx).is_ready() {
            return Poll::Ready(Some(Err(io::ErrorKind::TimedOut.into())));
        }
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        self.stream.state.on_progress();
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
