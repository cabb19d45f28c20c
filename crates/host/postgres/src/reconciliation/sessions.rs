//! Opens the sessions of a reconciliation, and polls what it has left unresolved.

use std::time::Duration;

use dujiang_database::reconciliation::{Precheck, Reconciliation, ReconciliationReport};
use dujiang_types::hooks::{HooksSpec, ReconcileHooks};
use tokio::time::timeout;

use super::ReplicaReconciler;
use super::reconciler::{Reconciler, precheck};
use crate::error::PostgresError;
use crate::logical::LogicalReplication;
use crate::sql::{STATEMENT_TIMEOUT, Session};

/// The time limit of a whole reconciliation or check. The agent enforces the limit itself, because a hook could lift a
/// timeout on the server.
pub(super) const TIMEOUT: Duration = Duration::from_secs(6 * 3600);

impl<'a> ReplicaReconciler<'a> {
    /// Asks the application's `precheck` hook on this serving database about a restore. Returns the reason for a refusal.
    pub async fn precheck(
        self,
        request: &Precheck,
        hooks: &HooksSpec,
    ) -> Result<Option<String>, PostgresError> {
        let Some(hook) = hooks
            .reconcile
            .as_ref()
            .and_then(|hooks| hooks.precheck.as_ref())
        else {
            return Ok(None);
        };

        let session = self.replica.maintenance_session().await?;
        let role = self.replica.settings.application.as_str();
        timeout(
            STATEMENT_TIMEOUT,
            precheck(session.client(), role, hook, request),
        )
        .await
        .map_err(|_| PostgresError::Timeout("run the application's precheck hook"))?
    }

    /// Makes this restored, writable copy agree with what the application's other databases have recorded since the
    /// restored time, and returns a report. A repeated call applies no fact twice.
    ///
    /// # Errors
    /// If a peer is unreachable or a hook fails. Only sequences have changed then.
    pub async fn reconcile_copy(
        self,
        reconciliation: &Reconciliation,
        hooks: &HooksSpec,
    ) -> Result<ReconciliationReport, PostgresError> {
        let copy = self.replica.maintenance_session().await?;
        let reconciler = self.reconciler(&copy, reconciliation, hooks);
        let run = async {
            reconciler.begin().await?;
            for peer in &reconciliation.peers {
                let session = LogicalReplication::new(self.replica)
                    .connect_publisher(&peer.publisher)
                    .await?;
                reconciler.load(peer, session.client()).await?;
            }

            reconciler.apply().await
        };

        timeout(TIMEOUT, Box::pin(run))
            .await
            .map_err(|_| PostgresError::Timeout("reconcile the copy"))?
    }

    /// Runs the application's checks on this writable copy, once all copies are reconciled. Returns the number of unresolved discrepancies.
    ///
    /// # Errors
    /// If `restore_check` or the `check` hook returns a row.
    pub async fn check_copy(
        self,
        reconciliation: &Reconciliation,
        hooks: &HooksSpec,
    ) -> Result<u64, PostgresError> {
        if let Some(query) = &hooks.restore_check {
            self.replica.run_check(query).await?;
        }

        if hooks.reconcile.is_none() {
            return Ok(0);
        }

        let copy = self.replica.maintenance_session().await?;
        let reconciler = self.reconciler(&copy, reconciliation, hooks);
        let run = async {
            reconciler.begin().await?;
            for peer in &reconciliation.peers {
                if peer.role.is_kept() {
                    let session = LogicalReplication::new(self.replica)
                        .connect_publisher(&peer.publisher)
                        .await?;
                    reconciler.load_for_check(peer, session.client()).await?;
                }
            }

            reconciler.check().await
        };

        timeout(TIMEOUT, Box::pin(run))
            .await
            .map_err(|_| PostgresError::Timeout("check the copy"))?
    }

    /// The number of discrepancies that await a correction in the application; `None` if its hook fails.
    pub async fn unresolved(self, hooks: &ReconcileHooks) -> Option<u64> {
        let session = self.replica.maintenance_session().await.ok()?;
        let sql = format!(
            "BEGIN READ ONLY; {}; SELECT {}()::bigint LIMIT 1; ROLLBACK",
            self.replica.as_application_sql(),
            hooks.unresolved
        );
        let rows = session
            .rows_within(STATEMENT_TIMEOUT, "count the discrepancies", &sql)
            .await
            .ok()?;

        rows.one().ok()
    }

    pub(super) fn reconciler(
        self,
        copy: &'a Session,
        reconciliation: &'a Reconciliation,
        hooks: &'a HooksSpec,
    ) -> Reconciler<'a> {
        Reconciler {
            copy: copy.client(),
            role: self.replica.settings.application.as_str(),
            reconciliation,
            hooks: hooks.reconcile.as_ref(),
        }
    }
}
