//! Limits the bandwidth of a published port, and finds its idle connections.
//!
//! Each connection pays for its bytes after it has moved them. For example, a port allows 100 MiB per second, and its
//! connections move 150 MiB at once. The first second's worth is free, so the last of them pauses for half a second.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::pin::Pin;
use std::sync::Mutex;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use dujiang_service::lock;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Instant, Sleep, sleep_until};

/// How much of an unused allowance a port can save up.
const BURST: Duration = Duration::from_secs(1);

/// The bandwidth that all connections of one port share.
pub(crate) struct Bandwidth {
    mib_per_s: u32,
    /// When all bytes so far will have been paid for.
    paid_at: Mutex<Instant>,
}

impl Bandwidth {
    pub(crate) fn new(mib_per_s: u32) -> Self {
        Self {
            mib_per_s: mib_per_s.max(1),
            paid_at: Mutex::new(Instant::now()),
        }
    }

    /// Counts `bytes` that a connection has moved, and returns how long that connection must pause.
    fn charge(&self, bytes: usize, now: Instant) -> Duration {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        let cost = Duration::from_secs(1) * bytes / (1 << 20) / self.mib_per_s;

        let mut paid_at = lock(&self.paid_at);
        *paid_at = now.max(*paid_at) + cost;
        paid_at.duration_since(now).saturating_sub(BURST)
    }
}

/// When a connection last moved bytes in either direction.
pub(crate) struct Activity(Mutex<Instant>);

impl Activity {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(Instant::now()))
    }

    /// Resolves when the connection has moved nothing for `timeout`.
    pub(crate) async fn idle_for(&self, timeout: Duration) {
        loop {
            let deadline = *lock(&self.0) + timeout;
            if deadline <= Instant::now() {
                return;
            }
            sleep_until(deadline).await;
        }
    }
}

/// A client's connection that pauses to keep within its port's bandwidth.
pub(crate) struct Metered<'c> {
    stream: &'c mut TcpStream,
    bandwidth: &'c Bandwidth,
    activity: &'c Activity,
    /// Each direction pauses by itself, so that an upload cannot keep the replies waiting forever.
    read_pause: Pause,
    write_pause: Pause,
}

type Pause = Option<Pin<Box<Sleep>>>;

fn poll_pause(pause: &mut Pause, cx: &mut Context<'_>) -> Poll<()> {
    if let Some(sleep) = pause {
        ready!(sleep.as_mut().poll(cx));
        *pause = None;
    }
    Poll::Ready(())
}

impl<'c> Metered<'c> {
    pub(crate) fn new(
        stream: &'c mut TcpStream,
        bandwidth: &'c Bandwidth,
        activity: &'c Activity,
    ) -> Self {
        Self {
            stream,
            bandwidth,
            activity,
            read_pause: None,
            write_pause: None,
        }
    }

    fn count(&self, bytes: usize) -> Pause {
        let now = Instant::now();
        let pause = self.bandwidth.charge(bytes, now);

        // A pause that the gateway imposes is not idle time.
        *lock(&self.activity.0) = now + pause;
        (!pause.is_zero()).then(|| Box::pin(sleep_until(now + pause)))
    }
}

impl AsFd for Metered<'_> {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }
}

impl AsyncRead for Metered<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(poll_pause(&mut self.read_pause, cx));
        let before = buf.filled().len();
        ready!(Pin::new(&mut *self.stream).poll_read(cx, buf))?;
        self.read_pause = self.count(buf.filled().len() - before);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Metered<'_> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(poll_pause(&mut self.write_pause, cx));
        let written = ready!(Pin::new(&mut *self.stream).poll_write(cx, buf))?;
        self.write_pause = self.count(written);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_beyond_one_second_of_bandwidth() {
        let bandwidth = Bandwidth::new(100);
        let now = Instant::now();

        assert_eq!(bandwidth.charge(100 << 20, now), Duration::ZERO);
        assert_eq!(bandwidth.charge(50 << 20, now), Duration::from_millis(500));
        assert_eq!(bandwidth.charge(200 << 20, now + 60 * BURST), BURST);
    }
}
