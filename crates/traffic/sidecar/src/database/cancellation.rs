//! Routes a client's cancellation of a statement to the PostgreSQL backend that currently serves that client.
//!
//! A client learns its backend's process ID once, from `BackendKeyData`, and later names that ID in a `CancelRequest`
//! or passes it to `pg_cancel_backend`. The sidecar gives the client the real ID. After a move the client has a new
//! backend, but the protocol cannot announce a new ID. The sidecar therefore translates the old ID in both uses.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use dujiang_service::lock;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::Notify;

use super::protocol::frontend;
use super::wire::{CANCEL_REQUEST, Message, frame, integer, strings};

const SIGNAL_FUNCTIONS: [&str; 2] = ["pg_cancel_backend", "pg_terminate_backend"];

/// The PostgreSQL server process that serves one client, with the address and key needed to cancel its statement.
#[derive(Debug, Clone)]
pub(super) struct Backend {
    pub(super) server: SocketAddr,
    /// The body of the backend's `BackendKeyData` message: its process ID and secret key.
    pub(super) key: Bytes,
}

impl Backend {
    fn pid(&self) -> u32 {
        integer(&self.key).unwrap_or_default()
    }
}

#[derive(Debug, Clone)]
struct Target {
    secret: [u8; 4],
    /// The backend that currently serves the client; `None` while a move holds the client.
    backend: Option<Backend>,
    cancelled: Arc<Notify>,
}

/// The sidecar's database clients, by the process ID that each was given at login, with the backend that serves each
/// now. With it, a statement can still be cancelled after a move has replaced the backend.
#[derive(Debug, Default)]
pub(super) struct CancelTargets(Mutex<BTreeMap<u32, Target>>);

/// A database client's entry in [`CancelTargets`], through which its statements can be cancelled. Dropping it removes
/// the entry.
pub(super) struct Registration<'a> {
    pub(super) targets: &'a CancelTargets,
    pid: u32,
    secret: [u8; 4],
    cancelled: Arc<Notify>,
}

impl CancelTargets {
    /// Registers a client under its backend's process ID. Returns `None` if another client already has that ID, which
    /// it received from a different server.
    pub(super) fn register(&self, backend: Backend) -> Option<Registration<'_>> {
        let pid = backend.pid();
        let mut targets = lock(&self.0);
        if targets.contains_key(&pid) {
            return None;
        }

        let secret = rand::random();
        let cancelled = Arc::new(Notify::new());
        targets.insert(
            pid,
            Target {
                secret,
                backend: Some(backend),
                cancelled: cancelled.clone(),
            },
        );

        Some(Registration {
            targets: self,
            pid,
            secret,
            cancelled,
        })
    }

    /// Handles a client's `CancelRequest`, whose `key` is a process ID and a secret, by passing it to the backend that
    /// serves that client now. Also wakes the client's session, which a move may be holding. Like PostgreSQL, it
    /// ignores an unknown key.
    pub(super) async fn cancel(&self, key: &[u8]) -> io::Result<()> {
        let target = integer(key).and_then(|pid| lock(&self.0).get(&pid).cloned());
        let Some(target) = target.filter(|target| key.get(4..) == Some(&target.secret[..])) else {
            return Ok(());
        };
        target.cancelled.notify_waiters();
        let Some(backend) = target.backend else {
            return Ok(());
        };

        let mut stream = TcpStream::connect(backend.server).await?;
        stream
            .write_all(&frame(
                None,
                &[&CANCEL_REQUEST.to_be_bytes()[..], &backend.key].concat(),
            ))
            .await?;

        // The client relies on the close to know that the request was delivered.
        stream.read(&mut [0]).await.map(drop)
    }

    /// Rewrites `SELECT pg_cancel_backend(PID)` for `server`, so that it reaches clients that have moved there. Returns
    /// `None` for any other message, and for a named statement, which would outlive the mapping.
    pub(super) fn translate(&self, message: &Message, server: SocketAddr) -> Option<Message> {
        let start = match (message.kind(), message.body().first()) {
            (frontend::QUERY, _) => 0,
            (frontend::PARSE, Some(0)) => 1,
            _ => return None,
        };
        let (name, body) = message.body().split_at(start);
        let sql = strings(body).next()?;
        let (function, argument) = parse_signal_call(str::from_utf8(sql).ok()?)?;

        let mut arms = Vec::new();
        for (given, target) in &*lock(&self.0) {
            let backend = target
                .backend
                .as_ref()
                .filter(|backend| backend.server == server);
            if let Some(current) = backend.map(Backend::pid).filter(|current| current != given) {
                arms.push(format!("WHEN {given} THEN {current}"));
            }
        }
        if arms.is_empty() {
            return None;
        }

        let translated = format!(
            "SELECT {function}(CASE {argument}::int {} ELSE {argument}::int END)",
            arms.join(" ")
        );
        let body = [name, translated.as_bytes(), &body[sql.len()..]].concat();
        Some(Message(frame(Some(message.kind()), &body).freeze()))
    }
}

/// Recognizes a statement that is only `SELECT pg_cancel_backend(PID)` or `SELECT pg_terminate_backend(PID)`, where the
/// PID is a number or `$1`. Returns the function and its argument, or `None` for any other SQL.
fn parse_signal_call(sql: &str) -> Option<(&str, &str)> {
    let (keyword, call) = sql
        .trim()
        .trim_end_matches(';')
        .split_once(char::is_whitespace)?;
    let (function, argument) = call.trim().strip_suffix(')')?.split_once('(')?;
    let name = function.trim().trim_start_matches("pg_catalog.");
    let argument = argument.trim();

    let is_call = keyword.eq_ignore_ascii_case("SELECT")
        && SIGNAL_FUNCTIONS
            .iter()
            .any(|known| known.eq_ignore_ascii_case(name))
        && (argument == "$1" || argument.parse::<u32>().is_ok());
    is_call.then_some((function, argument))
}

impl Registration<'_> {
    /// The process ID and secret with which the client can later cancel its statements, as the body of the
    /// `BackendKeyData` message. The key stays valid across moves.
    pub(super) fn key(&self) -> Vec<u8> {
        [self.pid.to_be_bytes(), self.secret].concat()
    }

    /// Records which PostgreSQL backend now serves this client, so that cancel requests reach it. Pass `None` while a
    /// move holds the client.
    pub(super) fn set_backend(&self, backend: Option<Backend>) {
        if let Some(target) = lock(&self.targets.0).get_mut(&self.pid) {
            target.backend = backend;
        }
    }

    /// Waits for a `CancelRequest` that arrives while the client has no backend.
    pub(super) async fn cancelled(&self) {
        self.cancelled.notified().await;
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        lock(&self.targets.0).remove(&self.pid);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn backend(port: u16, pid: u32) -> Backend {
        Backend {
            server: ([127, 0, 0, 1], port).into(),
            key: [pid.to_be_bytes(), [9; 4]].concat().into(),
        }
    }

    #[test]
    fn each_client_gets_a_real_and_unique_process_id() {
        let targets = CancelTargets::default();
        let first = targets.register(backend(1, 70)).unwrap();
        assert_eq!(integer(&first.key()), Some(70));
        assert!(targets.register(backend(2, 70)).is_none());

        drop(first);
        assert!(targets.register(backend(2, 70)).is_some());
    }

    #[test]
    fn translates_only_signal_calls_and_only_after_a_move() {
        let targets = CancelTargets::default();
        let message = |kind, body: &str| Message(frame(Some(kind), body.as_bytes()).freeze());
        let translate =
            |port, kind, body| targets.translate(&message(kind, body), backend(port, 0).server);
        let parse = "\0SELECT pg_cancel_backend($1);\0\0\0";

        let client = targets.register(backend(1, 70)).unwrap();
        assert_eq!(translate(1, b'P', parse), None);

        client.set_backend(Some(backend(2, 81)));
        let expected =
            "\0SELECT pg_cancel_backend(CASE $1::int WHEN 70 THEN 81 ELSE $1::int END)\0\0\0";
        assert_eq!(translate(2, b'P', parse), Some(message(b'P', expected)));
        assert_eq!(translate(3, b'P', parse), None);

        for other in [
            "",
            "SELECT abs(70)\0",
            "SELECT pg_cancel_backend(pid) FROM f()\0",
            "SELECT 'pg_cancel_backend(70)'\0",
        ] {
            assert_eq!(translate(2, b'Q', other), None, "{other}");
        }
    }

    #[tokio::test]
    async fn held_client_is_cancelled_only_with_its_key() {
        let targets = CancelTargets::default();
        let client = targets.register(backend(1, 70)).unwrap();
        client.set_backend(None);
        let mut cancelled = Box::pin(client.cancelled());
        let mut guess = client.key();
        guess[7] ^= 1;

        for key in [Vec::new(), guess, client.key()] {
            assert_eq!(cancelled.as_mut().now_or_never(), None);
            targets.cancel(&key).await.unwrap();
        }
        assert_eq!(cancelled.now_or_never(), Some(()));
    }
}
