//! Reconciles a primary that was promoted without proof, and then admits the application.

use std::time::Duration;

use dujiang_database::reconciliation::{Peer, Purpose, Reconciliation, ReconciliationReport};
use dujiang_types::hooks::HooksSpec;
use dujiang_types::ids::multirange;
use dujiang_types::scope::name_of;
use dujiang_types::{Epoch, SlotRange};
use serde::Deserialize;
use tokio::time::timeout;

use super::ReplicaReconciler;
use super::sessions::TIMEOUT;
use crate::admission::unproven_promotion::PENDING;
use crate::error::PostgresError;
use crate::logical::LogicalReplication;
use crate::rows::UnixMicros;
use crate::sql::{Session, literal};

/// How long the reconciliation after a promotion without proof waits for another unit's running transactions to end,
/// before it reads that unit's data.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(60);

/// SQL that takes the advisory lock of a promotion's reconciliation. The lock keeps a slow attempt from changing a
/// database that a later attempt has already opened to the application.
const LOCK: &str = "SELECT pg_advisory_lock(1684826985, 113)";
const FORCE_COMMIT_RECORD: &str = "SELECT pg_logical_emit_message(true, 'dujiang.barrier', '')";

impl ReplicaReconciler<'_> {
    /// After a promotion that may have lost commits, makes this primary agree with the application's other serving
    /// databases, `peers`, and then lets the application log in. `slots` are the primary's own slots. Returns `None` if
    /// no promotion awaits a reconciliation, or if the application no longer has reconciliation hooks, in which case it
    /// is admitted at once.
    ///
    /// # Errors
    /// If a peer is unreachable or still accepts messages of the lost history, or a hook fails. The application stays
    /// out then.
    pub async fn reconcile_promotion(
        self,
        operation: &str,
        slots: Vec<SlotRange>,
        peers: Vec<Peer>,
        hooks: &HooksSpec,
    ) -> Result<Option<ReconciliationReport>, PostgresError> {
        #[derive(Deserialize)]
        struct Pending {
            epoch: Epoch,
            complete_until: UnixMicros,
        }

        let own = self.replica.maintenance_session().await?;
        own.rows("wait for an earlier attempt", LOCK).await?;
        let pending = own.rows("read the pending promotions", PENDING).await?;
        let Some(Pending {
            epoch,
            complete_until,
        }) = pending.first()?
        else {
            return Ok(None);
        };

        let reconciliation = Reconciliation {
            copy: String::new(),
            // One operation can outlast another promotion, which the hook must not take for a repetition.
            operation: format!("{operation}-{epoch}"),
            to: complete_until.0,
            slots,
            purpose: Purpose::Promotion,
            peers,
        };

        let mut report = None;
        if hooks.reconcile.is_some() {
            let run = self.apply_live_facts(&own, epoch, &reconciliation, hooks);
            let result = timeout(TIMEOUT, Box::pin(run)).await;
            report = Some(result.map_err(|_| PostgresError::Timeout("reconcile the promotion"))??);
        }

        let admit = format!(
            "UPDATE dujiang.promotions SET is_pending = false WHERE epoch <= {epoch}; {}",
            self.replica.login_sql()
        );
        let session = self.replica.new_session().await?;
        session
            .commit_replicated("admit the application", &admit)
            .await?;
        Ok(report)
    }

    async fn apply_live_facts(
        self,
        own: &Session,
        epoch: Epoch,
        reconciliation: &Reconciliation,
        hooks: &HooksSpec,
    ) -> Result<ReconciliationReport, PostgresError> {
        let reconciler = self.reconciler(own, reconciliation, hooks);
        reconciler.begin().await?;

        for peer in &reconciliation.peers {
            let session = LogicalReplication::new(self.replica)
                .connect_publisher(&peer.publisher)
                .await?;
            self.check_peer(peer, &session, epoch).await?;
            session
                .rows_within(
                    BARRIER_TIMEOUT,
                    "wait for another unit's transactions",
                    include_str!("barrier.sql"),
                )
                .await?;
            // A failover of the peer must undo neither its fence nor the facts.
            session
                .commit_replicated("replicate another unit's commits", FORCE_COMMIT_RECORD)
                .await?;

            reconciler.load(peer, session.client()).await?;
            // A split may have taken facts elsewhere.
            self.check_peer(peer, &session, epoch).await?;
        }

        reconciler.apply().await
    }

    /// Fails unless a peer serves its expected slots, and refuses this unit's messages from before `epoch`.
    async fn check_peer(
        self,
        peer: &Peer,
        session: &Session,
        epoch: Epoch,
    ) -> Result<(), PostgresError> {
        let is_ready = format!(
            "SELECT FROM dujiang.slots WHERE admitted = {}::int4multirange AND (sender_epochs ->> {})::bigint >= {epoch}",
            literal(&multirange(&peer.slots)),
            literal(self.replica.settings.unit.as_str())
        );
        if session
            .exists("read another unit's fence", &is_ready)
            .await?
        {
            return Ok(());
        }

        Err(PostgresError::State(format!(
            "the fence of {} has other slots than expected, or still accepts messages from before epoch {epoch}",
            name_of(peer.publisher.unit.as_str())
        )))
    }
}
