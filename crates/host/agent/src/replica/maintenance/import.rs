//! Runs an online import from an external PostgreSQL database: the steps that the control plane requests, and the
//! background work between those steps.
//!
//! The background work depends on the import's stage, and continues without the control plane. It monitors the
//! replication while data is copied, replays the unit's changes to the source after the switch, and releases the source
//! when the import ends.

use std::future::pending;
use std::time::Duration;

use dujiang_api::unit::import::{DatabaseImport, DatabaseImportStage};
use dujiang_database::command::{Command, TransferCommand};
use dujiang_database::import::ImportCommand;
use dujiang_database::replication::{LinkStatus, ReplicationState};
use dujiang_postgres::{DivergenceMonitor, Import, LogicalReplication, PostgresError};
use dujiang_service::lock;
use dujiang_service::retry::LastError;
use dujiang_types::{Epoch, Revision};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::state::Maintenance;
use crate::assignment::ResourceCache;

/// The pause between two replays of the unit's changes to the import's source. The pause is not shorter, because each
/// replay decodes the WAL of the last seconds again.
const REPLAY_INTERVAL: Duration = Duration::from_secs(2);
const BLOCKERS_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// The parts of a unit's record on which the work on an import depends. When any of them changes, the running work is
/// cancelled.
#[derive(Clone, PartialEq)]
struct ImportRecord {
    import: DatabaseImport,
    epoch: Epoch,
    is_closed: bool,
}

impl Maintenance {
    fn import_record(&self, resources: &ResourceCache) -> Option<ImportRecord> {
        let unit = self.serving_unit(resources)?;
        Some(ImportRecord {
            import: unit.status.import()?.clone(),
            epoch: unit.status.epoch,
            is_closed: unit.status.closed.is_some(),
        })
    }

    /// Waits until the unit's import record differs from `from`. Returns false if the agent's assignment cache has
    /// closed instead.
    async fn import_changed(&self, from: Option<&ImportRecord>) -> bool {
        let mut resources = self.resources.clone();
        let changed = resources.wait_for(|cache| self.import_record(cache).as_ref() != from);
        changed.await.is_ok()
    }

    /// Runs one step of an import, after the primary has applied a unit record of at least `revision`. Fails if the
    /// unit leaves `epoch` or the import changes meanwhile.
    pub(super) async fn import(
        &self,
        revision: Revision,
        epoch: Epoch,
        step: ImportCommand,
    ) -> Result<Value, PostgresError> {
        Box::pin(self.transfer(revision, epoch, TransferCommand::Confirm)).await?;
        let record = self.import_record(&self.resources.borrow());
        let record = record
            .filter(|record| record.epoch == epoch)
            .ok_or_else(ended)?;

        let run = async {
            self.import_step_waits.notify_waiters();
            let _exclusive = self.import_lock.lock().await;
            self.run_import_step(&record.import, step).await
        };
        tokio::select! {
            biased;
            _ = self.import_changed(Some(&record)) => Err(ended()),
            result = run => result,
        }
    }

    /// If `command` is a step of an import, periodically calls `report` with the transactions on the source that the step is
    /// waiting for, or with `None`.
    pub(crate) async fn watch_blockers(
        &self,
        command: &Command,
        report: impl Fn(Option<String>),
    ) -> ! {
        if !matches!(command, Command::Import { .. }) {
            pending::<!>().await;
        }

        loop {
            sleep(BLOCKERS_INTERVAL).await;
            let record = self.import_record(&self.resources.borrow());
            if let Some(record) = record {
                // The step itself reports an unreachable source.
                let blockers =
                    Box::pin(Import::new(&self.replica, &record.import).blockers()).await;
                report(blockers.unwrap_or_default());
            }
        }
    }

    async fn run_import_step(
        &self,
        import: &DatabaseImport,
        step: ImportCommand,
    ) -> Result<Value, PostgresError> {
        use DatabaseImportStage::{Abandoned, Copying, RolledBack, Switched};

        let steps = Import::new(&self.replica, import);
        Ok(match (step, import.stage) {
            (ImportCommand::Copy { replace }, Copying) => {
                json!(Box::pin(steps.copy(replace)).await?)
            }
            (ImportCommand::Compare, Copying) => {
                json!(Box::pin(steps.compare()).await?)
            }
            (ImportCommand::PrepareReverse, Copying) => {
                json!(Box::pin(steps.prepare_cutover()).await?)
            }
            (ImportCommand::TakeOver { as_owner }, Copying) => {
                json!(Box::pin(steps.take_over(as_owner)).await?)
            }
            (ImportCommand::PrepareRollback, Switched) => {
                json!(Box::pin(steps.check_rollback()).await?)
            }
            (ImportCommand::HandBack, Switched) => {
                json!(Box::pin(steps.hand_back()).await?)
            }
            (ImportCommand::Release, Switched | RolledBack | Abandoned) => {
                json!(Box::pin(steps.release_source()).await?)
            }
            (ImportCommand::Discard, RolledBack | Abandoned) => {
                json!(Box::pin(steps.discard()).await?)
            }
            (ImportCommand::Discard, Copying) => {
                json!(Box::pin(steps.recover()).await?)
            }
            _ => return Err(ended()),
        })
    }

    /// Runs the background work of the unit's import, and restarts that work whenever the import's record changes.
    /// Returns when the agent's assignment cache closes.
    pub(super) async fn maintain_imports(&self) {
        loop {
            let record = self.import_record(&self.resources.borrow());
            *lock(&self.import_status) = None;

            tokio::select! {
                is_open = self.import_changed(record.as_ref()) => if !is_open {
                    return;
                },
                never = Box::pin(self.maintain_import(record.as_ref())) => match never {},
            }
        }
    }

    async fn maintain_import(&self, record: Option<&ImportRecord>) -> ! {
        let Some(record) = record else {
            pending::<!>().await;
        };

        if record.import.stage == DatabaseImportStage::Copying {
            let mut monitor = DivergenceMonitor::default();
            loop {
                let status =
                    Box::pin(Import::new(&self.replica, &record.import).status(&mut monitor)).await;
                *lock(&self.import_status) = status.ok();
                sleep(RETRY_DELAY).await;
            }
        }

        let mut last_error = LastError::default();
        loop {
            // A step interrupts this work, which resumes afterwards.
            let error = tokio::select! {
                biased;
                () = self.import_step_waits.notified() => None,
                result = Box::pin(self.maintain_source(record)) => match result {
                    Ok(()) => break,
                    Err(error) => Some(error),
                },
            };

            if let Some(error) = error {
                self.report_reverse(match error {
                    PostgresError::Diverged(_) => ReplicationState::Failed,
                    _ => ReplicationState::Disconnected,
                });

                let error = error.chain();
                if last_error.is_new(&error) {
                    tracing::warn!(unit = %self.name(), error, "cannot update the source of the import");
                }
            }
            sleep(RETRY_DELAY).await;
        }
        pending().await
    }

    /// After the switch, keeps replaying the unit's changes to the import's source. After a rollback or an abandoned
    /// import, releases the source instead. Returns `Ok` when nothing is left to do.
    async fn maintain_source(&self, record: &ImportRecord) -> Result<(), PostgresError> {
        let import = &record.import;
        let _exclusive = self.import_lock.lock().await;
        if import.stage != DatabaseImportStage::Switched {
            // The fence records a rollback first, or a restored control store could open the unit beside its source.
            if import.stage == DatabaseImportStage::RolledBack {
                Box::pin(self.enforce_record()).await?;
            }
            return Import::new(&self.replica, import).release_source().await;
        }

        let replication = Import::new(&self.replica, import)
            .reverse_replication()
            .await?;
        if import.epoch != record.epoch {
            return Ok(());
        }

        loop {
            replication.replay().await?;
            self.report_reverse(ReplicationState::Streaming);
            sleep(REPLAY_INTERVAL).await;
        }
    }

    fn report_reverse(&self, state: ReplicationState) {
        *lock(&self.import_status) = Some(LinkStatus {
            state,
            lag_bytes: None,
        });
    }

    /// The state and lag of the replication between the unit and the import's source, in whichever direction it
    /// currently runs. `None` until the first observation.
    pub(super) async fn observe_import(&self, stage: DatabaseImportStage) -> Option<LinkStatus> {
        let status = (*lock(&self.import_status))?;
        if stage != DatabaseImportStage::Switched {
            return Some(status);
        }

        // The slot is inactive between two replays, so take only its lag, which keeps growing while a replay hangs.
        let slot = LogicalReplication::new(&self.replica)
            .report()
            .await
            .ok()?
            .slot;
        Some(match slot {
            Some(slot) if slot.state != ReplicationState::Failed => LinkStatus {
                state: status.state,
                ..slot
            },
            _ => LinkStatus::FAILED,
        })
    }
}

fn ended() -> PostgresError {
    PostgresError::State("the unit's primary has changed, or the import was cancelled".to_owned())
}
