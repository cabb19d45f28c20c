//! The crate's error type.

use std::io;

use tokio::time::error::Elapsed;

/// Why a connection to a server or from a client cannot continue.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Connecting to, reading from or writing to a cache server or a client has failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The cache server did not accept a connection or a command, or did not reply, in time. It is hung or unreachable.
    #[error("the server does not respond")]
    Timeout(#[from] Elapsed),
    /// The server has replied with an error.
    #[error("the server replied {0}")]
    Reply(String),
    /// A message is not valid RESP, or is unexpected.
    #[error("a message violates the protocol")]
    Protocol,
    /// A command, a reply, or the transaction or subscriptions that the relay remembers for one connection, exceed 64
    /// MiB.
    #[error("a command, a reply, a transaction or the subscriptions exceed 64 MiB")]
    TooLarge,
    /// A command exceeds the limits of a client that has not authenticated, or has too many arguments.
    #[error("a command has over a million arguments, or exceeds 16 KiB before authentication")]
    CommandTooLarge,
    /// The commands and replies that all connections of the relay buffer together would exceed 128 MiB.
    #[error(
        "the commands and replies of all connections exceed 128 MiB; send fewer large values at once"
    )]
    BudgetExceeded,
    /// The cache's primary was lost before it replied to a command, so the command may or may not have been executed.
    #[error("the primary was lost during a command, which may have been executed")]
    OutcomeUnknown,
    /// The replicas did not confirm a write in time, so the write may or may not survive.
    #[error("the replicas of the cache have not confirmed a write; see `dujiang get caches`")]
    NotReplicated,
    /// The connection has state that the relay cannot track, or cannot recreate on another server.
    #[error("the connection's state cannot be restored on another server")]
    StateLost,
    /// The agent's directive contains no version of the application's key.
    #[error("the host has no trusted version of the application's key")]
    NoKey,
    /// A restore has found that the server is not the primary, or that clients can log in.
    #[error("the cache's primary has changed during the restore; run the restore again")]
    NotLocked,
    /// A scratch server has exited instead of loading a backup.
    #[error(
        "the server cannot load the backup, which is damaged or from a newer engine; use another backup"
    )]
    UnreadableBackup,
    /// No primary became reachable while the relay held the client's commands.
    #[error("the cache has no reachable primary; see `dujiang get caches`")]
    NoPrimary,
}
