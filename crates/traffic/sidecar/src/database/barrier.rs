//! The barrier: proves, from a session of its own, that every commit visible on a primary has reached the sync set.
//!
//! Most responses are proven by a check in the client's own session (see the `proof` module). The barrier serves the
//! remaining responses, for example an error inside an open transaction, or a read on the primary's host.
//!
//! One proof covers all transactions that ended before the proof began, so concurrent callers share proofs:
//!
//! 1. Proofs are numbered, and run one at a time.
//! 2. A caller needs the first proof that begins after its call. A proof that is already running may have taken its
//!    snapshot too early.
//! 3. If another caller has completed that proof in the meantime, the caller returns at once. Otherwise the caller runs
//!    the proof.
//!
//! The barrier's session also renews the [read lease](dujiang_types::read_lease), while clients send requests.
//!
//! For example, proof 7 on unit-1 begins at 10:00:00.000 and takes 2 ms. Three reads end at 10:00:00.001, and all need
//! proof 8. The first read runs proof 8 when proof 7 has ended, and the other two return without a query.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dujiang_api::bindings::SIDECAR_SESSION_NAME;
use dujiang_service::clock::boottime_ms;
use dujiang_types::read_lease::{DURATION_MS, renewal_sql};
use tokio::sync::Mutex;

use super::protocol::sqlstate;
use super::server::{Primary, ServerSession};
use super::snapshot::ProvenSnapshot;
use super::wire::{Fatal, invalid};
use crate::context::Context;

/// How long the sidecar waits for the proof that a primary's commits are replicated, before it reports an unknown
/// outcome. It is longer than the reconfiguration of the sync set after the loss of a standby.
const PROOF_TIMEOUT: Duration = Duration::from_secs(10);
/// The settings of the sidecar's own sessions. They override any defaults that the application has set for its role.
const SETTINGS: [[&str; 2]; 9] = [
    ["application_name", SIDECAR_SESSION_NAME],
    ["client_encoding", "UTF8"],
    ["default_transaction_isolation", "read committed"],
    ["default_transaction_read_only", "off"],
    ["idle_session_timeout", "0"],
    ["role", "none"],
    ["search_path", "pg_catalog"],
    ["statement_timeout", "0"],
    ["synchronous_commit", "on"],
];

/// Opens a fenced session on a unit's primary for the sidecar's own statements, such as replication checks and the
/// outbox relay. Its settings override any defaults of the application's role.
pub(super) async fn open_own_session(
    context: &Context,
    primary: &Primary,
) -> Result<ServerSession, Fatal> {
    let options = SETTINGS.as_flattened().join("\0") + "\0";
    Box::pin(ServerSession::open(context, primary, options.as_bytes())).await
}

pub(super) struct Barrier {
    pub(super) context: Arc<Context>,
    pub(super) primary: Primary,
    pub(super) snapshot: ProvenSnapshot,
    /// The number of replication proofs that have begun on this barrier. A caller needs the proof with the next number,
    /// because a running proof may have started too early for it.
    begun: AtomicU64,
    /// The number of renewals of the read lease that wait for the session, or for the sync set.
    renewals: AtomicU64,
    state: Mutex<ProofState>,
}

#[derive(Default)]
struct ProofState {
    session: Option<Box<ServerSession>>,
    /// The sequence number of the last replication proof that succeeded. A caller that needs this proof or an earlier
    /// one returns without a query.
    proven: u64,
}

impl Barrier {
    pub(super) fn new(context: Arc<Context>, primary: Primary, snapshot: ProvenSnapshot) -> Self {
        Self {
            context,
            primary,
            snapshot,
            begun: AtomicU64::new(0),
            renewals: AtomicU64::new(0),
            state: Mutex::default(),
        }
    }

    /// Opens the barrier's session if it is not open yet. Cancel-safe.
    ///
    /// The session is opened before the client's first commit. Later, the connection limit might be reached or the
    /// fence closed, and the outcome of that commit would be unknown.
    pub(super) async fn connect(&self) -> Result<(), Fatal> {
        let mut state = self.state.lock().await;
        if state.session.is_none() {
            state.session = Some(Box::new(
                open_own_session(&self.context, &self.primary).await?,
            ));
        }
        Ok(())
    }

    /// Begins a renewal of the read lease if one is due, so that the renewal runs beside a client's request.
    pub(super) fn keep_lease(self: &Arc<Self>) {
        let now_ms = boottime_ms();
        if self.is_renewing() || !self.snapshot.lease().claim_renewal(now_ms) {
            return;
        }

        self.renewals.fetch_add(1, Ordering::SeqCst);
        let barrier = Arc::clone(self);
        tokio::spawn(async move {
            // A response that needs the lease tries again, and reports the failure.
            let _ = barrier.prove(now_ms + DURATION_MS / 2).await;
            barrier.renewals.fetch_sub(1, Ordering::SeqCst);
        });
    }

    /// Whether a proof would first have to wait for a renewal's round trip to a standby.
    pub(super) fn is_renewing(&self) -> bool {
        self.renewals.load(Ordering::SeqCst) > 0
    }

    /// Returns once every commit that was visible before this call is replicated, and no other primary is known to have
    /// existed at the time of this call. Cancel-safe.
    pub(super) async fn wait(&self) -> Result<(), Fatal> {
        self.prove(boottime_ms()).await
    }

    /// Proves the visible commits, after a renewal of the read lease unless the lease covers `lease_ms`.
    async fn prove(&self, lease_ms: u64) -> Result<(), Fatal> {
        let needed = self.begun.load(Ordering::SeqCst) + 1;
        let prove = async {
            let mut state = self.state.lock().await;
            if state.proven >= needed && self.snapshot.lease().covers(lease_ms) {
                return Ok(());
            }

            // Yielding lets other sessions whose responses have already arrived share this proof.
            tokio::task::yield_now().await;
            let number = self.begun.fetch_add(1, Ordering::SeqCst) + 1;
            // A session is kept only after a success, because it is otherwise in an unknown state.
            let mut kept = state.session.take();
            if let Some(session) = &mut kept
                && self.check(session, lease_ms).await.is_err()
            {
                // The application can terminate any session of its role.
                kept = None;
            }
            if kept.is_none() {
                let session = Box::new(open_own_session(&self.context, &self.primary).await?);
                self.check(kept.insert(session), lease_ms).await?;
            }

            *state = ProofState {
                session: kept,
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

    async fn check(&self, session: &mut ServerSession, lease_ms: u64) -> Result<(), Fatal> {
        if !self.snapshot.lease().covers(lease_ms) {
            let sent_ms = boottime_ms();
            session.commit(&renewal_sql()).await?;
            self.snapshot.lease().renew(sent_ms);
        }

        let call = self.snapshot.check(session.checks.function);
        let rows = session.exchange(&call).await?;
        let result = rows.first().and_then(|row| row.first());
        let result = result.ok_or_else(|| invalid("the check returned no snapshot"))?;

        if self.snapshot.advance(result) {
            self.context.commits.notify_one();
        }
        Ok(())
    }
}
