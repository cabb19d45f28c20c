//! Relays messages between a client and its server session, until the client leaves or the unit moves.

use std::io;
use std::sync::Arc;

use bytes::{Buf as _, BytesMut};
use dujiang_service::clock::boottime_ms;
use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::watch;

use super::barrier::Barrier;
use super::cancellation::CancelTargets;
use super::forecast::Forecast;
use super::proof::Proof;
use super::protocol::{backend, frontend, sqlstate};
use super::server::{Primary, ServerSession};
use super::session_state::{ObservedState, not_restored};
use super::wire::{Fatal, Message, fill};
use crate::context::Routes;

/// The backpressure limit: reading from one side pauses while this many bytes wait to be written to the other side.
pub(super) const BUFFERED_BYTES_MAX: usize = 64 << 10;

/// The program's connection to the sidecar's database endpoint, with its buffers and tracked session state. It stays
/// open when a move replaces the session on the server.
pub(super) struct ClientSession {
    pub(super) stream: TcpStream,
    /// The bytes received from the client that have not been forwarded to the server yet.
    pub(super) received: BytesMut,
    /// Complete messages that are ready to be written to the client, because they are proven or need no proof.
    pub(super) sendable: BytesMut,
    pub(super) state: ObservedState,
    pub(super) forecast: Forecast,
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
    cancel_targets: &CancelTargets,
    routes: &mut watch::Receiver<Routes>,
) -> Result<End, Fatal> {
    let mut proof = Proof::new(server.checks, barrier.snapshot.clone());
    let mut requests = BytesMut::new();
    let mut needs_flush = false;
    let mut has_terminated = false;
    let (mut from_server, mut to_server) = tokio::io::split(&mut server.stream);
    let (mut from_client, mut to_client) = client.stream.split();
    loop {
        proof.has_lease = barrier.snapshot.lease().covers(boottime_ms());
        while let Some(message) = Message::take(&mut server.buffer)? {
            check_response(&message, &proof, &client.state)?;
            proof.on_response(&message, &mut client.sendable);
        }
        if std::mem::take(&mut proof.has_new_commits) {
            barrier.context.commits.notify_one();
        }
        if !proof.advance(&mut requests, &mut client.sendable) {
            Box::pin(wait_for_barrier(barrier, routes)).await?;
            proof.release(&mut client.sendable);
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
            return Err(lost(proof.tracker.is_quiet(), FAILED_OVER));
        }
        while client
            .received
            .first()
            .is_some_and(|kind| !is_moving || proof.tracker.is_needed(*kind))
        {
            let Some(message) = Message::take(&mut client.received)? else {
                break;
            };
            has_terminated |= message.kind() == frontend::TERMINATE;
            if has_terminated && proof.tracker.is_quiet() {
                return Ok(End::Disconnected);
            }

            client.state.on_request(&message);

            let message = cancel_targets
                .translate(&message, barrier.primary.location.address)
                .unwrap_or(message);
            if proof.tracker.is_quiet() {
                barrier.keep_lease();
                proof.avoids_barrier = barrier.is_renewing() && proof.has_lease;
            }
            proof.on_request(&message, &mut client.forecast, &mut requests);
        }

        needs_flush |= !requests.is_empty();
        if is_moving && proof.tracker.is_idle() && !needs_flush && client.sendable.is_empty() {
            return Ok(End::Released);
        }

        let is_held = is_moving
            && client
                .received
                .first()
                .is_some_and(|kind| !proof.tracker.is_needed(*kind));
        let server_failed = |error: io::Error| lost(proof.tracker.is_quiet(), &error.to_string());
        tokio::select! {
            biased;
            result = to_client.write_buf(&mut client.sendable), if !client.sendable.is_empty() => {
                if result.is_err() {
                    return Ok(End::Disconnected);
                }
            }
            result = write_some(&mut to_server, &mut requests), if needs_flush => needs_flush = result.map_err(server_failed)?,
            result = fill(&mut from_server, &mut server.buffer), if client.sendable.len() < BUFFERED_BYTES_MAX => {
                if result.is_err() && has_terminated && !proof.is_holding() && client.sendable.is_empty() {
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

/// Checks whether a message from PostgreSQL must end the client's session, and if so returns the error for the client.
/// That is the case for a fatal error, an unexpected `COPY`, or the use of session state that a move has lost. The
/// error reports an unknown outcome if something may have been committed.
fn check_response(message: &Message, proof: &Proof, state: &ObservedState) -> Result<(), Fatal> {
    if message.kind() == backend::COPY_IN_RESPONSE && proof.tracker.next_check().is_some() {
        return Err(unknown_outcome(
            "a prepared statement has unexpectedly started a COPY",
        ));
    }
    if message.kind() != backend::ERROR_RESPONSE {
        return Ok(());
    }

    let cause = Fatal::decode(message.body());
    if is_fatal(message.body()) {
        return Err(if proof.tracker.is_quiet() && !proof.is_holding() {
            cause
        } else {
            unknown_outcome(&cause.message)
        });
    }

    // Closing must not hide a commit, in which case the client gets the server's own error.
    if state.is_caused_by_move(message.body())
        && !proof.is_holding()
        && !proof.tracker.has_queued_requests()
    {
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
