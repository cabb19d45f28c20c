//! The workflows `backup-cache` and `restore-cache`. They have the steps and the tasks of a service's backup and restore,
//! and the host of the durable cache's primary runs the tasks.

use dujiang_access::Action;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::backup::file_backup::FileBackup;
use dujiang_api::deletion::FinalBackupSpec;
use dujiang_api::operation::Operation;
use dujiang_api::storage::cache::{BackupCache, Cache, DurableCacheSpec, RestoreCache};
use dujiang_api::{Kind as _, Object};
use dujiang_assignment::member_task::MemberAction;
use dujiang_control_core::Cluster;
use dujiang_control_core::backup_history::retention;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::deletion::{awaits_final_backup, final_backups, require_live};
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::operations::{Admission, Context, Execution, Lock, Workflow, wait};
use dujiang_databases::file_backups::{self, BACKUPS_MAX};
use dujiang_hosts::tasks;
use dujiang_types::AppId;
use dujiang_types::version::Feature;
use dujiang_workflow::{Progress, Step};

use super::backup::{BackupState, BackupStep, BackupWorkflow};
use super::restore::{CLOSE_INTERVAL, RestoreStep, RestoreWorkflow, replace_keys};
use super::task::{self, Outcome, check_complete, is_overdue, primary_report};

pub(super) struct BackupCacheWorkflow;

impl Workflow for BackupCacheWorkflow {
    type Params = BackupCache;
    type Step = BackupStep;
    type State = BackupState;

    const STEPS: &'static [Step<BackupStep>] = BackupWorkflow::STEPS;
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = BackupWorkflow::ACTION;
    const EVIDENCE: bool = false;

    fn locks(_: &ResourceCache, params: &BackupCache) -> Vec<Lock> {
        vec![task::lock(&params.application)]
    }

    async fn admit(ctx: &mut Context, _: &Caller, params: &BackupCache) -> ApiResult<Admission> {
        ctx.cluster.check_feature(Feature::CacheBackup)?;
        let cache = require_cache(&ctx.cluster, &params.application).await?;
        file_backups::repository(&ctx.cluster)?;
        check_room(&cache)?;
        check_complete(&cache)?;

        Ok(Admission::harmless(format!(
            "back up the durable cache of {}",
            cache.name()
        )))
    }

    #[warn(clippy::wildcard_enum_match_arm)]
    async fn run(
        ctx: &mut Context,
        params: &BackupCache,
        step: BackupStep,
        operation: &mut Operation,
        state: &mut BackupState,
    ) -> ApiResult<Progress> {
        let id = params.application.as_str();
        let application = ctx.cluster.require::<ApplicationSpec>(id).await?;
        if !awaits_final_backup(&application.metadata) {
            require_live(&application.metadata)?;
        }

        let cache = stored_cache(&ctx.cluster, &params.application).await?;
        match step {
            BackupStep::BackUp => back_up(ctx, cache, operation, state).await,
            BackupStep::Expire => expire(&ctx.cluster, &cache, operation, state).await,
        }
    }
}

pub(super) struct RestoreCacheWorkflow;

impl Workflow for RestoreCacheWorkflow {
    type Params = RestoreCache;
    type Step = RestoreStep;
    type State = ();

    /// A cache has no log, and so no step `rewind`.
    const STEPS: &'static [Step<RestoreStep>] = RestoreWorkflow::STEPS.split_at(1).1;
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = RestoreWorkflow::ACTION;

    fn locks(_: &ResourceCache, params: &RestoreCache) -> Vec<Lock> {
        vec![task::lock(&params.application)]
    }

    async fn admit(
        ctx: &mut Context,
        caller: &Caller,
        params: &RestoreCache,
    ) -> ApiResult<Admission> {
        ctx.cluster.check_feature(Feature::CacheBackup)?;
        let cache = require_cache(&ctx.cluster, &params.application).await?;
        let (FileBackup { time, .. }, record) = find_backup(&ctx.cluster, &cache, &params.backup)?;
        if let Some(record) = record
            && !ctx.is_approval
        {
            final_backups::authorize(&ctx.cluster, caller, &record)?;
        }

        let id = &params.backup;
        let name = cache.name();

        Ok(Admission::new(if params.discard_current {
            format!(
                "replace the durable cache of {name} by the backup {id} of {time}, and discard the current data"
            )
        } else {
            check_room(&cache)?;
            check_complete(&cache)?;
            format!("replace the durable cache of {name} by the backup {id} of {time}")
        }))
    }

    #[warn(clippy::wildcard_enum_match_arm)]
    async fn run(
        ctx: &mut Context,
        params: &RestoreCache,
        step: RestoreStep,
        operation: &mut Operation,
        (): &mut (),
    ) -> ApiResult<Progress> {
        let cache = require_cache(&ctx.cluster, &params.application).await?;
        let (backup, record) = find_backup(&ctx.cluster, &cache, &params.backup)?;
        let source_uid = record.map(|record| record.spec.uid);

        match step {
            RestoreStep::Rewind => Ok(Progress::Done),
            RestoreStep::Verify => verify(&ctx.cluster, cache, backup, source_uid, operation).await,
            RestoreStep::SaveCurrent => save_current(ctx, params, cache, operation).await,
            RestoreStep::Restore => replace_keys(ctx, cache, backup, source_uid, operation).await,
        }
    }
}

async fn require_cache(cluster: &Cluster, id: &AppId) -> ApiResult<Cache> {
    let application = cluster.require::<ApplicationSpec>(id.as_str()).await?;
    require_live(&application.metadata)?;
    if application.spec.shares_cache() {
        return Err(rejected(
            "the cache belongs to a service; use `dujiang service backup` and `dujiang service restore`",
        ));
    }
    stored_cache(cluster, id).await
}

async fn stored_cache(cluster: &Cluster, id: &AppId) -> ApiResult<Cache> {
    let cache = cluster
        .resources
        .get::<DurableCacheSpec>(id.as_str())
        .await?;
    cache.ok_or_else(|| rejected("the application has no durable cache"))
}

fn check_room(cache: &Cache) -> ApiResult<()> {
    if cache.status.backups.len() >= BACKUPS_MAX {
        return Err(rejected(format!(
            "the cache has {BACKUPS_MAX} backups; wait until the oldest expires"
        )));
    }
    Ok(())
}

/// The cache's own backup with this ID, or else the final backup with this name, together with its record.
fn find_backup(
    cluster: &Cluster,
    cache: &Cache,
    id: &str,
) -> ApiResult<(FileBackup, Option<Object<FinalBackupSpec>>)> {
    let mut backups = cache.status.backups.iter();
    if let Some(backup) = backups.find(|backup| backup.id == id) {
        return Ok((backup.clone(), None));
    }

    let resources = cluster.unguarded_snapshot();
    match final_backups::find(&resources, cache.id(), id) {
        Some(record) if record.spec.source_kind == DurableCacheSpec::KIND => {
            Ok((record.spec.backup.clone(), Some(record.clone())))
        }
        _ => Err(rejected(format!(
            "the cache has no backup {id}; `dujiang app cache backups` lists its backups"
        ))),
    }
}

/// Starts or polls a backup. Once the backup has passed its test restore, returns it, for the caller to store in `cache`.
async fn take_backup(
    cluster: &Cluster,
    cache: &mut Cache,
    operation: &mut Operation,
) -> ApiResult<Option<FileBackup>> {
    match task::poll_cache(cluster, operation, cache, MemberAction::BackUp, None).await? {
        Outcome::Running => Ok(None),
        Outcome::Failed(cause) => Err(backup_failure(cluster, cache.clone(), cause).await),
        Outcome::Succeeded(outcome) => {
            cache.status.backup_failure = None;
            task::verified_backup(cluster, operation, outcome).map(Some)
        }
    }
}

/// Waits until applications are locked out, and then backs up the keys that the restore will replace.
async fn save_current(
    ctx: &mut Context,
    params: &RestoreCache,
    mut cache: Cache,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let cluster = &ctx.cluster.clone();
    let step = task::current_step(operation)?;
    let has_begun = tasks::host_of_part(cluster, operation, &step)
        .await?
        .is_some();
    let is_locked = cache.status.is_closed
        && primary_report(cluster, &cache).is_some_and(|report| report.is_locked);
    if !has_begun && !is_locked {
        if is_overdue(cluster, operation) {
            return Err(rejected(
                "the cache's primary has not locked applications out, so nothing was restored; see `dujiang get caches`",
            ));
        }

        ctx.retry_after = Some(CLOSE_INTERVAL);
        return Ok(wait(
            operation,
            "waiting until the cache refuses applications",
            cluster.now(),
        ));
    }
    if params.discard_current {
        return Ok(Progress::Done);
    }

    let Some(mut backup) = take_backup(cluster, &mut cache, operation).await? else {
        return Ok(Progress::Waiting);
    };
    let reason = format!("to undo this restore, restore the backup {}", backup.id);
    operation.status.log("saved", reason, cluster.now());

    backup.replaced_at = Some(cluster.now());
    cache.status.backups.push(backup);
    ctx.txn.save(&cache)?;
    Ok(Progress::Done)
}

/// Records in the cache's status why a backup or a test restore has failed, and returns the error for the step.
async fn backup_failure(cluster: &Cluster, mut cache: Cache, cause: String) -> ApiError {
    // A failed step discards its transaction, so this write cannot be part of it.
    if cache.status.backup_failure.as_ref() != Some(&cause) {
        cache.status.backup_failure = Some(cause.clone());
        if let Err(error) = cluster.save(cache).await {
            return error;
        }
    }
    rejected(cause)
}

async fn back_up(
    ctx: &mut Context,
    mut cache: Cache,
    operation: &mut Operation,
    state: &mut BackupState,
) -> ApiResult<Progress> {
    let cluster = &ctx.cluster.clone();
    let Some(backup) = take_backup(cluster, &mut cache, operation).await? else {
        return Ok(Progress::Waiting);
    };
    let oldest = cluster.now() - retention(file_backups::repository(cluster)?.schedule);
    let backups = &mut cache.status.backups;
    state.expired = backups
        .extract_if(.., |backup| backup.time < oldest)
        .collect();
    state.backup = Some(backup.clone());
    backups.push(backup);

    ctx.txn.save(&cache)?;
    Ok(Progress::Done)
}

async fn expire(
    cluster: &Cluster,
    cache: &Cache,
    operation: &mut Operation,
    state: &BackupState,
) -> ApiResult<Progress> {
    if state.expired.is_empty() {
        return Ok(Progress::Done);
    }

    let action = MemberAction::Forget(state.expired.clone());
    task::poll_cache(cluster, operation, cache, action, None)
        .await?
        .progress()
}

async fn verify(
    cluster: &Cluster,
    cache: Cache,
    backup: FileBackup,
    source_uid: Option<String>,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let action = MemberAction::Verify(backup);
    match task::poll_cache(cluster, operation, &cache, action, source_uid).await? {
        Outcome::Running => Ok(Progress::Waiting),
        Outcome::Succeeded(outcome) => {
            operation
                .status
                .log("verified", outcome.summary, cluster.now());
            Ok(Progress::Done)
        }
        Outcome::Failed(cause) => Err(backup_failure(cluster, cache, cause).await),
    }
}
