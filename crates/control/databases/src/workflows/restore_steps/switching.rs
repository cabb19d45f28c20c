//! The steps of a restore that put the checked copies into service.

use dujiang_api::operation::OperationSpec;
use dujiang_api::unit::{Phase, RECONCILED, Unit};
use dujiang_control_core::cluster::unit_state::ObservedState;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_database::command::{Command, TransferCommand};
use dujiang_database::kinds::DatabaseSpec;
use dujiang_database::reconciliation::RestoreRecord;
use dujiang_database::report::REPLACED_COPY_PREFIX;
use dujiang_types::UnitId;
use dujiang_types::scope::name_of;
use dujiang_unit::controller::activate;
use dujiang_workflow::Progress;
use jiff::SignedDuration;

use super::attempt::{Attempt, Job};
use super::copies::delete_archived;
use super::planning::check_replaceable;
use super::state::BATCH;
use crate::workflows::steps::{CALL_INTERVAL, on_primary};
use crate::{applied, conditions, lineage, recorder};

/// How long the last step of a restore waits for the repository to record the new lineage. After this time the restore
/// completes with a warning.
const RECORD_MAX: SignedDuration = SignedDuration::from_secs(20);

impl Attempt<'_> {
    /// Runs the last step before a restore's point of no return: checks that the primaries, hosts and backups on which
    /// the reconciliation relied are unchanged. Also waits for messages in flight, and fixes the time of the switch.
    pub(crate) fn confirm(&mut self) -> ApiResult<Progress> {
        self.peers()?;
        if let Some(masking) = &self.restore.masking {
            masking.resolve(&self.ctx.cluster)?;
        }
        if self.is_draining()? {
            return Ok(Progress::Waiting);
        }

        let mut switched_at = None;
        for (id, restored) in &self.restore.units {
            let unit = self.unit(id)?;
            if unit.status.host_in(&restored.dc) != Some(&restored.host) {
                return Err(rejected(format!(
                    "the replica of {} has left the host of its copy; request the restore again",
                    unit.name()
                )));
            }

            let cache = self.ctx.cluster.unguarded_snapshot();
            let source = cache.get::<DatabaseSpec>(&restored.source.database);
            if source.is_none_or(|database| database.status.series.is_none()) {
                return Err(rejected(format!(
                    "the backups of {} have expired or were withdrawn; see `dujiang get databases`",
                    unit.name()
                )));
            }

            // A new leader may not have the agents' reports yet.
            if let Err(error) = check_replaceable(&self.ctx.cluster, &unit, &restored.dc) {
                return Ok(self.wait(error.0.detail));
            }
            switched_at = switched_at.max(Some(lineage::next_start(&self.ctx.cluster, &unit)));
        }

        self.restore.switched_at = switched_at;
        Ok(Progress::Done)
    }

    fn has_switched(&self, unit: &Unit) -> bool {
        let activation = unit.status.activation.as_ref();
        activation.is_some_and(|activation| activation.copy == self.restore.copy)
    }

    /// Replaces each restored unit's database by its copy, in batches. The units stay closed until all of them have
    /// switched. Also replaces the application's processes, and cancels its commands.
    pub(crate) fn switch(&mut self, replaces_files: bool) -> ApiResult<Progress> {
        let mut pending = Vec::new();
        for id in self.restore.units.keys() {
            let unit = self.unit(id)?;
            if !self.has_switched(&unit) {
                pending.push((id.clone(), unit));
            }
        }

        // The processes are replaced in the transaction of the last batch.
        let is_last = pending.len() <= BATCH;
        if is_last && matches!(self.replace_programs(replaces_files)?, Progress::Waiting) {
            return Ok(Progress::Waiting);
        }

        for (id, unit) in pending.into_iter().take(BATCH) {
            self.switch_unit(&id, unit)?;
        }

        if !is_last {
            return Ok(Progress::Waiting);
        }

        self.cancel_commands()?;
        Ok(Progress::Done)
    }

    fn switch_unit(&mut self, id: &UnitId, mut unit: Unit) -> ApiResult<()> {
        let now = self.ctx.cluster.now();
        let cache = self.ctx.cluster.unguarded_snapshot();
        let restore = &self.restore;
        let restored = &restore.units[id];
        let copy = restored.copy.as_ref();
        let copy = copy.ok_or_else(|| ApiError::not_found("Copy", &restore.copy))?;

        if let Some(name) = &unit.status.operation
            && let Some(mut cutover) = cache.get::<OperationSpec>(name.as_str()).cloned()
        {
            let reason = format!("superseded by {}", restore.operation);
            cutover.status.fail("failed", reason, now);
            self.ctx.txn.save(&cutover)?;
        }

        let had_data = !unit.status.awaits_restore;
        if restored.version.is_some() {
            unit.status.version.clone_from(&restored.version);
        }
        unit.status = activate(&unit, &copy.name, &restored.dc, copy.timeline, now);

        let unresolved = conditions::unresolved_reason(restored.report.unresolved);
        conditions::replace_fault(&mut unit, RECONCILED, unresolved.as_deref(), now);
        self.ctx.txn.save(&unit)?;

        let record = RestoreRecord {
            operation: restore.operation.clone(),
            time: restore.time.or(copy.recovered_until).unwrap_or_default(),
            switched_at: restore.switched_at.unwrap_or(now),
            report: restored.report.clone(),
        };
        lineage::record_activation(self.ctx, &unit, &restored.source, record)?;

        let txn = std::mem::take(&mut self.ctx.txn);
        self.ctx.txn = applied::put(txn, &unit, &restored.applied)?;

        let epoch = unit.status.epoch;
        let replaced = had_data
            .then(|| format!("; the replaced data is the copy {REPLACED_COPY_PREFIX}{epoch}"));
        let reason = format!(
            "{} starts epoch {epoch} in {}{}",
            unit.name(),
            restored.dc,
            replaced.unwrap_or_default()
        );
        self.log("switched", reason);
        Ok(())
    }

    /// Builds one job for each unit in `ids`, which runs `command` on the unit's primary. The failure of such a job
    /// does not fail the step, and is only logged as a warning with `consequence`.
    ///
    /// Returns `None` while any of these units does not serve, so that the step waits. If a later restore has
    /// superseded this restore, marks the operation as failed and returns `None`.
    fn primary_jobs(
        &mut self,
        ids: &[UnitId],
        command: fn(&Unit) -> Command,
        consequence: &'static str,
    ) -> ApiResult<Option<Vec<Job>>> {
        let mut jobs = Vec::new();
        for id in ids {
            let unit = self.unit(id)?;
            if self.restore.units.contains_key(id) && !self.has_switched(&unit) {
                let reason = "a later restore has replaced this one";
                self.operation
                    .status
                    .fail("superseded", reason, self.ctx.cluster.now());
                return Ok(None);
            }

            if unit.status.phase != Phase::Serving {
                let cause = ObservedState::of(&self.ctx.cluster, &unit)
                    .fresh_report(&unit.status.home)
                    .and_then(|report| report.error.as_ref())
                    .map_or_default(|error| format!(": {error}"));
                self.wait(format!("{} is {}{cause}", unit.name(), unit.status.phase));
                return Ok(None);
            }

            jobs.push(Job::on_primary(id, &unit, command(&unit))?.optional(consequence));
        }

        Ok(Some(jobs))
    }

    /// Waits until every unit of the restore serves again and its primary has confirmed that the fence is open, and
    /// logs how long the application was closed. A failed confirmation is only logged as a warning.
    pub(crate) async fn promote(&mut self) -> ApiResult<Progress> {
        let ids = self.restore.all_units();
        let command = |unit: &Unit| on_primary(unit, TransferCommand::Confirm);
        let Some(jobs) = self.primary_jobs(&ids, command, "see `dujiang status`")? else {
            return Ok(Progress::Waiting);
        };
        if self.run_jobs(&jobs).await?.is_none() {
            return Ok(Progress::Waiting);
        }

        let now = self.ctx.cluster.now();
        let outage = now.duration_since(self.restore.closed_at.unwrap_or(now));
        let name = name_of(self.restore.application.as_str());
        let reason = format!("{name} was closed for {} ms", outage.as_millis());
        self.log("serving", reason);
        Ok(Progress::Done)
    }

    /// Takes a full backup of each restored unit, which starts the unit's new backup series. Then deletes the copies
    /// that stood in for lost primaries.
    pub(crate) async fn back_up(&mut self) -> ApiResult<Progress> {
        let ids: Vec<UnitId> = self.restore.units.keys().cloned().collect();
        let command = |_: &Unit| Command::Backup { full: true };
        let consequence = "new commits cannot be restored until `dujiang db backup` succeeds";
        let Some(jobs) = self.primary_jobs(&ids, command, consequence)? else {
            return Ok(Progress::Waiting);
        };
        if self.run_jobs(&jobs).await?.is_none() {
            return Ok(Progress::Waiting);
        }

        delete_archived(&self.ctx.cluster, self.restore).await;
        Ok(Progress::Done)
    }

    /// Waits until the repositories' lineage includes the restored databases, so that a restore of the whole platform
    /// would find them. After `RECORD_MAX`, the restore completes with a warning instead.
    pub(crate) async fn record_lineage(&mut self) -> ApiResult<Progress> {
        let ids: Vec<UnitId> = self.restore.units.keys().cloned().collect();
        for id in &ids {
            let unit = self.unit(id)?;
            let Some(cause) = Box::pin(recorder::pending(&self.ctx.cluster, &unit)).await else {
                continue;
            };

            if self.ctx.cluster.now() < self.step_started_at() + RECORD_MAX {
                self.ctx.retry_after = Some(CALL_INTERVAL);
                return Ok(Progress::Waiting);
            }
            self.log("warning", cause);
            break;
        }

        let restore = &self.restore;
        let unresolved = restore
            .units
            .values()
            .map(|restored| restored.report.unresolved)
            .fold(0, u64::saturating_add);
        let reason = format!(
            "restored {} of {} units to {:.0}; discrepancies to correct: {unresolved}",
            ids.len(),
            ids.len() + restore.live.len(),
            restore.time.unwrap_or_else(|| restore.recovered_until())
        );
        self.log("completed", reason);
        Ok(Progress::Done)
    }
}
