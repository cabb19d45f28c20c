//! Errors of replica operations.

use std::io;
use std::path::PathBuf;

use dujiang_api::postgres::health::RepairStep;
use tokio_postgres::error::SqlState;

/// Why a replica operation failed.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the fields")]
pub enum PostgresError {
    /// Something that the operation needs is missing or unusable, such as a PostgreSQL version, its Unix user,
    /// pgBackRest or a backup repository. The text says what.
    #[error("{0}")]
    Missing(String),
    /// A file operation failed.
    #[error("cannot {operation} {}", path.display())]
    File {
        /// What was being done to the file, such as `read`. The text follows "cannot" in the error message.
        operation: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// A program that the agent ran, such as `pg_basebackup` or pgBackRest, failed or timed out.
    #[error("{program} failed: {excerpt}")]
    Tool {
        /// The name or path of the program that failed, such as `initdb`.
        program: String,
        /// The exit status and the end of the program's standard error.
        excerpt: String,
    },
    /// A PostgreSQL program could not be spawned.
    #[error("cannot run {program}")]
    Run {
        /// The name or path of the program that could not be run.
        program: String,
        #[source]
        source: io::Error,
    },
    /// The agent's or the database's certificate is unusable.
    #[error("cannot load the certificate")]
    Identity(#[source] dujiang_pki::Error),
    /// The guard, PostgreSQL's parent process that enforces the lease, cannot be started, found or stopped.
    #[error(transparent)]
    Guard(#[from] dujiang_service::process::ProcessError),
    /// The guard, PostgreSQL's parent process that enforces the lease, could not be reached or did not answer a command
    /// in time.
    #[error("the guard did not respond")]
    GuardUnreachable(#[source] io::Error),
    /// The guard, PostgreSQL's parent process, refused a command, such as the renewal of an expired lease. The text
    /// gives the reason.
    #[error("the guard rejected the command: {0}")]
    GuardRejected(String),
    /// PostgreSQL exited during startup.
    #[error("PostgreSQL failed to start: {0}")]
    NotStarted(String),
    /// A connection to PostgreSQL or an SQL statement failed.
    #[error("cannot {operation}")]
    Sql {
        /// What the failed connection or statement was meant to do, such as `list the sessions`. The text follows
        /// "cannot" in the error message.
        operation: &'static str,
        #[source]
        source: tokio_postgres::Error,
    },
    /// A query has succeeded, but its result is not what the agent expects.
    #[error("cannot {operation}")]
    Row {
        /// What the query was meant to do. The text follows "cannot" in the error message.
        operation: &'static str,
        #[source]
        source: RowError,
    },
    /// The named operation timed out.
    #[error("timed out trying to {0}")]
    Timeout(&'static str),
    /// A step of a repair has stopped making progress.
    #[error("the step {step} made no progress for {seconds} s")]
    Stalled { step: RepairStep, seconds: u32 },
    /// The named WAL segment, which a rewind needs, exists nowhere.
    #[error("the WAL segment {0} is neither on the primary nor in the archive")]
    WalRemoved(String),
    /// An operation on the replica, such as a test promotion, was cancelled before it finished. The text gives the
    /// reason.
    #[error("cancelled: {0}")]
    Cancelled(String),
    /// The two ends of a logical replication may have different data, and waiting does not help.
    #[error("{0}")]
    Diverged(String),
    /// The replica is not in the state the action needs.
    #[error("{0}")]
    State(String),
}

/// How the result of a query differs from the type that reads it. No variant holds a value, which can be customer data.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum RowError {
    #[error("the query returned no row")]
    NoRow,
    #[error("the query returned {0} columns instead of one")]
    NotSingle(usize),
    #[error("the query returned no column {0}")]
    Missing(String),
    #[error("the query returned NULL in the column {0}")]
    Null(String),
    #[error("the query returned an unexpected value in the column {0}")]
    Invalid(String),
}

impl PostgresError {
    /// True if a prompt retry may succeed, for example once the upstream is ready.
    pub fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::Sql { .. }
                | Self::Row { .. }
                | Self::Timeout(_)
                | Self::State(_)
                | Self::Identity(_)
        )
    }

    /// The SQLSTATE, if the error came from the server.
    pub(crate) fn sqlstate(&self) -> Option<&SqlState> {
        if let Self::Sql { source, .. } = self {
            source.code()
        } else {
            None
        }
    }

    /// Whether a statement has given up waiting for a lock.
    pub(crate) fn is_lock_timeout(&self) -> bool {
        self.sqlstate() == Some(&SqlState::LOCK_NOT_AVAILABLE)
    }

    /// The error with its causes, in one line.
    pub fn chain(&self) -> String {
        dujiang_types::error::chain(self)
    }
}

/// Returns a function for `map_err` that turns an I/O error into a [`PostgresError::File`] with this operation and
/// path.
pub(crate) fn file_error<'a>(
    operation: &'static str,
    path: &'a std::path::Path,
) -> impl FnOnce(io::Error) -> PostgresError + 'a {
    move |source| PostgresError::File {
        operation,
        path: path.to_owned(),
        source,
    }
}
