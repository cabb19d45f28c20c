//! The `restore-application` workflow: replaces an application's databases by restored copies, after reconciling and
//! checking the copies.
//!
//! An application's units exchange messages. Restoring each database by itself could leave one unit with the effect of
//! a message that another unit no longer remembers sending. So the copies are reconciled with all other databases
//! before any copy serves.
//!
//! 1. `plan`, `restore`, `open`, `prepare`: restore a copy beside each unit, and apply later migrations to the copy if
//!    the request says so. The application still serves.
//! 2. `close`, `seal`, `archive`: close all units, prove that the application cannot write, and archive the last
//!    commits of the databases to be replaced.
//! 3. `reconcile`, `check`, `confirm`: run the application's hooks on the copies, and check that no primary or host has
//!    changed meanwhile.
//! 4. `switch`, `record-switch`, `stop-programs`: activate the copies, replace the application's processes, cancel its
//!    commands, and wait until the backup repositories record the switch and the old processes have stopped.
//! 5. `reopen`, `promote`, `back-up`, `record-lineage`: serve again, and start a new backup series.
//!
//! A volume is copied in `restore-volume`, and is replaced in `switch-volume`, between `stop-programs` and
//! `start-programs`. A bucket has the same steps. A restore of only files skips the steps for databases.
//!
//! The step `switch` is the point of no return. A failure before that step reopens the units with their data unchanged,
//! and deletes the copies.
//!
//! # Example
//!
//! At 10:02 a faulty release damages 4,000 orders in unit-1 (chengdu-1) and unit-2 (chengdu-2). At 10:30 a restore to
//! 10:00 is approved, and by 10:50 both copies are ready. The units then close, and their last WAL is archived. The
//! reconciliation compares the copies with the replaced databases, and reports the tracked records that are lost. At
//! 10:51 both copies become primaries in new epochs, and the units reopen. Each replaced database stays as a copy, and
//! a second restore, to the time that the step `archive` has logged, would undo this restore.

use dujiang_access::Action;
use dujiang_api::operation::Operation;
use dujiang_api::operation::cutover::RequestHold;
use dujiang_api::storage::bucket::{BucketBacked, BucketSpec};
use dujiang_api::storage::replicated_volume::ReplicatedVolumeSpec;
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::deletion::final_backups;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::operations::{Admission, Context, Execution, Lock, Workflow, wait};
use dujiang_database::kinds::derived_name;
use dujiang_database::operation::RestoreApplication;
use dujiang_workflow::{Progress, Step};

use super::restore_checks;
use super::restore_steps::{Attempt, RestoreState, unconfirmed_gateways, undo_close, undo_restore};
use super::steps::{APPROVAL_TTL, CALL_INTERVAL, COPY_TIMEOUT_S};
use super::{barrier, locks};
use crate::recorder;
use crate::volumes::restore::{self as volume, VolumeStep, has_only_files};

/// The steps that follow the reopening of the units. During these steps a second restore may start, because the first
/// restore may be stuck on a copy that is lost.
const AFTER_REOPENING: [&str; 3] = ["promote", "back-up", "record-lineage"];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RestoreStep {
    Plan,
    Restore,
    Open,
    Prepare,
    RestoreVolume,
    RestoreBucket,
    Close,
    Seal,
    Archive,
    Reconcile,
    Check,
    Confirm,
    Switch,
    /// Waits until the backup repositories record the switch. Without this step, a restore of the whole platform after
    /// the reopening could return to the discarded data.
    RecordSwitch,
    StopPrograms,
    SwitchVolume,
    SwitchBucket,
    StartPrograms,
    Reopen,
    Promote,
    BackUp,
    RecordLineage,
    ArchiveVolume,
    ArchiveBucket,
}

impl RestoreStep {
    /// Whether the step has anything to do, given the plan that the step `plan` has stored.
    fn applies_to(self, plan: Option<&RestoreState>) -> bool {
        match self {
            Self::Plan
            | Self::RestoreVolume
            | Self::SwitchVolume
            | Self::ArchiveVolume
            | Self::RestoreBucket
            | Self::SwitchBucket
            | Self::ArchiveBucket => true,
            Self::Switch | Self::StopPrograms | Self::StartPrograms => plan.is_some(),
            _ => plan.is_some_and(|plan| !plan.units.is_empty()),
        }
    }
}

pub(super) struct RestoreApplicationWorkflow;

impl Workflow for RestoreApplicationWorkflow {
    type Params = RestoreApplication;
    type Step = RestoreStep;
    type State = Option<RestoreState>;

    const STEPS: &'static [Step<RestoreStep>] = &[
        Step::new(RestoreStep::Plan, "plan").timeout_s(3600),
        Step::new(RestoreStep::Restore, "restore").timeout_s(COPY_TIMEOUT_S),
        Step::new(RestoreStep::Open, "open").timeout_s(3600),
        Step::new(RestoreStep::Prepare, "prepare").timeout_s(COPY_TIMEOUT_S),
        Step::new(RestoreStep::RestoreVolume, "restore-volume").timeout_s(COPY_TIMEOUT_S),
        Step::new(RestoreStep::RestoreBucket, "restore-bucket").timeout_s(COPY_TIMEOUT_S),
        Step::new(RestoreStep::Close, "close").timeout_s(60),
        Step::new(RestoreStep::Seal, "seal")
            .timeout_s(120)
            .while_paused(),
        Step::new(RestoreStep::Archive, "archive")
            .timeout_s(600)
            .while_paused(),
        Step::new(RestoreStep::Reconcile, "reconcile")
            .timeout_s(COPY_TIMEOUT_S)
            .while_paused(),
        Step::new(RestoreStep::Check, "check")
            .timeout_s(COPY_TIMEOUT_S)
            .while_paused(),
        Step::new(RestoreStep::Confirm, "confirm")
            .timeout_s(60)
            .while_paused(),
        Step::new(RestoreStep::Switch, "switch")
            .timeout_s(3600)
            .point_of_no_return(),
        Step::new(RestoreStep::RecordSwitch, "record-switch"),
        Step::new(RestoreStep::StopPrograms, "stop-programs"),
        Step::new(RestoreStep::SwitchVolume, "switch-volume"),
        Step::new(RestoreStep::SwitchBucket, "switch-bucket"),
        Step::new(RestoreStep::StartPrograms, "start-programs"),
        Step::new(RestoreStep::Reopen, "reopen").timeout_s(3600),
        Step::new(RestoreStep::Promote, AFTER_REOPENING[0]).timeout_s(COPY_TIMEOUT_S),
        Step::new(RestoreStep::BackUp, AFTER_REOPENING[1]).timeout_s(COPY_TIMEOUT_S),
        Step::new(RestoreStep::RecordLineage, AFTER_REOPENING[2]).timeout_s(3600),
        Step::new(RestoreStep::ArchiveVolume, "archive-volume").timeout_s(COPY_TIMEOUT_S),
        Step::new(RestoreStep::ArchiveBucket, "archive-bucket").timeout_s(COPY_TIMEOUT_S),
    ];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::DatabasesTransfer);

    fn locks(cache: &ResourceCache, params: &RestoreApplication) -> Vec<Lock> {
        let mut locks = locks::restore(cache, &params.application);
        locks.extend(volume::lock(cache, params));
        locks
    }

    fn overrides(_: &RestoreApplication, holder: &Operation) -> bool {
        let step = holder.status.step.as_ref();
        holder.spec.is::<RestoreApplication>()
            && step.is_some_and(|step| AFTER_REOPENING.contains(&step.name.as_str()))
    }

    async fn admit(
        ctx: &mut Context,
        caller: &Caller,
        params: &RestoreApplication,
    ) -> ApiResult<Admission> {
        Box::pin(restore_checks::authorize_source(ctx, caller, params)).await?;
        if let Some(record) = volume::final_backup(&ctx.cluster, params)?
            && !ctx.is_approval
        {
            final_backups::authorize(&ctx.cluster, caller, &record)?;
        }

        let mut other_data = volume::summaries(&ctx.cluster, params)?;
        other_data.extend(restore_checks::cache_summary(ctx, params)?);
        if has_only_files(&ctx.cluster.unguarded_snapshot(), params) {
            return Ok(Admission::new(other_data.join("; ")).approval(APPROVAL_TTL));
        }

        let request = Box::pin(restore_checks::validate(&ctx.cluster, params)).await?;
        request.check_reports(&ctx.cluster)?;

        let mut summary = vec![restore_checks::summary(params)];
        if let Some(masking) = &request.masking {
            let generation = masking.generation;
            summary.push(format!(
                "the data is masked by the source's policy, now at generation {generation}"
            ));
        }
        summary.extend(other_data);
        Ok(Admission::new(summary.join("; ")).approval(APPROVAL_TTL))
    }

    async fn dry_run(cluster: &Cluster, params: &RestoreApplication) -> ApiResult<Vec<String>> {
        if has_only_files(&cluster.unguarded_snapshot(), params) {
            return Ok(Vec::new());
        }

        let request = Box::pin(restore_checks::validate(cluster, params)).await?;
        request.check_masking(cluster).await?;
        Box::pin(request.check_repositories(cluster)).await?;

        let mut notes = request.precheck(cluster).await?;

        // The application's other hooks need the restored copies, and a dry run creates no copy.
        let note = "a dry run does not run the application's reconciliation and check, which can still refuse the restore";
        notes.push(note.to_owned());
        Ok(notes)
    }

    #[warn(clippy::wildcard_enum_match_arm)]
    async fn run(
        ctx: &mut Context,
        params: &RestoreApplication,
        step: RestoreStep,
        operation: &mut Operation,
        state: &mut Option<RestoreState>,
    ) -> ApiResult<Progress> {
        if !step.applies_to(state.as_ref()) {
            return Ok(Progress::Done);
        }

        let run = Run {
            ctx,
            params,
            operation,
            state,
        };
        match step {
            RestoreStep::Plan => Box::pin(run.plan()).await,
            RestoreStep::Restore => Box::pin(run.attempt()?.restore()).await,
            RestoreStep::Open => Box::pin(run.attempt()?.open()).await,
            RestoreStep::Prepare => {
                let later = restore_checks::later_migrations_of(&run.operation.spec, params);
                Box::pin(run.attempt()?.prepare(later)).await
            }
            RestoreStep::RestoreVolume => {
                run.files::<ReplicatedVolumeSpec>(VolumeStep::Restore).await
            }
            RestoreStep::RestoreBucket => run.files::<BucketSpec>(VolumeStep::Restore).await,
            RestoreStep::Close => run.close().await,
            RestoreStep::Seal => Box::pin(run.attempt()?.seal()).await,
            RestoreStep::Archive => Box::pin(run.attempt()?.archive()).await,
            RestoreStep::Reconcile => Box::pin(run.attempt()?.reconcile()).await,
            RestoreStep::Check => Box::pin(run.attempt()?.check()).await,
            RestoreStep::Confirm => run.confirm().await,
            RestoreStep::Switch => run.switch(),
            RestoreStep::RecordSwitch => run.record_switch().await,
            RestoreStep::StopPrograms => run.stop_programs(),
            RestoreStep::SwitchVolume => {
                run.files::<ReplicatedVolumeSpec>(VolumeStep::Switch).await
            }
            RestoreStep::SwitchBucket => run.files::<BucketSpec>(VolumeStep::Switch).await,
            RestoreStep::StartPrograms => run.attempt()?.start_programs(),
            RestoreStep::Reopen => run.attempt()?.reopen(),
            RestoreStep::Promote => Box::pin(run.attempt()?.promote()).await,
            RestoreStep::BackUp => Box::pin(run.attempt()?.back_up()).await,
            RestoreStep::RecordLineage => Box::pin(run.attempt()?.record_lineage()).await,
            RestoreStep::ArchiveVolume => {
                run.files::<ReplicatedVolumeSpec>(VolumeStep::Archive).await
            }
            RestoreStep::ArchiveBucket => run.files::<BucketSpec>(VolumeStep::Archive).await,
        }
    }

    async fn undo(
        ctx: &mut Context,
        params: &RestoreApplication,
        step: RestoreStep,
        state: &Self::State,
    ) -> ApiResult<()> {
        if step == RestoreStep::RestoreVolume {
            return volume::undo::<ReplicatedVolumeSpec>(ctx, params).await;
        }
        if step == RestoreStep::RestoreBucket {
            return volume::undo::<BucketSpec>(ctx, params).await;
        }
        let Some(restore) = state.as_ref().filter(|plan| step.applies_to(Some(plan))) else {
            return Ok(());
        };

        // The first undo call reopens the units, so the calls for earlier steps find no closed unit.
        if step >= RestoreStep::Close {
            Box::pin(undo_close(ctx, restore)).await?;
        } else if step == RestoreStep::Restore {
            Box::pin(undo_restore(ctx, restore)).await;
        }

        Ok(())
    }
}

/// What each step of a restore starts from.
struct Run<'a> {
    ctx: &'a mut Context,
    params: &'a RestoreApplication,
    operation: &'a mut Operation,
    state: &'a mut Option<RestoreState>,
}

impl<'a> Run<'a> {
    /// Prepares a step that works on the databases or the processes.
    fn attempt(self) -> ApiResult<Attempt<'a>> {
        // Only the steps of a closed application run during a pause.
        RequestHold::check(&self.operation.status).map_err(ApiError)?;
        Attempt::resume(self.ctx, self.operation, self.state)
    }

    /// Runs a step that works on the volume or the bucket.
    async fn files<K: BucketBacked>(self, step: VolumeStep) -> ApiResult<Progress> {
        Box::pin(volume::run::<K>(
            self.ctx,
            self.params,
            step,
            self.operation,
        ))
        .await
    }

    /// Returns the step's result if the step must wait for a gateway.
    ///
    /// Safety needs only the check at `confirm`. The earlier checks avoid making copies and closing the application for
    /// a restore that would fail at `confirm`.
    fn wait_for_gateways(&mut self) -> Option<Progress> {
        let reason = unconfirmed_gateways(&self.ctx.cluster, self.params)?;
        self.ctx.retry_after = Some(CALL_INTERVAL);
        Some(wait(self.operation, reason, self.ctx.cluster.now()))
    }

    async fn plan(mut self) -> ApiResult<Progress> {
        if self.state.is_none()
            && has_only_files(&self.ctx.cluster.unguarded_snapshot(), self.params)
        {
            let (application, time) = (self.params.application.clone(), self.params.time);
            *self.state = Some(RestoreState::new(self.operation.id(), application, time));
            return Ok(Progress::Done);
        }
        if let Some(waiting) = self.wait_for_gateways() {
            return Ok(waiting);
        }

        let Self {
            ctx,
            params,
            operation,
            state,
        } = self;
        Box::pin(recorder::check_writable(&ctx.cluster, &params.application)).await?;
        let request = Box::pin(restore_checks::validate(&ctx.cluster, params)).await?;
        request.check_masking(&ctx.cluster).await?;
        request.precheck(&ctx.cluster).await?;

        let copy = derived_name("restore", operation.id());
        Box::pin(request.plan(ctx, operation, copy, state)).await
    }

    async fn close(mut self) -> ApiResult<Progress> {
        if let Some(waiting) = self.wait_for_gateways() {
            return Ok(waiting);
        }
        Box::pin(recorder::check_writable(
            &self.ctx.cluster,
            &self.params.application,
        ))
        .await?;

        let mut attempt = self.attempt()?;
        Box::pin(attempt.precheck()).await?;
        attempt.close()
    }

    async fn confirm(mut self) -> ApiResult<Progress> {
        if let Some(waiting) = self.wait_for_gateways() {
            return Ok(waiting);
        }

        // Hours may have passed, in which a flow rule or a zone may have changed.
        let params = self.params;
        let mut attempt = self.attempt()?;
        Box::pin(restore_checks::source(&attempt.ctx.cluster, params)).await?;
        attempt.confirm()
    }

    fn replaces_files(&self) -> bool {
        volume::replaces_files(&self.ctx.cluster.unguarded_snapshot(), self.params)
    }

    fn switch(self) -> ApiResult<Progress> {
        let replaces_files = self.replaces_files();
        self.attempt()?.switch(replaces_files)
    }

    fn stop_programs(self) -> ApiResult<Progress> {
        let replaces_files = self.replaces_files();
        self.attempt()?.stop_programs(replaces_files)
    }

    async fn record_switch(self) -> ApiResult<Progress> {
        let params = self.params;
        let attempt = self.attempt()?;
        Ok(barrier::await_recorded(attempt.ctx, attempt.operation, &params.application).await)
    }
}
