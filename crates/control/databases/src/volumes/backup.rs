//! The `backup-volume` workflow: backs up an application's volume and bucket, and removes their expired backups.

use dujiang_access::Action;
use dujiang_api::Object;
use dujiang_api::backup::file_backup::FileBackup;
use dujiang_api::operation::Operation;
use dujiang_api::operation::command::BackupVolume;
use dujiang_api::storage::bucket::{BucketBacked, BucketPhase, BucketSpec, storage_uid};
use dujiang_api::storage::object_store::{OBJECT_STORE, ObjectStoreSpec};
use dujiang_api::storage::replicated_volume::ReplicatedVolumeSpec;
use dujiang_assignment::volume_task::VolumeAction;
use dujiang_control_core::backup_history::retention;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_control_core::operations::{Admission, Context, Execution, Lock, Workflow};
use dujiang_workflow::{Progress, Step};
use serde::{Deserialize, Serialize};

use super::restore::archive;
use super::task::{self, COPY_TIMEOUT_S, Outcome, Sources};
use crate::file_backups::{BACKUPS_MAX, repository};

const NOTHING_TO_BACK_UP: &str =
    "the application has no volume or bucket to back up; for a database, run `dujiang db backup`";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BackupStep {
    BackUp,
    Expire,
    BackUpBucket,
    ExpireBucket,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct BackupState {
    /// The new backup of the volume.
    backup: Option<FileBackup>,
    bucket_backup: Option<FileBackup>,
    /// The backups that the last step has removed from the status, and that the next step removes from the repository.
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
        Step::new(BackupStep::BackUpBucket, "backup-bucket").timeout_s(COPY_TIMEOUT_S),
        Step::new(BackupStep::ExpireBucket, "expire-bucket").timeout_s(COPY_TIMEOUT_S),
    ];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::ApplicationsBackup);
    const EVIDENCE: bool = false;

    fn locks(_: &ResourceCache, params: &BackupVolume) -> Vec<Lock> {
        vec![task::lock(&params.application)]
    }

    async fn admit(ctx: &mut Context, _: &Caller, params: &BackupVolume) -> ApiResult<Admission> {
        let volume = admit::<ReplicatedVolumeSpec>(ctx, params).await?;
        let bucket = admit::<BucketSpec>(ctx, params).await?;

        let summaries: Vec<String> = volume.into_iter().chain(bucket).collect();
        if summaries.is_empty() {
            return Err(rejected(NOTHING_TO_BACK_UP));
        }
        Ok(Admission::harmless(summaries.join("; ")))
    }

    #[warn(clippy::wildcard_enum_match_arm)]
    async fn run(
        ctx: &mut Context,
        params: &BackupVolume,
        step: BackupStep,
        operation: &mut Operation,
        state: &mut BackupState,
    ) -> ApiResult<Progress> {
        match step {
            BackupStep::BackUp => {
                // Replaced copies come first, so that the new backups are the latest ones of both resources.
                if archive_leftover::<ReplicatedVolumeSpec>(ctx, params, operation).await?
                    || archive_leftover::<BucketSpec>(ctx, params, operation).await?
                {
                    return Ok(Progress::Waiting);
                }
                back_up::<ReplicatedVolumeSpec>(ctx, params, operation, state).await
            }
            BackupStep::Expire => {
                expire::<ReplicatedVolumeSpec>(ctx, params, operation, state).await
            }
            BackupStep::BackUpBucket => back_up::<BucketSpec>(ctx, params, operation, state).await,
            // The resources have been erased since the admission.
            BackupStep::ExpireBucket if state.backup.is_none() && state.bucket_backup.is_none() => {
                Err(rejected(NOTHING_TO_BACK_UP))
            }
            BackupStep::ExpireBucket => expire::<BucketSpec>(ctx, params, operation, state).await,
        }
    }
}

/// The application's volume or bucket; `None` if the application has none, or the request skips it.
async fn selected<K: BucketBacked>(
    ctx: &Context,
    params: &BackupVolume,
) -> ApiResult<Option<Object<K>>> {
    let is_skipped = if task::is_bucket::<K>() {
        params.skip_bucket
    } else {
        params.skip_volume
    };
    if is_skipped {
        return Ok(None);
    }

    let resources = &ctx.cluster.resources;
    let stored = resources.get::<K>(params.application.as_str()).await?;
    Ok(stored.filter(|files| files.status.phase != BucketPhase::Erasing))
}

async fn admit<K: BucketBacked>(ctx: &Context, params: &BackupVolume) -> ApiResult<Option<String>> {
    let Some(files) = selected::<K>(ctx, params).await? else {
        return Ok(None);
    };
    repository(&ctx.cluster)?;

    if files.status.backups.len() >= BACKUPS_MAX {
        return Err(rejected(format!(
            "the {} has {BACKUPS_MAX} backups; wait until the oldest expires",
            K::FIELD
        )));
    }
    Ok(Some(task::summary(&files)))
}

/// Advances the backup of a copy that a restore has replaced, but has failed to archive. Returns whether there is such a
/// copy.
async fn archive_leftover<K: BucketBacked>(
    ctx: &mut Context,
    params: &BackupVolume,
    operation: &mut Operation,
) -> ApiResult<bool> {
    let Some(files) = selected::<K>(ctx, params).await? else {
        return Ok(false);
    };
    let mut copies = files.status.inactive_copies.iter();
    let Some((uid, _)) = copies.find(|(_, phase)| **phase == BucketPhase::Active) else {
        return Ok(false);
    };

    let uid = uid.clone();
    archive(ctx, files, uid, operation).await.map(|_| true)
}

async fn back_up<K: BucketBacked>(
    ctx: &mut Context,
    params: &BackupVolume,
    operation: &mut Operation,
    state: &mut BackupState,
) -> ApiResult<Progress> {
    let Some(mut files) = selected::<K>(ctx, params).await? else {
        return Ok(Progress::Done);
    };

    let cluster = &ctx.cluster.clone();
    let store = cluster.require::<ObjectStoreSpec>(OBJECT_STORE).await?;
    if files.status.is_lost(&store) {
        return Err(rejected(
            "the object store was replaced, and this data awaits its restore",
        ));
    }

    let uid = storage_uid(&files);
    let mut backup = match task::poll(
        cluster,
        operation,
        &files,
        uid,
        VolumeAction::BackUp,
        Sources::default(),
    )
    .await?
    {
        Outcome::Running => return Ok(Progress::Waiting),
        Outcome::Done(backup) => backup.ok_or_else(|| {
            rejected(
                "the object store has lost the volume; run `dujiang app restore --restore-volume`",
            )
        })?,
    };

    // The bucket's backup gets the time of the volume's backup, so that a restore to that time selects both.
    let last = files.status.backups.last();
    if let Some(of_volume) = &state.backup
        && last.is_none_or(|last| last.time < of_volume.time)
    {
        backup.read_at = Some(backup.time);
        backup.time = of_volume.time;
    }

    let oldest = cluster.now() - retention(repository(cluster)?.schedule);
    let backups = &mut files.status.backups;
    state.expired = backups
        .extract_if(.., |backup| backup.time < oldest)
        .collect();
    backups.push(backup.clone());
    files.status.backup_failure = None;
    ctx.txn.save(&files)?;

    operation
        .status
        .log("verified", task::describe(&backup), cluster.now());
    if task::is_bucket::<K>() {
        state.bucket_backup = Some(backup);
    } else {
        state.backup = Some(backup);
    }
    Ok(Progress::Done)
}

async fn expire<K: BucketBacked>(
    ctx: &Context,
    params: &BackupVolume,
    operation: &Operation,
    state: &BackupState,
) -> ApiResult<Progress> {
    let files = match selected::<K>(ctx, params).await? {
        Some(files) if !state.expired.is_empty() => files,
        _ => return Ok(Progress::Done),
    };

    let action = VolumeAction::Forget(state.expired.clone());
    match task::poll(
        &ctx.cluster,
        operation,
        &files,
        storage_uid(&files),
        action,
        Sources::default(),
    )
    .await?
    {
        Outcome::Running => Ok(Progress::Waiting),
        Outcome::Done(_) => Ok(Progress::Done),
    }
}
