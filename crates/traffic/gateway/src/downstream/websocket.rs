//! Relays a WebSocket, and closes it when the client begins a message beyond the route's limit.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use dujiang_service::message_size::{Framing, MessageScanner, MessageTooLarge};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, ReadBuf, copy_bidirectional};

use crate::downstream::{ClientIo, ClientState};

/// The first byte of a close frame, and the status "message too big" (RFC 6455, sections 5.5.1 and 7.4.1).
const CLOSE_FRAME: u8 = 0x88;
const MESSAGE_TOO_BIG: u16 = 1_009;

/// Copies frames in both directions. `early` is what the client has sent before the response to its handshake.
pub(crate) async fn relay(
    state: &ClientState,
    stream: ClientIo,
    early: &[u8],
    mut upstream: impl AsyncRead + AsyncWrite + Unpin,
    bytes_max: u64,
) -> io::Result<()> {
    let mut client = Scanned {
        stream,
        received: MessageScanner::new(Framing::WebSocket, bytes_max),
        sent: MessageScanner::new(Framing::WebSocket, u64::MAX),
    };

    let copy = async {
        client.received.scan(early).map_err(io::Error::other)?;
        upstream.write_all(early).await?;
        upstream.flush().await?;
        copy_bidirectional(&mut client, &mut upstream).await
    };
    let Err(error) = copy.await else {
        return Ok(());
    };
    drop(upstream);

    let refusal = error.downcast::<MessageTooLarge>()?;
    // Within one of the program's frames, the client would read a close frame as that frame's payload.
    if client.sent.is_between_frames() {
        let reason = refusal.to_string();
        let length = u8::try_from(2 + reason.len()).map_err(io::Error::other)?;
        let frame = [
            &[CLOSE_FRAME, length][..],
            &MESSAGE_TOO_BIG.to_be_bytes(),
            reason.as_bytes(),
        ]
        .concat();

        state.linger();
        client.write_all(&frame).await?;
        client.flush().await?;
    }
    Err(io::Error::other(refusal))
}

/// The client's connection, with the position within the frames of each direction.
struct Scanned {
    stream: ClientIo,
    received: MessageScanner,
    sent: MessageScanner,
}

impl AsyncRead for Scanned {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buf))?;
        Poll::Ready(
            self.received
                .scan(&buf.filled()[before..])
                .map_err(io::Error::other),
        )
    }
}

impl AsyncWrite for Scanned {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write(cx, buf))?;
        self.sent.scan(&buf[..written]).map_err(io::Error::other)?;
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
