//! Performs the handshake of one connection, and copies bytes between the client and the parent.
//!
//! The parent enforces the timeouts for requests and for idle connections by closing the plaintext stream. The relay
//! therefore watches that stream even during the handshake.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use variant_ssl::ssl::{ErrorCode, Ssl, SslContext, SslStream};

/// The largest plaintext of a TLS record.
const BUFFER_BYTES: usize = 16 << 10;
/// How long a client may refuse to read before its connection is closed.
const STALL_MAX: Duration = Duration::from_mins(1);

/// The bytes that were read from one side and not yet written to the other side.
#[derive(Default)]
struct Direction {
    pending: Vec<u8>,
    has_ended: bool,
}

impl Direction {
    fn wants_input(&self) -> bool {
        self.pending.is_empty() && !self.has_ended
    }

    /// Reads and writes once, without blocking. Returns whether anything happened.
    fn advance(&mut self, source: &mut impl Read, sink: &mut impl Write) -> io::Result<bool> {
        let mut has_advanced = false;

        if self.wants_input() {
            let mut buffer = [0; BUFFER_BYTES];
            if let Some(count) = unless_blocked(source.read(&mut buffer))? {
                self.pending.extend_from_slice(&buffer[..count]);
                self.has_ended = count == 0;
                has_advanced = true;
            }
        }

        if !self.pending.is_empty()
            && let Some(count) = unless_blocked(sink.write(&self.pending))?
        {
            self.pending.drain(..count);
            has_advanced = true;
        }

        Ok(has_advanced)
    }
}

fn unless_blocked(result: io::Result<usize>) -> io::Result<Option<usize>> {
    match result {
        Ok(count) => Ok(Some(count)),
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
        Err(error) => Err(error),
    }
}

/// Serves a client until the parent closes the plaintext stream, or either side fails.
pub(crate) fn run(
    context: &SslContext,
    client: TcpStream,
    mut plaintext: UnixStream,
) -> io::Result<()> {
    client.set_nonblocking(true)?;
    plaintext.set_nonblocking(true)?;
    let mut tls = SslStream::new(Ssl::new(context)?, client)?;
    handshake(&mut tls, &plaintext)?;

    let mut requests = Direction::default();
    let mut responses = Direction::default();
    let mut sent_at = Instant::now();
    loop {
        let has_sent = responses.advance(&mut plaintext, &mut tls)?;
        if has_sent {
            sent_at = Instant::now();
        }
        if responses.has_ended {
            return tls.shutdown().map(drop).map_err(io::Error::other);
        }

        let has_received = match requests.advance(&mut tls, &mut plaintext) {
            // The parent has closed the stream, and its last response may still be unread.
            Err(error) if error.kind() == ErrorKind::BrokenPipe => {
                requests.pending.clear();
                requests.has_ended = true;
                true
            }
            result => result?,
        };
        if has_received && requests.has_ended {
            plaintext.shutdown(Shutdown::Write)?;
        }

        if !has_sent && !has_received {
            let for_client = interest(&requests, &responses);
            let for_parent = interest(&responses, &requests);

            // While a response is pending, the relay does not see the parent close its stream. The deadline is fixed, so
            // that a client which never reads cannot extend the connection by sending single bytes.
            let deadline = (!responses.pending.is_empty()).then(|| sent_at + STALL_MAX);
            wait(tls.get_ref(), for_client, &plaintext, for_parent, deadline)?;
        }
    }
}

fn handshake(tls: &mut SslStream<TcpStream>, plaintext: &UnixStream) -> io::Result<()> {
    loop {
        let needed = match tls.accept() {
            Ok(()) => return Ok(()),
            Err(error) if error.code() == ErrorCode::WANT_READ => PollFlags::IN,
            Err(error) if error.code() == ErrorCode::WANT_WRITE => PollFlags::OUT,
            Err(error) => return Err(io::Error::other(error)),
        };

        // The parent has seen no request yet, so it writes only when it gives up.
        if wait(tls.get_ref(), needed, plaintext, PollFlags::IN, None)? {
            return Err(ErrorKind::TimedOut.into());
        }
    }
}

/// The events to wait for on the socket that is the source of `incoming` and the sink of `outgoing`.
fn interest(incoming: &Direction, outgoing: &Direction) -> PollFlags {
    let mut flags = PollFlags::empty();
    flags.set(PollFlags::IN, incoming.wants_input());
    flags.set(PollFlags::OUT, !outgoing.pending.is_empty());
    flags
}

/// Waits for an event on either socket, and returns whether the parent's socket has one. Fails at the `deadline`.
fn wait(
    client: &TcpStream,
    for_client: PollFlags,
    parent: &UnixStream,
    for_parent: PollFlags,
    deadline: Option<Instant>,
) -> io::Result<bool> {
    // A closed socket reports an event whatever is asked for, so a socket without interest must be left out.
    let mut sockets: Vec<PollFd<'_>> = [(parent.as_fd(), for_parent), (client.as_fd(), for_client)]
        .into_iter()
        .filter(|(_, flags)| !flags.is_empty())
        .map(|(socket, flags)| PollFd::from_borrowed_fd(socket, flags))
        .collect();

    let remaining = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
    let timeout = remaining.and_then(|remaining| Timespec::try_from(remaining).ok());
    if remaining == Some(Duration::ZERO)
        || rustix::io::retry_on_intr(|| poll(&mut sockets, timeout.as_ref()))? == 0
    {
        return Err(ErrorKind::TimedOut.into());
    }

    Ok(!for_parent.is_empty() && !sockets[0].revents().is_empty())
}
