//! The redb writer task: group-commits queued writes with one fsync, and expires leases.

use std::sync::Arc;
use std::time::Duration;

use dujiang_types::Revision;
use redb::Database;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until};
use tracing::{error, warn};

use super::leases::Leases;
use super::session::{self, Session};
use super::shared::Shared;
use super::tables::RedbResult;
use crate::{Error, LeaseId, Result, Txn, TxnOutcome};

/// Queue capacity and batch size, so a queued write waits for at most two commits.
pub(super) const COMMANDS_MAX: usize = 64;

/// A request to the embedded store's writer, such as a transaction or a lease grant, with the channel on which the
/// writer answers.
#[derive(Debug)]
pub(super) enum Command {
    Transact(Txn, oneshot::Sender<Result<TxnOutcome>>),
    Grant {
        ttl_seconds: u32,
        response: oneshot::Sender<Result<LeaseId>>,
    },
    KeepAlive(LeaseId, oneshot::Sender<Result<()>>),
    Revoke(LeaseId, oneshot::Sender<Result<()>>),
    Compact(Revision, oneshot::Sender<Result<()>>),
}

/// The answer to a write request, with the channel to its caller. It is sent only after the batch of writes is
/// committed to disk.
enum Reply {
    Transact(oneshot::Sender<Result<TxnOutcome>>, Result<TxnOutcome>),
    Grant(oneshot::Sender<Result<LeaseId>>, LeaseId),
    Done(oneshot::Sender<Result<()>>, Result<()>),
}

impl Reply {
    fn send(self) {
        // The caller may be gone; the write is committed regardless.
        match self {
            Self::Transact(response, outcome) => drop(response.send(outcome)),
            Self::Grant(response, lease) => drop(response.send(Ok(lease))),
            Self::Done(response, outcome) => drop(response.send(outcome)),
        }
    }
}

/// What one commit of a batch of writes has done: the new revision, the answers to send, and the leases that were
/// granted or ended.
#[derive(Default)]
struct Commit {
    revision: Revision,
    replies: Vec<Reply>,
    granted: Vec<(LeaseId, u32)>,
    ended: Vec<LeaseId>,
}

pub(super) struct Writer {
    pub(super) shared: Arc<Shared>,
    pub(super) commands: mpsc::Receiver<Command>,
    pub(super) revision: watch::Sender<Revision>,
    pub(super) leases: Leases,
}

impl Writer {
    /// Runs until the store is dropped or a write fails. After a failure, only reopening the file shows what
    /// reached the disk.
    pub(super) async fn run(mut self) {
        while let Some(commands) = self.next_commands().await {
            let due = self.leases.due(Instant::now());
            if !due.is_empty() {
                warn!(leases = due.len(), "leases have expired");
            }
            if due.is_empty() && commands.is_empty() {
                continue;
            }

            let shared = Arc::clone(&self.shared);
            let applied =
                tokio::task::spawn_blocking(move || apply(&shared.database, &due, commands)).await;
            match applied {
                Ok(Ok(applied)) => self.publish(applied),
                Ok(Err(error)) => return self.fail(Error::unavailable("write its file", error)),
                Err(panic) => return self.fail(Error::unavailable("write its file", panic)),
            }
        }
    }

    /// Waits for commands or for the next lease expiry, and returns the commands that need a commit. Returns `None`
    /// once the store was dropped.
    async fn next_commands(&mut self) -> Option<Vec<Command>> {
        let mut waiting = Vec::new();
        if let Some(deadline) = self.leases.next_deadline() {
            tokio::select! {
                command = self.commands.recv() => self.admit(command?, &mut waiting),
                () = sleep_until(deadline) => {}
            }
        } else {
            let command = self.commands.recv().await?;
            self.admit(command, &mut waiting);
        }

        for _ in 1..COMMANDS_MAX {
            let Ok(command) = self.commands.try_recv() else {
                break;
            };
            self.admit(command, &mut waiting);
        }

        Some(waiting)
    }

    /// Answers a lease's keep-alive at once, because it needs no disk write, and adds any other command to `waiting`
    /// for the next commit.
    fn admit(&mut self, command: Command, waiting: &mut Vec<Command>) {
        if let Command::KeepAlive(lease, response) = command {
            let alive = self.leases.keep_alive(lease, Instant::now());
            Reply::Done(
                response,
                if alive {
                    Ok(())
                } else {
                    Err(Error::LeaseNotFound(lease))
                },
            )
            .send();
        } else {
            waiting.push(command);
        }
    }

    /// Publishes a commit to watchers and readers before responding to its writers.
    fn publish(&mut self, applied: Commit) {
        let now = Instant::now();
        for (lease, ttl_seconds) in applied.granted {
            self.leases
                .insert(lease, Duration::from_secs(ttl_seconds.into()), now);
        }

        for lease in applied.ended {
            self.leases.remove(lease);
        }

        self.revision.send_if_modified(|revision| {
            let newer = *revision < applied.revision;
            *revision = applied.revision;
            newer
        });
        applied.replies.into_iter().for_each(Reply::send);
    }

    fn fail(self, error: Error) {
        error!(
            error = &error as &dyn std::error::Error,
            "cannot write the store's file; restart the server"
        );
        self.shared.fail(error);
    }
}

fn apply(database: &Database, due: &[LeaseId], commands: Vec<Command>) -> RedbResult<Commit> {
    let transaction = session::begin(database)?;
    let mut session = Session::open(&transaction)?;
    let mut applied = Commit::default();
    for &lease in due {
        session.end_lease(lease)?;
        applied.ended.push(lease);
    }

    for command in commands {
        execute(&mut session, command, &mut applied)?;
    }

    let (revision, dirty) = session.close()?;
    applied.revision = revision;
    if dirty {
        transaction.commit()?;
    } else {
        transaction.abort()?;
    }

    Ok(applied)
}

fn execute(session: &mut Session<'_>, command: Command, applied: &mut Commit) -> RedbResult<()> {
    let reply = match command {
        Command::Transact(txn, response) => Reply::Transact(response, session.transact(&txn)?),
        Command::Grant {
            ttl_seconds,
            response,
        } => {
            let lease = session.grant(ttl_seconds)?;
            applied.granted.push((lease, ttl_seconds));
            Reply::Grant(response, lease)
        }
        Command::Revoke(lease, response) => {
            let existed = session.end_lease(lease)?;
            applied.ended.push(lease);
            Reply::Done(
                response,
                if existed {
                    Ok(())
                } else {
                    Err(Error::LeaseNotFound(lease))
                },
            )
        }
        Command::Compact(revision, response) => Reply::Done(response, session.compact(revision)?),
        Command::KeepAlive(..) => unreachable!("handled in admit"),
    };

    applied.replies.push(reply);
    Ok(())
}
