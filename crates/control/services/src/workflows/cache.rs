//! The workflows `backup-cache` and `restore-cache`. They have the steps and the tasks of a service's backup and restore,
//! and the host of the durable cache's primary runs the tasks.

use dujiang_access::Action;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::backup::file_backup::FileBackup;
use dujiang_api::deletion::FinalBackupSpec;
use dujiang_api::operation::Operation;
use dujiang_api::storage::cache::{
    BackupCache, Cache, CacheReport, DurableCacheSpec, RestoreCache,
};
use dujiang_api::{Kind as _, Object};
use dujiang_assignment::member_task::{MemberAction, MemberTask};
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
use dujiang_types::versioned_secret::VersionedSecret;
use dujiang_workflow::{Progress, Step};

use super::backup::{BackupState, BackupStep, BackupWorkflow};
use super::restore::{CLOSE_INTERVAL, RestoreStep, RestoreWorkflow};
use super::task::{self, MEMBER_TIMEOUT, Outcome};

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

    const STEPS: &'static [Step<RestoreStep>] = RestoreWorkflow::STEPS;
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
            RestoreStep::Verify => verify(&ctx.cluster, cache, backup, source_uid, operation).await,
            RestoreStep::SaveCurrent => save_current(ctx, params, cache, operation).await,
            RestoreStep::Restore => restore(ctx, cache, backup, source_uid, operation).await,
        }
    }
}

async fn require_cache(cluster: &Cluster, id: &AppId) -> ApiResult<Cache> {
    let application = cluster.require::<ApplicationSpec>(id.as_str()).await?;
    require_live(&application.metadata)?;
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

fn check_complete(cache: &Cache) -> ApiResult<()> {
    if cache.status.is_incomplete {
        return Err(rejected(
            "a restore has not completed, so there is nothing to back up; run the restore again with --discard-current",
        ));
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

/// The fresh report of the server that has been promoted in the cache's current epoch.
fn primary_report(cluster: &Cluster, cache: &Cache) -> Option<CacheReport> {
    let status = &cache.status;
    let host = status
        .primary
        .as_ref()
        .filter(|host| cluster.is_reporting(host))?;
    let id = AppId::new(cache.id()).ok()?;

    let observed = cluster.observed();
    let report = observed.agents.get(host)?.report.caches.get(&id)?;
    (report.is_open && report.marker.epoch == status.epoch).then(|| report.clone())
}

/// Starts or polls the task that performs `action` for the operation's current step. With `source_uid`, the action
/// reads the backup of the purged cache with that UID.
async fn poll(
    cluster: &Cluster,
    operation: &mut Operation,
    cache: &Cache,
    action: MemberAction,
    source_uid: Option<String>,
) -> ApiResult<Outcome> {
    let step = task::current_step(operation)?;
    let host = match tasks::host_of_part(cluster, operation, &step).await? {
        Some(host) => Some(host),
        None => primary_report(cluster, cache).and(cache.status.primary.clone()),
    };
    let Some((host, server)) = host.and_then(|host| cache.status.members.get_key_value(&host))
    else {
        if is_overdue(cluster, operation) {
            let cause =
                "the cache has no primary; start the operation again once the cache is ready";
            return Ok(Outcome::Failed(cause.to_owned()));
        }
        wait(operation, "waiting for the cache's primary", cluster.now());
        return Ok(Outcome::Running);
    };

    let request = MemberTask {
        application: AppId::new(cache.id()).map_err(ApiError::internal)?,
        uid: cache.spec.application_uid.clone(),
        source_uid,
        is_cache: true,
        address: server.address,
        volume: 0,
        repository: Some(file_backups::repository(cluster)?),
        passwords: VersionedSecret::default(),
        action,
    };
    task::poll_on(cluster, operation, host, request).await
}

/// Whether the current step has waited too long for the primary.
fn is_overdue(cluster: &Cluster, operation: &Operation) -> bool {
    let step = operation.status.step.as_ref();
    step.is_some_and(|step| step.since + MEMBER_TIMEOUT < cluster.now())
}

/// Starts or polls a backup. Once the backup has passed its test restore, returns it, for the caller to store in `cache`.
async fn take_backup(
    cluster: &Cluster,
    cache: &mut Cache,
    operation: &mut Operation,
) -> ApiResult<Option<FileBackup>> {
    check_complete(cache)?;

    match poll(cluster, operation, cache, MemberAction::BackUp, None).await? {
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
    poll(cluster, operation, cache, action, None)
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
    match poll(cluster, operation, &cache, action, source_uid).await? {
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

async fn restore(
    ctx: &mut Context,
    mut cache: Cache,
    backup: FileBackup,
    source_uid: Option<String>,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let cluster = &ctx.cluster;
    if !cache.status.is_incomplete {
        cache.status.is_incomplete = true;
        cache = cluster.save(cache).await?;
    }

    let action = MemberAction::Restore(backup);
    match poll(cluster, operation, &cache, action, source_uid).await? {
        Outcome::Running => return Ok(Progress::Waiting),
        Outcome::Succeeded(outcome) => {
            operation
                .status
                .log("completed", outcome.summary, cluster.now());
            cache.status.is_incomplete = false;
            ctx.txn.save(&cache)?;
        }
        // There is nothing to undo. The cache stays locked until a restore succeeds.
        Outcome::Failed(cause) => operation.status.fail("failed", cause, cluster.now()),
    }
    Ok(Progress::Done)
}
