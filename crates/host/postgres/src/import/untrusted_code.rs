//! Keeps the owner of a source's tables from becoming a superuser of the source server.
//!
//! An import reads and writes the tables as a superuser, and PostgreSQL runs the functions of an index or a constraint
//! with the privileges of the session. The import therefore refuses a source that has such code from an ordinary role.
//! The owner could add code after the preflight check, so the copy takes these steps before it reads any table:
//!
//! 1. Event triggers forbid schema changes.
//! 2. The copy waits for the older transactions, which may not see those event triggers.
//! 3. The copy checks the source again.

use std::time::Duration;

use dujiang_service::retry::Retry;

use crate::error::PostgresError;
use crate::logical::stream::SETUP_TIMEOUT;
use crate::sql::{Session, literal};

const POLL: Duration = Duration::from_millis(50);
/// The SQL clause that selects the open transactions of ordinary roles in the current database.
const TRANSACTIONS: &str = "FROM pg_locks JOIN pg_stat_activity USING (pid)
    WHERE virtualxid = virtualtransaction AND datname = current_database() AND usesysid NOT IN (SELECT oid FROM pg_roles WHERE rolsuper)";

/// Fails if reading or writing the source's tables would run code that an ordinary role has chosen.
pub(super) async fn check_code(remote: &Session) -> Result<(), PostgresError> {
    let obstacles: Vec<String> = remote
        .column("examine the source", include_str!("untrusted_code.sql"))
        .await?;
    if obstacles.is_empty() {
        return Ok(());
    }

    Err(PostgresError::State(format!(
        "the source cannot be imported online: {}",
        obstacles.join("; ")
    )))
}

/// Waits for the transactions that ordinary roles have open in the source's database. After a timeout, the error names
/// the process of one transaction.
pub(super) async fn wait_for_open_transactions(remote: &Session) -> Result<(), PostgresError> {
    let operation = "list the source's transactions";
    let list = format!("SELECT ARRAY(SELECT virtualxid {TRANSACTIONS})");
    let open: Vec<String> = remote.column(operation, &list).await?;
    let remaining = format!(
        "SELECT pid {TRANSACTIONS} AND virtualxid = ANY ({})",
        literal(&open.concat())
    );

    let mut poll = Retry::every(POLL).within(SETUP_TIMEOUT);
    loop {
        let pids: Vec<i32> = remote.column(operation, &remaining).await?;
        let Some(pid) = pids.first() else {
            return Ok(());
        };
        if !poll.pause().await {
            return Err(PostgresError::State(format!(
                "process {pid} on the source has a transaction that is older than the import; end the transaction, and run the import again"
            )));
        }
    }
}
