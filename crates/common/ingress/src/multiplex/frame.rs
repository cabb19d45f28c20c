//! The frames of a multiplexed connection: one byte of kind, eight of the call's number, four of length, and the payload.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};
use tokio::task::coop::unconstrained;

/// The request with which a gateway asks an instance to switch to frames.
pub const HANDSHAKE: &[u8] =
    b"GET /readyz HTTP/1.1\r\nhost: instance\r\nconnection: upgrade\r\nupgrade: dujiang-multiplex/1\r\n\r\n";
pub(super) const PROTOCOL: &str = "dujiang-multiplex/1";
/// The most calls that are open on one connection.
pub const CALLS_MAX: usize = 1_024;
/// The size limit of a request with its head. It exceeds the largest request that a gateway keeps in memory.
pub(super) const REQUEST_BYTES_MAX: usize = 128 << 10;
/// The size limit of one piece of a response.
pub(super) const PIECE_BYTES_MAX: usize = 32 << 10;
/// The number of unwritten bytes from which a side takes on no further work for its peer.
const BACKLOG_BYTES_MAX: usize = 256 << 10;
const HEADER_BYTES: usize = 13;
const READ_BYTES: usize = 32 << 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// From the gateway: a whole request.
    Request = 1,
    /// From the gateway: the previous piece is consumed.
    More = 2,
    /// From the gateway: nobody waits for the response any more.
    Cancel = 3,
    /// From the instance: a piece of a response that continues.
    Piece = 4,
    /// From the instance: the last piece of a response.
    Last = 5,
    /// From the instance: the response ends here, and is incomplete.
    Failed = 6,
    /// From the instance: the request has not run, and never will.
    Refused = 7,
    /// From the instance: all further calls will be refused.
    Closing = 8,
}

impl Kind {
    fn from_byte(byte: u8) -> Option<Self> {
        use Kind::{Cancel, Closing, Failed, Last, More, Piece, Refused, Request};
        [Request, More, Cancel, Piece, Last, Failed, Refused, Closing]
            .into_iter()
            .find(|kind| *kind as u8 == byte)
    }

    fn payload_bytes_max(self) -> usize {
        match self {
            Self::Request => REQUEST_BYTES_MAX,
            Self::Piece | Self::Last => PIECE_BYTES_MAX,
            Self::More | Self::Cancel | Self::Failed | Self::Refused | Self::Closing => 0,
        }
    }
}

#[derive(Debug)]
pub(super) struct Frame {
    pub(super) kind: Kind,
    pub(super) call: u64,
    pub(super) payload: Bytes,
}

impl Frame {
    pub(super) fn signal(kind: Kind, call: u64) -> Self {
        Self {
            kind,
            call,
            payload: Bytes::new(),
        }
    }
}

/// The peer has broken the protocol, which ends the connection.
#[derive(Debug, thiserror::Error)]
pub(super) enum Violation {
    #[error("a frame has the unknown kind {0}")]
    UnknownKind(u8),
    #[error("a frame of the kind {0:?} has {1} bytes")]
    TooLarge(Kind, usize),
    #[error("a frame of the kind {0:?} is out of turn")]
    OutOfTurn(Kind),
}

impl From<Violation> for io::Error {
    fn from(violation: Violation) -> Self {
        Self::new(io::ErrorKind::InvalidData, violation)
    }
}

/// A connection with a buffer for each direction.
pub(super) struct Wire<S> {
    stream: S,
    input: BytesMut,
    output: BytesMut,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Wire<S> {
    pub(super) fn new(stream: S) -> Self {
        Self {
            stream,
            input: BytesMut::new(),
            output: BytesMut::new(),
        }
    }

    /// The next frame; `None` when the peer has closed the connection.
    pub(super) fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Option<Frame>>> {
        loop {
            if let Some(frame) = self.take_frame()? {
                return Poll::Ready(Ok(Some(frame)));
            }

            self.input.reserve(READ_BYTES);
            if ready!(pin!(self.stream.read_buf(&mut self.input)).poll(cx))? == 0 {
                return Poll::Ready(Ok(None));
            }
        }
    }

    fn take_frame(&mut self) -> Result<Option<Frame>, Violation> {
        let Some((mut header, rest)) = self.input.split_at_checked(HEADER_BYTES) else {
            return Ok(None);
        };
        let (kind, call, length) = (header.get_u8(), header.get_u64(), header.get_u32() as usize);
        let kind = Kind::from_byte(kind).ok_or(Violation::UnknownKind(kind))?;
        if length > kind.payload_bytes_max() {
            return Err(Violation::TooLarge(kind, length));
        }

        // A slice of the buffer would keep the whole buffer in memory for as long as one slow call lasts.
        let Some(payload) = rest.get(..length).map(Bytes::copy_from_slice) else {
            return Ok(None);
        };
        self.input.advance(HEADER_BYTES + length);
        Ok(Some(Frame {
            kind,
            call,
            payload,
        }))
    }

    /// Adds a frame to the next write.
    pub(super) fn push(&mut self, frame: &Frame) {
        self.output.put_u8(frame.kind as u8);
        self.output.put_u64(frame.call);
        self.output
            .put_u32(u32::try_from(frame.payload.len()).unwrap_or(u32::MAX));
        self.output.put_slice(&frame.payload);
    }

    pub(super) fn is_backlogged(&self) -> bool {
        self.output.len() >= BACKLOG_BYTES_MAX
    }

    /// Writes all frames, even if other work has used up the task's turn. That work could otherwise starve the writes.
    pub(super) fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flush = poll_fn(|cx| {
            while !self.output.is_empty() {
                match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.output))? {
                    0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                    written => self.output.advance(written),
                }
            }
            Pin::new(&mut self.stream).poll_flush(cx)
        });
        pin!(unconstrained(flush)).poll(cx)
    }
}
