//! One connection to an upstream, and the exchange of a request and a response head over it.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::BytesMut;
use dujiang_ingress::bypass::Bypass;
use dujiang_ingress::multiplex::Call;
use http::Method;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;

use crate::limits::{READ_BYTES, READ_BYTES_MIN};
use crate::message::payload::{Payload, PayloadError};
use crate::message::response_head::{Framing, ResponseError, ResponseHead, take_head};

/// The stream of a connection to an upstream: a Unix domain socket to a local instance, one call on a multiplexed
/// connection, TLS over TCP, or plain TCP to an external system or a program.
pub(super) type Transport =
    Either<Either<UnixStream, Call>, Either<Box<TlsStream<TcpStream>>, TcpStream>>;

/// An open connection to an application instance, another gateway or an external system, with the bytes read from it
/// but not yet processed.
pub(crate) struct Connection {
    transport: Transport,
    /// The bytes received from the upstream that have not been processed yet.
    pub(crate) buffer: BytesMut,
    /// Whether the connection came from the pool. The peer may have closed such a connection while it was idle.
    pub(crate) reused: bool,
    /// Present if the connection is borrowed from a sidecar, and leads straight to the sidecar's program.
    pub(crate) bypass: Option<Box<Bypass>>,
}

impl Connection {
    pub(super) fn new(transport: Transport) -> Self {
        Self {
            transport,
            buffer: BytesMut::new(),
            reused: false,
            bypass: None,
        }
    }

    /// Records that a further part of a response's body has arrived.
    pub(crate) fn record_progress(&mut self) {
        if let Some(bypass) = &mut self.bypass {
            bypass.record_progress(Instant::now());
        }
    }

    /// Whether a response may end with the connection. A program may do that, as behind nginx, and a call ends cleanly
    /// only after a complete response. From any other upstream, such a response could have been truncated on its way.
    fn may_end_response(&self) -> bool {
        self.bypass.is_some() || self.call().is_some()
    }

    pub(super) fn call(&self) -> Option<&Call> {
        match &self.transport {
            Either::Left(Either::Right(call)) => Some(call),
            _ => None,
        }
    }

    /// Whether an idle pooled connection can be reused: true if its socket has neither EOF nor data. Upstreams send
    /// nothing unsolicited, not even TLS session tickets, so a connection that yields a byte is discarded.
    pub(super) fn is_quiet(&self) -> bool {
        let read = match &self.transport {
            Either::Left(Either::Left(stream)) => stream.try_read(&mut [0]),
            Either::Left(Either::Right(_)) => return false,
            Either::Right(Either::Left(stream)) => stream.get_ref().0.try_read(&mut [0]),
            Either::Right(Either::Right(stream)) => stream.try_read(&mut [0]),
        };
        matches!(read, Err(error) if error.kind() == io::ErrorKind::WouldBlock)
    }

    /// Turns the upstream connection into a raw byte stream after a protocol switch, as to WebSocket. The stream first
    /// yields the bytes that were already buffered.
    pub(crate) fn into_stream(self) -> impl AsyncRead + AsyncWrite + Unpin {
        let (reader, writer) = tokio::io::split(self.transport);
        tokio::io::join(io::Cursor::new(self.buffer).chain(reader), writer)
    }

    /// Polls for more bytes from the upstream, appends them to the connection's buffer, and returns their number; 0 if
    /// the upstream has closed the connection.
    pub(crate) fn poll_fill(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        if self.buffer.capacity() - self.buffer.len() < READ_BYTES_MIN {
            self.buffer.reserve(READ_BYTES);
        }
        pin!(self.transport.read_buf(&mut self.buffer)).poll(cx)
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ExchangeError {
    #[error("the connection failed")]
    Io(#[source] io::Error),
    #[error("the connection closed before the response")]
    Closed,
    #[error("the response is invalid")]
    Response(#[source] ResponseError),
    #[error("cannot read the request body")]
    Payload(#[source] PayloadError),
}

/// One attempt to send a request over an upstream connection and read the response head. It counts the bytes sent, so
/// that after a failure the gateway knows whether the upstream may have received the request.
pub(crate) struct Exchange<'a> {
    connection: &'a mut Connection,
    method: &'a Method,
    /// The buffer from which the request is sent to the upstream: the request head, followed by the body or its current
    /// piece.
    out: &'a mut Vec<u8>,
    out_from: usize,
    /// The length of the request head in `out`, which is kept for a retry.
    head_len: usize,
    /// The spooled or streamed request body that is still to be sent; `None` once it has ended, or if the body is
    /// already in `out`.
    stream: Option<&'a mut Payload>,
    /// The number of the request's bytes that were written to the upstream connection.
    sent: u64,
    /// The total number of bytes sent and received in this attempt. The attempt has stalled if the number stops
    /// growing.
    pub(crate) progress: u64,
    /// Whether sending is blocked because the next part of the client's request body has not arrived. A stall is then
    /// the client's fault, and not the upstream's.
    pub(crate) starved: bool,
    all_sent: bool,
    send_error: Option<io::Error>,
}

impl<'a> Exchange<'a> {
    /// Prepares one attempt to send a request over `connection`. `out` contains the request head and any buffered body.
    /// A body that is stored on disk is rewound to its start.
    pub(crate) fn new(
        connection: &'a mut Connection,
        method: &'a Method,
        out: &'a mut Vec<u8>,
        payload: &'a mut Payload,
    ) -> Self {
        let stream = match payload {
            Payload::Spooled { file, .. } => {
                file.rewind();
                Some(payload)
            }
            Payload::Stream(_) => Some(payload),
            Payload::None | Payload::Buffered { .. } => None,
        };
        Self {
            connection,
            method,
            head_len: out.len(),
            out,
            out_from: 0,
            stream,
            sent: 0,
            progress: 0,
            starved: false,
            all_sent: false,
            send_error: None,
        }
    }

    /// Whether the upstream may have received the request, and may run it.
    pub(crate) fn is_sent(&self) -> bool {
        self.sent > 0 && self.connection.call().is_none_or(Call::may_have_run)
    }

    /// Sends the request and returns the response head, and whether the request was fully sent. Cancel-safe.
    pub(crate) async fn run(&mut self) -> Result<(ResponseHead, bool), ExchangeError> {
        poll_fn(|cx| self.poll(cx)).await
    }

    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(ResponseHead, bool), ExchangeError>> {
        if !self.all_sent {
            match self.poll_send(cx) {
                Poll::Pending => {}
                Poll::Ready(Ok(())) => self.all_sent = true,
                Poll::Ready(Err(ExchangeError::Io(error))) if self.sent > 0 => {
                    // The upstream may have responded early, e.g. with 413.
                    self.all_sent = true;
                    self.send_error = Some(error);
                }
                Poll::Ready(Err(broken)) => return Poll::Ready(Err(broken)),
            }
        }
        loop {
            if !self.connection.buffer.is_empty()
                && let Some(head) = take_head(&mut self.connection.buffer, self.method)
                    .map_err(ExchangeError::Response)?
            {
                if head.framing == Framing::UntilClose && !self.connection.may_end_response() {
                    return Poll::Ready(Err(ExchangeError::Response(ResponseError::Framing)));
                }
                return Poll::Ready(Ok((head, self.all_sent && self.send_error.is_none())));
            }

            let closed = match ready!(self.connection.poll_fill(cx)) {
                Ok(0) => ExchangeError::Closed,
                Ok(read) => {
                    self.progress += read as u64;
                    continue;
                }
                Err(error) => ExchangeError::Io(error),
            };
            return Poll::Ready(Err(self
                .send_error
                .take()
                .map_or(closed, ExchangeError::Io)));
        }
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ExchangeError>> {
        loop {
            while self.out_from < self.out.len() {
                let transport = Pin::new(&mut self.connection.transport);
                let written = ready!(transport.poll_write(cx, &self.out[self.out_from..]))
                    .map_err(ExchangeError::Io)?;
                if written == 0 {
                    return Poll::Ready(Err(ExchangeError::Io(io::ErrorKind::WriteZero.into())));
                }

                self.out_from += written;
                self.sent += written as u64;
                self.progress += written as u64;
            }

            // TLS may still buffer the written bytes.
            ready!(Pin::new(&mut self.connection.transport).poll_flush(cx))
                .map_err(ExchangeError::Io)?;

            let Some(stream) = &mut self.stream else {
                return Poll::Ready(Ok(()));
            };

            self.starved = true;
            let data = ready!(stream.poll_data(cx)).map_err(ExchangeError::Payload)?;
            self.starved = false;

            let chunked = matches!(&**stream, Payload::Stream(stream) if stream.length.is_none());
            self.out.truncate(self.head_len);
            self.out_from = self.head_len;
            match data {
                Some(data) if chunked => {
                    self.out
                        .extend_from_slice(format!("{:x}\r\n", data.len()).as_bytes());
                    self.out.extend_from_slice(&data);
                    self.out.extend_from_slice(b"\r\n");
                }
                Some(data) => self.out.extend_from_slice(&data),
                None => {
                    self.stream = None;
                    if chunked {
                        self.out.extend_from_slice(b"0\r\n\r\n");
                    }
                }
            }
        }
    }
}
