//! Errors that prevent the agent from starting.

use std::io;
use std::path::PathBuf;

/// A fatal startup error.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    /// A directory cannot be created.
    #[error("cannot create {}", .0.display())]
    Dir(PathBuf, #[source] io::Error),
    /// The record of the etcd member is damaged.
    #[error(
        "cannot read member.json; if the other members have a quorum, delete it to join them again"
    )]
    Member(#[source] io::Error),
    /// PostgreSQL is not installed correctly.
    #[error(transparent)]
    Postgres(#[from] dujiang_postgres::PostgresError),
    /// The agent's certificate is unusable.
    #[error("cannot load the certificate")]
    Identity(#[from] dujiang_pki::Error),
    /// An HTTP client cannot be created.
    #[error("cannot create an HTTP client")]
    Client(#[from] reqwest::Error),
}
