//! Applies the unit's slots, link and passwords to its primary, and runs the steps of slot transfers.

use std::sync::Arc;
use std::time::Duration;

use dujiang_api::unit::{Phase, Unit};
use dujiang_database::command::TransferCommand;
use dujiang_database::reconciliation::Peer;
use dujiang_postgres::reconciliation::ReplicaReconciler;
use dujiang_postgres::{LogicalReplication, PostgresError};
use dujiang_service::lock;
use dujiang_types::hooks::SplitHooks;
use dujiang_types::{Epoch, Revision};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::state::Maintenance;
use crate::assignment::ResourceCache;

/// How often a primary applies its unit's record again and reads back the database's fence, while the record does not
/// change.
const ENFORCE_INTERVAL: Duration = Duration::from_secs(10);
/// The delay before applying the unit's record to the primary is retried. The delay is short, because requests may be
/// waiting for the fence to open.
const ENFORCE_RETRY: Duration = Duration::from_millis(50);
/// How often a primary checks whether the keyring has a new active version of the platform secret, which requires new
/// database passwords.
const KEYRING_POLL: Duration = Duration::from_millis(500);
/// How often a primary checks whether a split still needs its cleanup. Each primary begins the cleanup by itself, so
/// that both units clean up at the same time.
const CLEANUP_POLL: Duration = Duration::from_secs(1);
/// How long a transfer step waits for the required revision of the unit's record, because the agent's watch may lag
/// behind the control plane.
const RECORD_TIMEOUT: Duration = Duration::from_secs(5);

impl Maintenance {
    /// The unit's record, if this replica is the unit's primary in the current epoch, and the unit is serving or
    /// holding requests. Otherwise `None`.
    pub(super) fn serving_unit(&self, resources: &ResourceCache) -> Option<Arc<Unit>> {
        self.unit(resources).filter(|unit| {
            let status = &unit.status;
            matches!(status.phase, Phase::Serving | Phase::Holding { .. })
                && status.is_home(&self.host())
                && self.replica.state().primary_epoch == Some(status.epoch)
        })
    }

    fn split_hooks(&self) -> Option<SplitHooks> {
        let resources = self.resources.borrow();
        resources
            .applications
            .get(&self.replica.settings().application)?
            .spec
            .hooks
            .as_ref()?
            .split
            .clone()
    }

    /// Keeps the primary's fence and passwords in line with the unit's record: after each change of the record, and
    /// periodically. Returns when the agent's assignment cache closes.
    pub(super) async fn enforce_while_primary(&self) {
        let mut resources = self.resources.clone();
        let mut last_error = None;
        let revision =
            |resources: &ResourceCache| Some(self.serving_unit(resources)?.metadata.revision);
        loop {
            let before = revision(&resources.borrow_and_update());
            let error = self.enforce_record().await.err().map(|error| error.chain());
            if error.is_some() && error != last_error {
                tracing::warn!(unit = %self.name(), error, "cannot apply the unit's slots or passwords");
            }

            last_error = error;
            let pause = if last_error.is_some() {
                ENFORCE_RETRY
            } else {
                ENFORCE_INTERVAL
            };

            let is_closed = async {
                let changed = resources.wait_for(|cache| revision(cache) != before);
                changed.await.is_err()
            };
            tokio::select! {
                is_closed = is_closed => if is_closed {
                    return;
                },
                () = sleep(pause) => {}
                () = self.passwords_outdated(), if before.is_some() => {}
            }
        }
    }

    /// Watches the primary's fence, and runs the cleanup after a split whenever the fence shows that one is due. The
    /// cleanup therefore finishes even if the split's operation is gone. Never returns.
    pub(super) async fn resume_cleanups(&self) {
        loop {
            sleep(CLEANUP_POLL).await;
            let is_due = lock(&self.fence)
                .as_ref()
                .is_some_and(|fence| fence.needs_cleanup && !fence.admitted.is_empty());

            if !is_due {
                continue;
            }

            if let Err(error) = self.clean_up_split().await {
                tracing::warn!(unit = %self.name(), error = error.chain(), "cannot clean up after a split");
            }
            sleep(ENFORCE_INTERVAL).await;
        }
    }

    async fn clean_up_split(&self) -> Result<(), PostgresError> {
        let _running = self.cleanup_lock.lock().await;
        Box::pin(self.replica.clean_up_split(self.split_hooks().as_ref())).await
    }

    /// Fails unless the database's fence has exactly the slots in the unit's record, and no earlier split awaits its
    /// cleanup. A transfer would pass any difference on to its target.
    fn check_fence(&self, unit: &Unit) -> Result<(), PostgresError> {
        let Some(fence) = lock(&self.fence).clone() else {
            return Ok(());
        };

        match fence.mismatch(unit) {
            Some(mismatch) => Err(PostgresError::State(mismatch.to_string())),
            None if fence.needs_cleanup => Err(PostgresError::State(
                "the cleanup of an earlier split is running; try again afterwards".to_owned(),
            )),
            None => Ok(()),
        }
    }

    async fn passwords_outdated(&self) {
        loop {
            sleep(KEYRING_POLL).await;
            if self.replica.has_outdated_passwords() {
                return;
            }
        }
    }

    /// Applies the passwords and slots of the unit's latest record to the primary, and returns that record. `None`
    /// means that the replica is not the serving primary.
    ///
    /// Also ends leftover logical replication, once the unit has neither a replication link nor an import.
    pub(super) async fn enforce_record(&self) -> Result<Option<Arc<Unit>>, PostgresError> {
        let mut enforced = self.enforced.lock().await;
        let Some(unit) = self.serving_unit(&self.resources.borrow()) else {
            *lock(&self.fence) = None;
            return Ok(None);
        };

        let status = &unit.status;
        let before = enforced.as_ref().map(|unit| &unit.status);
        let before = before.filter(|before| before.epoch == status.epoch);

        // After an exchange, the database may still have revoked passwords, so they change before its fence opens. A failure
        // must not keep the fence from closing or opening.
        let mut rotated = Ok(());
        if status.password_generation != before.map_or(0, |before| before.password_generation)
            || self.replica.has_outdated_passwords()
        {
            rotated = self.replica.set_passwords(status.password_generation).await;
        }

        self.replica
            .apply_slots(&unit, self.split_hooks().as_ref())
            .await?;
        let fence = self.replica.fence_state().await?;
        // The record of a restored control store may lack the import.
        let is_importing = fence.as_ref().is_some_and(|fence| fence.import.is_some());
        *lock(&self.fence) = fence;
        rotated?;

        if status.ownership.is_some()
            && status.link().is_none()
            && status.import().is_none()
            && !is_importing
            && before.is_none_or(|before| before.link().is_some() || before.import().is_some())
        {
            LogicalReplication::new(&self.replica).end().await?;
        }

        *enforced = Some(unit.clone());
        Ok(Some(unit))
    }

    /// Runs one step of a slot transfer, after the primary has applied a unit record of at least `revision`. The step
    /// fails early if the unit leaves `epoch`, or if the step needs the unit's replication link and that link ends.
    pub(super) async fn transfer(
        &self,
        revision: Revision,
        epoch: Epoch,
        step: TransferCommand,
    ) -> Result<Value, PostgresError> {
        let mut resources = self.resources.clone();
        let failed = |reason: &str| PostgresError::State(reason.to_owned());
        let is_known = |cache: &ResourceCache| {
            self.unit(cache)
                .is_some_and(|unit| unit.metadata.revision >= revision)
        };

        if !matches!(
            timeout(RECORD_TIMEOUT, resources.wait_for(is_known)).await,
            Ok(Ok(_))
        ) {
            return Err(failed("the agent has not received the unit's record"));
        }

        if let Some(unit) = self.enforce_record().await?
            && step == TransferCommand::Publish
        {
            self.check_fence(&unit)?;
        }

        // A split, an upgrade or a restore would wrongly treat the unreconciled data as complete.
        if matches!(step, TransferCommand::Publish | TransferCommand::Close)
            && self.replica.awaits_reconciliation().await?
        {
            return Err(failed(
                "a promotion without proof is not reconciled yet; wait for that, or restore the unit with --without-replaced",
            ));
        }

        let needs_link = step.needs_link();
        let has_ended = |resources: &ResourceCache| {
            self.serving_unit(resources).is_none_or(|unit| {
                unit.status.epoch != epoch
                    || needs_link && unit.status.link().and_then(|link| link.epoch) != Some(epoch)
            })
        };
        let ended = async { drop(resources.wait_for(has_ended).await) };

        tokio::select! {
            biased;
            () = ended => Err(failed("the unit's primary has changed, or the transfer was cancelled")),
            result = self.run_step(step) => result,
        }
    }

    async fn reconcile_promotion(
        &self,
        operation: String,
        peers: Vec<Peer>,
    ) -> Result<Value, PostgresError> {
        let slots = self.current_unit()?.spec.slots.clone();
        let hooks = self.hooks()?;
        let report = Box::pin(
            ReplicaReconciler::new(&self.replica)
                .reconcile_promotion(&operation, slots, peers, &hooks),
        )
        .await?;

        // The control plane would start another operation if the outcome arrived with an outdated inspection.
        if let Some(report) = &report
            && let Some(inspection) = lock(&self.inspection).as_mut()
        {
            inspection.awaits_reconciliation = false;
            inspection.unresolved = Some(report.unresolved);
        }

        Ok(json!(report))
    }

    async fn run_step(&self, step: TransferCommand) -> Result<Value, PostgresError> {
        let replica = &self.replica;
        let replication = LogicalReplication::new(replica);
        let hooks = self.split_hooks();
        Ok(match step {
            TransferCommand::Confirm => Value::Null,
            TransferCommand::Publish => json!(replication.publish().await?),
            TransferCommand::Copy(source) => json!(replication.copy_from(&source).await?),
            TransferCommand::Progress => json!(replication.copy_progress().await?),
            TransferCommand::Compare(source) => {
                json!(Box::pin(replication.compare_with(&source)).await?)
            }
            TransferCommand::PrepareReverse(target) => {
                json!(replication.prepare_reverse(&target).await?)
            }
            TransferCommand::CatchUp(source) => json!(replication.catch_up_with(&source).await?),
            TransferCommand::Seal => json!(replication.seal().await?),
            TransferCommand::Close => json!(replica.close_to_application().await?),
            TransferCommand::Reconcile { operation, peers } => {
                Box::pin(self.reconcile_promotion(operation, peers)).await?
            }
            TransferCommand::TakeOver {
                source,
                token,
                split,
            } => {
                json!(
                    replication
                        .take_over(
                            &source,
                            &token,
                            split.as_ref().map(|slots| (slots, hooks.as_ref()))
                        )
                        .await?
                )
            }
            TransferCommand::Follow(unit) => json!(replication.follow(&unit).await?),
            TransferCommand::CleanUp => json!(self.clean_up_split().await?),
        })
    }
}
