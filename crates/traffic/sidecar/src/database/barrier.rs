//! The barrier: the sidecar's own session on a primary, for which the end of a client's transaction may have to wait.
//!
//! The barrier renews the [read lease](dujiang_types::read_lease) while clients send requests, so normally nobody waits.
//!
//! A primary can lack the commit module, for example during an upgrade from version 0.2. It may then show a commit that
//! no standby has, so the end of every transaction waits until the barrier has proven that all visible commits are
//! replicated. Concurrent callers share proofs:
//!
//! 1. Proofs are numbered, and run one at a time.
//! 2. A caller needs the first proof that begins after its call. A proof that is already running may have taken its
//!    snapshot too early.
//! 3. If another caller has completed that proof in the meantime, the caller returns at once. Otherwise the caller runs
//!    the proof.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use dujiang_api::bindings::SIDECAR_SESSION_NAME;
use dujiang_service::clock::boottime_ms;
use dujiang_types::read_lease::{DURATION_MS, renewal_sql};
use tokio::sync::Mutex;

use super::protocol::sqlstate;
use super::server::{Primary, ServerSession};
use super::snapshot::ProvenSnapshot;
use super::wire::Fatal;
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
    /// Whether a renewal of the read lease waits for the session, or for the sync set.
    is_renewing: AtomicBool,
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
            is_renewing: AtomicBool::new(false),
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
        if self.is_renewing.load(Ordering::SeqCst) || !self.snapshot.lease().claim_renewal(now_ms) {
            return;
        }

        self.is_renewing.store(true, Ordering::SeqCst);
        let barrier = Arc::clone(self);
        tokio::spawn(async move {
            // A response that needs the lease tries again, and reports the failure.
            let _ = barrier.prove(now_ms + DURATION_MS / 2).await;
            barrier.is_renewing.store(false, Ordering::SeqCst);
        });
    }

    pub(super) fn has_lease(&self) -> bool {
        self.snapshot.lease().covers(boottime_ms())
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
            let is_proven = state.proven >= needed
                || state
                    .session
                    .as_ref()
                    .is_some_and(|session| session.hides_commits);
            if is_proven && self.snapshot.lease().covers(lease_ms) {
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

        if !session.hides_commits {
            self.snapshot.advance(session).await?;
        }
        Ok(())
    }
}
