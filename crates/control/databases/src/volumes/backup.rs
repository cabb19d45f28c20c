//! The `backup-volume` workflow: backs up a volume, and then removes its expired backups.

use dujiang_access::Action;
use dujiang_api::bucket::{BucketPhase, FileBackup, storage_uid};
use dujiang_api::command::BackupVolume;
use dujiang_api::operation::Operation;
use dujiang_api::replicated_volume::ReplicatedVolumeSpec;
use dujiang_assignment::volume_task::VolumeAction;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_control_core::operations::{Admission, Context, Execution, Lock, Workflow};
use dujiang_workflow::{Progress, Step};
use serde::{Deserialize, Serialize};

use super::schedule::{SCHEDULED_MAX, retention};
use super::task::{self, COPY_TIMEOUT_S, Outcome};

/// The number of backups at which a user cannot request another. Backups expire only by age, so that no user can
/// displace the good backups with new ones.
const BACKUPS_MAX: usize = SCHEDULED_MAX as usize + 32;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BackupStep {
    BackUp,
    Expire,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct BackupState {
    backup: Option<FileBackup>,
    /// The backups that the volume no longer lists, and that the step `expire` removes from the repository.
    expired: Vec<FileBackup>,
}

pub(crate) struct BackupVolumeWorkflow;

impl Workflow for BackupVolumeWorkflow {
    type Params = BackupVolume;
    type Step = BackupStep;
    type State = BackupState;

    const STEPS: &'static [Step<BackupStep>] = &[
        Step::new(BackupStep::BackUp, "backup").timeout_s(COPY_TIMEOUT_S),
        Step::new(BackupStep::Expire, "expire").timeout_s(COPY_TIMEOUT_S),
    ];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::ApplicationsBackup);
    const EVIDENCE: bool = false;

    fn locks(_: &ResourceCache, params: &BackupVolume) -> Vec<Lock> {
        vec![task::lock(&params.application)]
    }

    async fn admit(ctx: &mut Context, _: &Caller, params: &BackupVolume) -> ApiResult<Admission> {
        let volume = ctx
            .cluster
            .require::<ReplicatedVolumeSpec>(params.application.as_str())
            .await?;
        task::repository(&ctx.cluster)?;

        if volume.status.backups.len() >= BACKUPS_MAX {
            return Err(rejected(format!(
                "the volume has {BACKUPS_MAX} backups; wait until the oldest expires"
            )));
        }
        Ok(Admission::harmless(format!(
            "back up the volume of {}",
            volume.name()
        )))
    }

    async fn run(
        ctx: &mut Context,
        params: &BackupVolume,
        step: BackupStep,
        operation: &mut Operation,
        state: &mut BackupState,
    ) -> ApiResult<Progress> {
        let cluster = &ctx.cluster.clone();
        let mut volume = cluster
            .require::<ReplicatedVolumeSpec>(params.application.as_str())
            .await?;
        if volume.status.phase == BucketPhase::Erasing {
            return Err(rejected("the volume is being erased"));
        }

        let action = match step {
            BackupStep::BackUp => VolumeAction::BackUp,
            BackupStep::Expire if state.expired.is_empty() => return Ok(Progress::Done),
            BackupStep::Expire => VolumeAction::Forget(state.expired.clone()),
        };
        let backup =
            match task::poll(cluster, operation, &volume, storage_uid(&volume), action).await? {
                Outcome::Running => return Ok(Progress::Waiting),
                Outcome::Done(_) if step == BackupStep::Expire => return Ok(Progress::Done),
                Outcome::Done(backup) => backup.ok_or_else(|| {
                    rejected("the object store has lost the volume; run `dujiang app restore`")
                })?,
            };

        let oldest = cluster.now() - retention(task::repository(cluster)?.schedule);
        let backups = &mut volume.status.backups;
        state.expired = backups
            .extract_if(.., |backup| backup.time < oldest)
            .collect();
        backups.push(backup.clone());
        volume.status.backup_failure = None;
        ctx.txn.save(&volume)?;

        operation
            .status
            .log("verified", task::describe(&backup), cluster.now());
        state.backup = Some(backup);
        Ok(Progress::Done)
    }
}
