//! Relays messages between a client and its server session, until the client leaves or the unit moves.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, BytesMut};
use dujiang_types::read_lease;
use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::sleep;

use super::barrier::Barrier;
use super::cancellation::Registration;
use super::protocol::{backend, frontend, sqlstate};
use super::responses::Responses;
use super::server::{Primary, ServerSession};
use super::session_state::{ObservedState, not_restored};
use super::tracker::Tracker;
use super::wire::{Fatal, HEADER_BYTES, Message, fill, first_message};
use crate::context::Routes;

/// The backpressure limit: reading from one side pauses while this many bytes wait to be written to the other side.
pub(super) const BUFFERED_BYTES_MAX: usize = 64 << 10;

/// The program's connection to the sidecar's database endpoint, with its buffers and tracked session state. It stays
/// open when a move replaces the session on the server.
pub(super) struct ClientSession {
    pub(super) stream: TcpStream,
    /// The bytes received from the client that have not been forwarded to the server yet.
    pub(super) received: BytesMut,
    /// Complete messages that are ready to be written to the client.
    pub(super) sendable: BytesMut,
    pub(super) state: ObservedState,
}

/// Why the sidecar has stopped relaying between a database client and its server session without an error: the client
/// has left, or the unit is moving.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    /// The database client has closed its connection or ended its session, so the server session can be closed too.
    Disconnected,
    /// The unit is moving, and the session is between transactions. The client stays connected, and the caller must
    /// continue its session on the next primary.
    Released,
}

/// Relays messages between a client and its server session, until the client leaves or the unit moves. Both directions
/// run concurrently, because either side may write a lot before it reads.
pub(super) async fn relay(
    client: &mut ClientSession,
    server: &mut ServerSession,
    barrier: &Arc<Barrier>,
    registration: &Registration<'_>,
    routes: &mut watch::Receiver<Routes>,
) -> Result<End, Fatal> {
    let mut tracker = Tracker::default();
    let mut responses = Responses::default();
    let mut stalled = pin!(stalled_after_cancel(barrier, registration));
    let mut requests = BytesMut::new();
    let mut needs_flush = false;
    let mut has_terminated = false;
    let (mut from_server, mut to_server) = tokio::io::split(&mut server.stream);
    let (mut from_client, mut to_client) = client.stream.split();
    loop {
        while let Some(message) = first_message(&server.buffer[responses.bytes..])? {
            let (kind, body) = (message[0], &message[HEADER_BYTES..]);
            if kind == backend::ERROR_RESPONSE {
                check_error(body, &tracker, &responses, &client.state)?;
            }
            responses.push(message, tracker.on_response(kind, body));
        }
        if responses.are_ready(&tracker) {
            if responses.implies_commit {
                if !(server.hides_commits && barrier.has_lease()) {
                    Box::pin(wait_for_barrier(barrier, routes)).await?;
                }
                barrier.context.commits.notify_one();
            }
            responses.release(&mut server.buffer, &mut client.sendable);
        }

        let (is_moving, has_ended) = {
            let routes = routes.borrow_and_update();
            (
                routes
                    .get(&barrier.primary.unit)
                    .is_none_or(|route| route.database.is_none()),
                has_ended(&routes, &barrier.primary),
            )
        };
        if has_ended {
            return Err(lost(tracker.is_quiet(), FAILED_OVER));
        }
        while client
            .received
            .first()
            .is_some_and(|kind| !is_moving || tracker.is_needed(*kind))
        {
            let Some(message) = Message::take(&mut client.received)? else {
                break;
            };
            has_terminated |= message.kind() == frontend::TERMINATE;
            if has_terminated && tracker.is_quiet() {
                return Ok(End::Disconnected);
            }

            client.state.on_request(&message);

            if tracker.is_quiet() {
                barrier.keep_lease();
            }
            tracker.on_request(message.kind());

            let translated = registration
                .targets
                .translate(&message, barrier.primary.location.address);
            requests.extend_from_slice(&translated.unwrap_or(message).0);
        }

        needs_flush |= !requests.is_empty();
        if is_moving && tracker.is_idle() && !needs_flush && client.sendable.is_empty() {
            return Ok(End::Released);
        }

        let is_held = is_moving
            && client
                .received
                .first()
                .is_some_and(|kind| !tracker.is_needed(*kind));
        let server_failed = |error: io::Error| lost(tracker.is_quiet(), &error.to_string());
        tokio::select! {
            biased;
            result = to_client.write_buf(&mut client.sendable), if !client.sendable.is_empty() => {
                if result.is_err() {
                    return Ok(End::Disconnected);
                }
            }
            result = write_some(&mut to_server, &mut requests), if needs_flush => needs_flush = result.map_err(server_failed)?,
            result = fill(&mut from_server, &mut server.buffer), if client.sendable.len() < BUFFERED_BYTES_MAX => {
                if result.is_err() && has_terminated && !responses.implies_commit && client.sendable.is_empty() {
                    return Ok(End::Disconnected);
                }
                result.map_err(server_failed)?;
            }
            result = fill(&mut from_client, &mut client.received), if requests.len() < BUFFERED_BYTES_MAX && !is_held => {
                if result.is_err() {
                    return Ok(End::Disconnected);
                }
            }
            Ok(()) = routes.changed() => {}
            cause = &mut stalled => return Err(lost(tracker.is_quiet(), &cause.message)),
        }
    }
}

/// Resolves if commits are blocked after the client has cancelled a statement. PostgreSQL cannot cancel a commit that
/// waits for a standby, and the client must not wait forever.
async fn stalled_after_cancel(barrier: &Arc<Barrier>, registration: &Registration<'_>) -> Fatal {
    loop {
        registration.cancelled().await;
        sleep(Duration::from_millis(read_lease::DURATION_MS)).await;

        // The relay does not poll this future while it waits for the barrier itself.
        let barrier = Arc::clone(barrier);
        if let Ok(Err(cause)) = tokio::spawn(async move { barrier.wait().await }).await {
            return cause;
        }
    }
}

async fn wait_for_barrier(
    barrier: &Barrier,
    routes: &mut watch::Receiver<Routes>,
) -> Result<(), Fatal> {
    tokio::select! {
        biased;
        result = barrier.wait() => result.map_err(|error| unknown_outcome(&error.message)),
        _ = routes.wait_for(|routes| has_ended(routes, &barrier.primary)) => Err(lost(false, FAILED_OVER)),
    }
}

/// Checks whether the body of an `ErrorResponse` must end the client's session, and if so returns the error for the
/// client. That is the case for a fatal error, or the use of session state that a move has lost. The error reports an
/// unknown outcome if something may have been committed.
fn check_error(
    error: &[u8],
    tracker: &Tracker,
    earlier: &Responses,
    state: &ObservedState,
) -> Result<(), Fatal> {
    let cause = Fatal::decode(error);
    if is_fatal(error) {
        return Err(if tracker.is_quiet() && !earlier.implies_commit {
            cause
        } else {
            unknown_outcome(&cause.message)
        });
    }

    // Closing must not hide a commit, in which case the client gets the server's own error.
    if state.is_caused_by_move(error) && !earlier.implies_commit && !tracker.has_queued_requests() {
        return Err(not_restored(&cause.message));
    }

    Ok(())
}

const FAILED_OVER: &str = "the database has failed over";

fn has_ended(routes: &Routes, primary: &Primary) -> bool {
    routes
        .get(&primary.unit)
        .is_none_or(|route| route.epoch != primary.epoch)
}

pub(super) fn is_fatal(error: &[u8]) -> bool {
    super::wire::strings(error).any(|field| field == b"VFATAL" || field == b"VPANIC")
}

/// The error for a client whose server session was lost. If no request was outstanding (`is_quiet`), the client is told
/// to reconnect. Otherwise something may have been committed, and the outcome is reported as unknown.
fn lost(is_quiet: bool, cause: &str) -> Fatal {
    if is_quiet {
        Fatal::new(sqlstate::ADMIN_SHUTDOWN, format!("{cause}; reconnect"))
    } else {
        unknown_outcome(cause)
    }
}

/// The error with SQLSTATE 08007 (`transaction_resolution_unknown`): the client's transaction may or may not have
/// committed.
fn unknown_outcome(cause: &str) -> Fatal {
    Fatal::new(
        sqlstate::TRANSACTION_RESOLUTION_UNKNOWN,
        format!("the outcome of the transaction is unknown: {cause}"),
    )
}

/// Writes some bytes, and flushes once all are written. Returns whether there is more to do. Cancel-safe.
pub(super) async fn write_some(
    stream: &mut (impl AsyncWrite + Unpin),
    bytes: &mut BytesMut,
) -> io::Result<bool> {
    stream.write_buf(bytes).await?;
    if bytes.has_remaining() {
        return Ok(true);
    }

    stream.flush().await.map(|()| false)
}
