//! Proves that everything committed so far on a primary is on its sync set.
//!
//! The proof uses a session of its own, so nothing that an application sets in its sessions can weaken it. One proof
//! serves all transactions that ended before it began.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Mutex;

use super::protocol::sqlstate;
use super::server::{Primary, ServerSession};
use super::wire::Fatal;
use crate::context::Context;

/// Longest wait for the sync set; longer than its reconfiguration after the loss of a standby.
const PROOF_TIMEOUT: Duration = Duration::from_secs(10);
/// Overrides the defaults that the application can set for its role.
pub(super) const OPTIONS: &[u8] =
    b"application_name\0dujiang-barrier\0synchronous_commit\0on\0search_path\0pg_catalog\0client_encoding\0UTF8\0\
    default_transaction_read_only\0off\0statement_timeout\x000\0idle_session_timeout\x000\0";
const IS_REPLICATED: &str = "SELECT dujiang.is_replicated()";
/// WAL is replicated in order, so a replicated commit proves all earlier ones.
const REPLICATED_COMMIT: &str = "BEGIN; SELECT pg_logical_emit_message(true, 'dujiang', ''); SELECT dujiang.before_commit(); \
    COMMIT; SELECT dujiang.after_commit()";

pub(super) struct Barrier {
    context: Arc<Context>,
    pub(super) primary: Primary,
    /// The number of proofs that have begun.
    begun: AtomicU64,
    state: Mutex<ProofState>,
}

#[derive(Default)]
struct ProofState {
    session: Option<ServerSession>,
    /// The number of the last proof that succeeded.
    proven: u64,
}

impl Barrier {
    pub(super) fn new(context: Arc<Context>, primary: Primary) -> Self {
        Self {
            context,
            primary,
            begun: AtomicU64::new(0),
            state: Mutex::default(),
        }
    }

    /// Returns once every commit that precedes this call is replicated. Cancel-safe.
    pub(super) async fn wait(&self) -> Result<(), Fatal> {
        let needed = self.begun.load(Ordering::SeqCst) + 1;
        let prove = async {
            let mut state = self.state.lock().await;
            if state.proven >= needed {
                return Ok(());
            }

            let number = self.begun.fetch_add(1, Ordering::SeqCst) + 1;
            // A session is kept only after a success, because it is otherwise in an unknown state.
            let mut session = match state.session.take() {
                Some(session) => session,
                None => ServerSession::open(&self.context, &self.primary, OPTIONS).await?,
            };
            if session.query(IS_REPLICATED).await? != [["t"]] {
                session.query(REPLICATED_COMMIT).await?;
            }

            *state = ProofState {
                session: Some(session),
                proven: number,
            };
            Ok(())
        };

        let timed_out = |_| {
            Fatal::new(
                sqlstate::QUERY_CANCELED,
                "the standbys did not confirm it in time",
            )
        };
        tokio::time::timeout(PROOF_TIMEOUT, prove)
            .await
            .map_err(timed_out)?
    }
}
