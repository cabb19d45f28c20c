//! Request bodies: buffered in memory or spooled to disk so that they can be retried, or streamed.

use std::cell::Cell;
use std::error::Error as _;
use std::future::poll_fn;
use std::io;
use std::path::Path;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::body::{Body as _, Incoming};

use crate::limits::REPLAY_BODY_BYTES_MAX;
use crate::message::spool::{BLOCK_BYTES, SpoolFile};

/// The body of a request that the gateway forwards: absent, buffered in memory, stored on disk, or streamed from the
/// client.
pub(crate) enum Payload {
    None,
    /// The whole request body is in memory, so the request can be retried.
    Buffered {
        bytes: Bytes,
        _reservation: Reservation,
    },
    /// The whole request body is in a temporary file, so the request can be retried.
    Spooled {
        file: SpoolFile,
        _reservation: Reservation,
    },
    /// The request body is passed on as it arrives from the client, so it can be sent only once.
    Stream(PayloadStream),
}

/// A request body that is still arriving from the client, and that the gateway reads piece by piece up to a size limit.
pub(crate) struct PayloadStream {
    first: Option<Bytes>,
    rest: Incoming,
    /// The client's `Content-Length` in bytes; `None` if the length is not known in advance, as with a chunked body.
    pub(crate) length: Option<u64>,
    bytes: u64,
    bytes_max: u64,
    /// Whether the gateway has started to forward the body. From then on the request cannot be retried, because the
    /// body cannot be read again.
    pub(crate) started: bool,
}

/// Why the gateway could not receive a client's request body: it is too large, late, truncated or malformed, or cannot
/// be stored on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PayloadError {
    #[error("the body is larger than the limit")]
    TooLarge,
    #[error("the body did not arrive in time")]
    TimedOut,
    #[error("the body is truncated")]
    Truncated,
    #[error("the body is malformed")]
    Malformed,
    #[error("the body cannot be stored")]
    Storage,
}

impl PayloadError {
    fn storage(error: &io::Error) -> Self {
        tracing::warn!(%error, "cannot spool a request body");
        Self::Storage
    }

    /// Classifies hyper's error from reading a request body as either malformed, or truncated, in which case a client
    /// may retry.
    fn classify(error: &hyper::Error) -> Self {
        let cause = error
            .source()
            .and_then(|cause| cause.downcast_ref::<io::Error>());
        match cause.map(io::Error::kind) {
            Some(io::ErrorKind::InvalidInput | io::ErrorKind::InvalidData) => Self::Malformed,
            _ => Self::Truncated,
        }
    }
}

/// The number of bytes of memory or disk space that one worker thread may still use to store request bodies.
#[derive(Debug, Clone)]
pub(crate) struct BufferBudget(Rc<Cell<usize>>);

impl BufferBudget {
    pub(crate) fn new(bytes: usize) -> Self {
        Self(Rc::new(Cell::new(bytes)))
    }

    fn reserve(&self, bytes: usize) -> Option<Reservation> {
        let remaining = self.0.get().checked_sub(bytes)?;
        self.0.set(remaining);
        Some(Reservation {
            budget: self.0.clone(),
            bytes,
        })
    }
}

/// The share of a thread's memory or disk budget that one request body occupies. Dropping it returns the bytes to the
/// budget.
pub(crate) struct Reservation {
    budget: Rc<Cell<usize>>,
    bytes: usize,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.budget.set(self.budget.get() + self.bytes);
    }
}

impl Payload {
    /// Reads a request body into memory, so that the request can be retried, if the body is small and `budget` allows;
    /// otherwise prepares to stream it. Fails if its declared length exceeds `bytes_max`, or if buffering takes longer
    /// than `read_max`.
    pub(crate) async fn read(
        mut body: Incoming,
        budget: &BufferBudget,
        bytes_max: u64,
        read_max: Duration,
    ) -> Result<Self, PayloadError> {
        if body.is_end_stream() {
            return Ok(Self::None);
        }

        let length = body.size_hint().exact();
        if length.is_some_and(|length| length > bytes_max) {
            return Err(PayloadError::TooLarge);
        }

        let requested = length.map_or(REPLAY_BODY_BYTES_MAX, |length| {
            usize::try_from(length).unwrap_or(usize::MAX)
        });
        let reservation = if requested > REPLAY_BODY_BYTES_MAX {
            None
        } else {
            budget.reserve(requested)
        };
        let stream = |first, rest| {
            Self::Stream(PayloadStream {
                first,
                rest,
                length,
                bytes: 0,
                bytes_max,
                started: false,
            })
        };

        let Some(reservation) = reservation else {
            return Ok(stream(None, body));
        };

        let read = tokio::time::timeout(read_max, buffer(&mut body))
            .await
            .map_err(|_| PayloadError::TimedOut)??;
        Ok(match read {
            Read::Complete(bytes) => Self::Buffered {
                bytes,
                _reservation: reservation,
            },
            Read::Partial(bytes) => stream(Some(bytes), body),
        })
    }

    /// Returns the next part of a body that is not sent together with the request head, or `None` at its end.
    pub(crate) fn poll_data(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Option<Bytes>, PayloadError>> {
        match self {
            Self::None | Self::Buffered { .. } => Poll::Ready(Ok(None)),
            Self::Spooled { file, .. } => file
                .poll_block(cx)
                .map_err(|error| PayloadError::storage(&error)),
            Self::Stream(stream) => stream.poll_data(cx),
        }
    }

    /// Whether the body can still be sent from its first byte.
    pub(crate) fn is_replayable(&self) -> bool {
        match self {
            Self::None | Self::Buffered { .. } | Self::Spooled { .. } => true,
            Self::Stream(stream) => !stream.started,
        }
    }
}

enum Read {
    Complete(Bytes),
    Partial(Bytes),
}

/// Reads a request body into memory. Returns the complete body or, as soon as it exceeds `REPLAY_BODY_BYTES_MAX`, the
/// part read so far; the caller must then stream the rest.
async fn buffer(body: &mut Incoming) -> Result<Read, PayloadError> {
    let mut first = Bytes::new();
    let mut more = BytesMut::new();
    while let Some(frame) = body.frame().await {
        // Trailers are dropped because servers interpret them inconsistently.
        let Ok(data) = frame
            .map_err(|error| PayloadError::classify(&error))?
            .into_data()
        else {
            continue;
        };

        if first.is_empty() && more.is_empty() {
            first = data;
        } else {
            if more.is_empty() {
                more.extend_from_slice(&first);
            }
            more.extend_from_slice(&data);
        }

        if first.len().max(more.len()) > REPLAY_BODY_BYTES_MAX {
            return Ok(Read::Partial(if more.is_empty() {
                first
            } else {
                more.freeze()
            }));
        }
    }

    Ok(Read::Complete(if more.is_empty() {
        first
    } else {
        more.freeze()
    }))
}

impl PayloadStream {
    /// Receives the whole body into a temporary file before it is forwarded, as nginx does. If the disk budget is
    /// exhausted, the body is streamed instead.
    ///
    /// With a spooled body, a slow client neither occupies a worker of the application nor delays a move, and the
    /// application gets a `Content-Length`.
    pub(crate) async fn spool(
        mut self,
        dir: &Path,
        budget: &BufferBudget,
        stall_max: Duration,
    ) -> Result<Payload, PayloadError> {
        let bytes = usize::try_from(self.length.unwrap_or(self.bytes_max)).unwrap_or(usize::MAX);
        let Some(reservation) = budget.reserve(bytes) else {
            return Ok(Payload::Stream(self));
        };

        let storage = |error: io::Error| PayloadError::storage(&error);
        let mut file = SpoolFile::create(dir).await.map_err(storage)?;
        let mut block = Vec::new();
        loop {
            let next = tokio::time::timeout(stall_max, poll_fn(|cx| self.poll_data(cx))).await;
            let Some(data) = next.map_err(|_| PayloadError::TimedOut)?? else {
                break;
            };

            block.extend_from_slice(&data);
            if block.len() >= BLOCK_BYTES {
                file.append(std::mem::take(&mut block))
                    .await
                    .map_err(storage)?;
            }
        }

        file.append(block).await.map_err(storage)?;
        Ok(Payload::Spooled {
            file,
            _reservation: reservation,
        })
    }

    /// Polls the client for the next piece of a streamed request body, or `None` at its end. Fails once the body
    /// exceeds its size limit. After the first call, the request can no longer be retried.
    fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, PayloadError>> {
        self.started = true;
        let data = match self.first.take() {
            Some(first) => Some(first),
            None => loop {
                match ready!(Pin::new(&mut self.rest).poll_frame(cx)) {
                    None => break None,
                    Some(Err(error)) => return Poll::Ready(Err(PayloadError::classify(&error))),
                    Some(Ok(frame)) => match frame.into_data() {
                        Ok(data) if data.is_empty() => {}
                        Ok(data) => break Some(data),
                        Err(_trailers) => {}
                    },
                }
            },
        };

        self.bytes += data.as_ref().map_or(0, |data| data.len() as u64);
        let result = if self.bytes > self.bytes_max {
            Err(PayloadError::TooLarge)
        } else {
            Ok(data)
        };
        Poll::Ready(result)
    }
}
