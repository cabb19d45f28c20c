//! The steps of a restore that close an application's units, so that the databases cannot change during the
//! reconciliation, and that reopen the units afterwards.

use dujiang_api::unit::{Closure, Phase, Unit};
use dujiang_control_core::cluster::unit_state::ObservedState;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::operations::Context;
use dujiang_database::command::{Command, TransferCommand};
use dujiang_database::report::BackupStatus;
use dujiang_store::Txn;
use dujiang_types::OperationId;
use dujiang_types::scope::name_of;
use dujiang_types::validation::join;
use dujiang_unit::controller::{closure, mismatch, sender_epochs, undrained_gateways};
use dujiang_workflow::Progress;
use jiff::SignedDuration;

use super::attempt::{Attempt, Job, decode};
use super::state::{BATCH, RestoreState};
use crate::lineage;
use crate::workflows::steps::on_primary;

/// The longest time after the closure for which a restore waits for requests in flight. No delivery of a message lasts
/// this long, so any remaining request is a client's stream.
const DRAIN_MAX: SignedDuration = SignedDuration::from_secs(30);

impl Attempt<'_> {
    /// Returns the units of this restore that are closed if `is_closed` is `true`, and the open units otherwise.
    fn units_by_closure(&self, is_closed: bool) -> ApiResult<Vec<Unit>> {
        let mut units = Vec::new();
        for id in self.restore.all_units() {
            units.push(self.unit(&id)?);
        }

        units.retain(|unit| unit.status.closed.is_some() == is_closed);
        Ok(units)
    }

    /// Adds the first `BATCH` of `units` to the step's transaction, and logs their names under `event`. Returns
    /// `Waiting` if units remain, so that the step runs again.
    fn save_batch(&mut self, event: &str, units: &[Unit]) -> ApiResult<Progress> {
        let (batch, rest) = units.split_at(units.len().min(BATCH));
        for unit in batch {
            self.ctx.txn.save(unit)?;
        }
        self.log(event, join(batch.iter().map(Unit::name)));

        Ok(if rest.is_empty() {
            Progress::Done
        } else {
            Progress::Waiting
        })
    }

    /// Closes all units of the restore, so that gateways and fences reject the application's requests.
    pub(crate) fn close(&mut self) -> ApiResult<Progress> {
        let since = self.step_started_at();
        let name = &self.restore.operation;
        let closed = Closure {
            reason: format!("it is being restored; see `dujiang operation watch {name}`"),
            operation: Some(OperationId::new(name.as_str()).map_err(ApiError::internal)?),
            since,
        };

        let mut units = self.units_by_closure(false)?;
        for unit in &mut units {
            closure::close(&mut unit.status, closed.clone());
        }

        // A closure for a version mismatch lets a DBA write, and the restore would lose those writes.
        for mut unit in self.units_by_closure(true)? {
            let earlier = unit.status.closed.as_ref();
            if earlier.is_some_and(mismatch::is_cause_of) {
                unit.status.closed = Some(closed.clone());
                units.push(unit);
            }
        }

        self.restore.closed_at = Some(since);
        self.save_batch("closed", &units)
    }

    /// Reopens all closed units of the restore, including units that an earlier, failed restore left closed.
    pub(crate) fn reopen(&mut self) -> ApiResult<Progress> {
        let all = lineage::units(
            &self.ctx.cluster.unguarded_snapshot(),
            self.restore.application.as_str(),
        );
        let epochs = sender_epochs::required(&all);

        let mut units = self.units_by_closure(true)?;
        for unit in &mut units {
            // Raise the sender epochs in the same write, so that no fence opens to the messages of a replaced database.
            sender_epochs::enforce(&mut unit.status, &epochs);
            closure::reopen(&mut unit.status);
        }

        self.save_batch("reopened", &units)
    }

    /// Makes each serving primary end the application's sessions, and prove that its closed fence is replicated, so
    /// that the application can no longer write. Records the epoch of each sealed unit, by which later steps detect a
    /// change of primary.
    pub(crate) async fn seal(&mut self) -> ApiResult<Progress> {
        let mut jobs = Vec::new();
        let mut epochs = Vec::new();

        for id in self.restore.all_units() {
            let unit = self.unit(&id)?;
            let restored = self.restore.units.get(&id);
            let is_needed =
                restored.is_none_or(|restored| self.restore.reads_replaced && !restored.is_lost);

            if unit.status.phase == Phase::Serving {
                let job = Job::on_primary(&id, &unit, on_primary(&unit, TransferCommand::Close))?;
                epochs.push(unit.status.epoch);
                jobs.push(if is_needed {
                    job
                } else {
                    job.optional("its last commits are not archived")
                });
            } else if is_needed {
                return Ok(self.wait(format!("{} is {}", unit.name(), unit.status.phase)));
            }
        }
        let Some(outcomes) = self.run_jobs(&jobs).await? else {
            return Ok(Progress::Waiting);
        };

        for ((job, epoch), outcome) in jobs.into_iter().zip(epochs).zip(outcomes) {
            if outcome.is_some() {
                self.restore.sealed.insert(job.unit, epoch);
            }
        }

        Ok(Progress::Done)
    }

    /// Archives the last commits of the sealed databases that the restore replaces, so that a second restore can undo
    /// this restore. A failure is only a warning.
    pub(crate) async fn archive(&mut self) -> ApiResult<Progress> {
        const CONSEQUENCE: &str = "its last commits remain only in the replaced copy";

        let mut jobs = Vec::new();
        for id in self.restore.units.keys() {
            if self.restore.sealed.contains_key(id) {
                let job = Job::on_primary(id, &self.unit(id)?, Command::Archive)?;
                jobs.push(job.optional(CONSEQUENCE));
            }
        }
        let Some(outcomes) = self.run_jobs(&jobs).await? else {
            return Ok(Progress::Waiting);
        };

        let mut archived = 0;
        for (job, outcome) in jobs.iter().zip(outcomes) {
            match decode::<Option<(BackupStatus, Option<String>)>>(outcome)? {
                Some((status, None)) => archived += usize::from(!status.windows.is_empty()),
                Some((_, Some(cause))) => {
                    let name = name_of(job.unit.as_str());
                    self.log("warning", format!("{name}: {cause}; {CONSEQUENCE}"));
                }
                None => {}
            }
        }

        if archived == self.restore.units.len() {
            let time = self.step_started_at();
            self.log(
                "archived",
                format!("to undo this restore, restore to {time}"),
            );
        }
        Ok(Progress::Done)
    }

    /// Whether a message from the data being discarded may still be on its way to a unit, which would apply the message
    /// after reopening. Always `false` once `DRAIN_MAX` has passed since the closure.
    pub(super) fn is_draining(&self) -> ApiResult<bool> {
        let cluster = &self.ctx.cluster;
        let units = self.units_by_closure(true)?;
        let deadline = self.restore.closed_at.unwrap_or_default() + DRAIN_MAX;
        let is_busy = |unit: &Unit| {
            !undrained_gateways(&ObservedState::of(cluster, unit).view(unit, None)).is_empty()
        };

        Ok(cluster.now() < deadline && units.iter().any(is_busy))
    }
}

/// Reopens the units that this restore has closed, when the restore fails or is cancelled. A unit with a version
/// mismatch stays closed.
pub(crate) async fn undo_close(ctx: &mut Context, restore: &RestoreState) -> ApiResult<()> {
    let mut units = lineage::units(
        &ctx.cluster.unguarded_snapshot(),
        restore.application.as_str(),
    );
    units.retain(|unit| {
        let closed = unit.status.closed.as_ref();
        let owner = closed.and_then(|closed| closed.operation.as_ref());
        owner.is_some_and(|id| id.as_str() == restore.operation)
    });

    // An undo has only one transaction of its own, which may be too small.
    for batch in units.chunks_mut(BATCH) {
        let mut txn = Txn::new();
        for unit in batch {
            let mut status = unit.status.clone();
            closure::reopen(&mut status);

            // A unit with a version mismatch must not serve, not even for a moment.
            let observed = ObservedState::of(&ctx.cluster, unit);
            mismatch::close_if_found(&observed.view(unit, None), &mut status);
            unit.status = status;
            txn.save(&*unit)?;
        }
        ctx.cluster.commit(txn).await?;
    }

    Ok(())
}
