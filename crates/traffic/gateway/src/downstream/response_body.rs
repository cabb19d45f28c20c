//! Response bodies for clients: buffered, streamed from an upstream, or generated from a problem.

use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use dujiang_routing::policy::Outcome;
use dujiang_service::message_size::GrpcResponse;
use dujiang_types::Problem;
use dujiang_types::error::PROBLEM_MEDIA_TYPE;
use http::header::{self, HeaderValue};
use http::{Response, StatusCode};
use hyper::body::{Body, Frame, Incoming, SizeHint};

use crate::downstream::ClientState;
use crate::message::chunked::{ChunkedDecoder, DecodeStep};
use crate::message::response_head::Framing;
use crate::problem::document;
use crate::telemetry::stats::InFlight;
use crate::throttle::policies::{GRPC_STATUS, Permit};
use crate::upstream::{Connection, Upstream};

/// The body of a response that the gateway sends to a client: buffered in memory, or streamed from the upstream.
pub(crate) struct ResponseBody(Inner);

enum Inner {
    Buffered(Bytes),
    Stream(Box<StreamedResponse>),
    /// The body of an HTTP/2 response, which can have trailers, with the permit of a gRPC call under traffic policies.
    Http2(GrpcResponse<Incoming>, Option<Box<Permit>>),
}

/// The body of a response that the gateway relays to its client while it is still reading the body from the upstream
/// connection.
struct StreamedResponse {
    connection: Option<Connection>,
    remaining: Remaining,
    reusable: bool,
    target: Rc<Upstream>,
    client: Rc<ClientState>,
    /// Counts the request as in flight until the body is complete.
    _in_flight: Option<InFlight>,
}

enum Remaining {
    Bytes(u64),
    Chunked(ChunkedDecoder),
    UntilClose,
    Nothing,
}

impl ResponseBody {
    pub(crate) fn buffered(bytes: Bytes) -> Self {
        Self(Inner::Buffered(bytes))
    }

    pub(crate) fn from_http2(body: GrpcResponse<Incoming>) -> Self {
        Self(Inner::Http2(body, None))
    }

    /// Keeps `permit` until this gRPC response ends, and then finishes the permit with the call's status.
    pub(crate) fn finish_at_trailers(&mut self, permit: Permit) {
        if let Inner::Http2(_, kept) = &mut self.0 {
            *kept = Some(Box::new(permit));
        }
    }

    pub(crate) fn as_buffered(&self) -> Option<&Bytes> {
        match &self.0 {
            Inner::Buffered(bytes) => Some(bytes),
            Inner::Stream(_) | Inner::Http2(..) => None,
        }
    }

    /// Creates the body for the client from the upstream response whose head was just read from `connection`. The body
    /// is buffered if it has already arrived completely, and streamed otherwise. At its end, a `reusable` connection
    /// returns to the pool of `target`.
    pub(crate) fn from_upstream(
        framing: Framing,
        mut connection: Connection,
        reusable: bool,
        target: &Rc<Upstream>,
        client: &Rc<ClientState>,
        in_flight: Option<InFlight>,
    ) -> Self {
        let remaining = match framing {
            Framing::None => Remaining::Bytes(0),
            Framing::Length(length) => Remaining::Bytes(length),
            Framing::Chunked => Remaining::Chunked(ChunkedDecoder::new()),
            Framing::UntilClose => Remaining::UntilClose,
        };
        if let Remaining::Bytes(length) = remaining
            && let Ok(length) = usize::try_from(length)
            && length <= connection.buffer.len()
        {
            let bytes = connection.buffer.split_to(length).freeze();
            if reusable {
                target.release(connection);
            }
            return Self::buffered(bytes);
        }

        client.on_stream_start();
        let client = client.clone();
        let target = target.clone();
        let connection = Some(connection);
        Self(Inner::Stream(Box::new(StreamedResponse {
            connection,
            remaining,
            reusable,
            target,
            client,
            _in_flight: in_flight,
        })))
    }
}

impl StreamedResponse {
    fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Option<io::Result<Bytes>>> {
        let Some(connection) = &mut self.connection else {
            return Poll::Ready(None);
        };

        loop {
            match &mut self.remaining {
                Remaining::Nothing => break,
                Remaining::Bytes(remaining) if !connection.buffer.is_empty() => {
                    let take = usize::try_from(*remaining)
                        .unwrap_or(usize::MAX)
                        .min(connection.buffer.len());
                    *remaining -= take as u64;

                    let data = connection.buffer.split_to(take).freeze();
                    if *remaining == 0 {
                        self.remaining = Remaining::Nothing;
                    }

                    return Poll::Ready(Some(Ok(data)));
                }
                Remaining::UntilClose if !connection.buffer.is_empty() => {
                    return Poll::Ready(Some(Ok(connection.buffer.split().freeze())));
                }
                Remaining::Bytes(_) | Remaining::UntilClose => {}
                Remaining::Chunked(decoder) => match decoder.step(&mut connection.buffer) {
                    Ok(DecodeStep::Data(data)) => return Poll::Ready(Some(Ok(data))),
                    Ok(DecodeStep::End) => {
                        self.remaining = Remaining::Nothing;
                        break;
                    }
                    Ok(DecodeStep::More) => {}
                    Err(error) => return Poll::Ready(Some(Err(io::Error::other(error)))),
                },
            }
            match ready!(connection.poll_fill(cx)) {
                Ok(0) if matches!(self.remaining, Remaining::UntilClose) => {
                    self.remaining = Remaining::Nothing;
                }
                Ok(0) => return Poll::Ready(Some(Err(io::ErrorKind::UnexpectedEof.into()))),
                Ok(_) => connection.record_progress(),
                Err(error) => return Poll::Ready(Some(Err(error))),
            }
        }

        self.finish();
        Poll::Ready(None)
    }

    fn finish(&mut self) {
        if let Some(connection) = self.connection.take() {
            self.client.on_stream_end();
            if self.reusable {
                self.target.release(connection);
            }
        }
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let frame = match &mut self.0 {
            Inner::Buffered(bytes) if bytes.is_empty() => None,
            Inner::Buffered(bytes) => Some(Ok(Frame::data(std::mem::take(bytes)))),
            Inner::Http2(body, permit) => {
                let frame = ready!(Pin::new(body).poll_frame(cx));
                if let Some(permit) = permit
                    && let Some(outcome) = grpc_outcome(frame.as_ref())
                {
                    permit.finish(outcome);
                }

                frame.map(|frame| frame.map_err(io::Error::other))
            }
            Inner::Stream(stream) => {
                let data = ready!(stream.poll_data(cx));
                if matches!(stream.remaining, Remaining::Nothing) {
                    stream.finish();
                }

                if let Some(Err(error)) = &data {
                    tracing::debug!(%error, upstream = %stream.target.address, "upstream response truncated");
                    stream.target.record_failure();
                    // Reset the connection so that the client detects the truncation.
                    stream.client.reset();
                }

                data.map(|data| data.map(Frame::data))
            }
        };
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        match &self.0 {
            Inner::Buffered(bytes) => bytes.is_empty(),
            Inner::Http2(body, _) => body.is_end_stream(),
            Inner::Stream(stream) => matches!(stream.remaining, Remaining::Nothing),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.0 {
            Inner::Buffered(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Inner::Http2(..) => SizeHint::default(),
            Inner::Stream(stream) => match stream.remaining {
                Remaining::Bytes(remaining) => SizeHint::with_exact(remaining),
                Remaining::Nothing => SizeHint::with_exact(0),
                Remaining::Chunked(_) | Remaining::UntilClose => SizeHint::default(),
            },
        }
    }
}

/// The result of a gRPC call, given the next frame of its response; `None` if the response continues. A response that
/// ends without a status has failed.
fn grpc_outcome(frame: Option<&hyper::Result<Frame<Bytes>>>) -> Option<Outcome> {
    let Some(Ok(frame)) = frame else {
        return Some(Outcome::Failed);
    };

    let status = frame.trailers_ref()?.get(GRPC_STATUS);
    Some(status.map_or(Outcome::Failed, |status| {
        Outcome::of_grpc(status.as_bytes())
    }))
}

/// A marker on an error response, stored as an HTTP extension, which says that the error does not rule out that an
/// earlier attempt of the request was executed. For a write with an idempotency key, the gateway then adds the header
/// that reports an unknown outcome.
#[derive(Clone, Copy)]
pub(crate) struct Undecided;

/// Builds the HTTP error response for a problem that the gateway itself reports, as RFC 9457 JSON with any
/// `Retry-After`. The response is marked as [`Undecided`], because the gateway does not know whether an earlier attempt
/// was executed.
pub(crate) fn problem_response(problem: &Problem) -> Response<ResponseBody> {
    let mut response = Response::new(ResponseBody::buffered(document(problem)));
    *response.status_mut() =
        StatusCode::from_u16(problem.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    // A gateway looks up no idempotency key.
    response.extensions_mut().insert(Undecided);

    let headers = response.headers_mut();
    headers.insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static(PROBLEM_MEDIA_TYPE),
    );
    if let Some(seconds) = problem.retry_after {
        headers.insert(header::RETRY_AFTER, HeaderValue::from(seconds));
    }

    response
}
