//! The `restore-service` workflow: tests a backup, closes the service, saves the current data, and only then replaces
//! that data.

use std::time::Duration;

use dujiang_access::Action;
use dujiang_api::Object;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::application::member_set::DataScript;
use dujiang_api::backup::file_backup::FileBackup;
use dujiang_api::deletion::FinalBackupSpec;
use dujiang_api::operation::Operation;
use dujiang_api::service::RestoreService;
use dujiang_api::storage::cache::{Cache, DurableCacheSpec};
use dujiang_assignment::member_task::MemberAction;
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::deletion::final_backups;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::operations::{Admission, Context, Execution, Lock, Workflow, wait};
use dujiang_types::version::Feature;
use dujiang_workflow::{Progress, Step};
use jiff::{SignedDuration, Timestamp};

use super::backup::{check_room, take_backup};
use super::owner::Owner;
use super::task::{self, COPY_TIMEOUT_S, MEMBER_TIMEOUT, Outcome, primary_report};
use crate::members::CLOSED_STEPS;
use crate::observation::{ObservedMember, observe};

/// How often the reports are examined while the members close.
pub(super) const CLOSE_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RestoreStep {
    Rewind,
    Verify,
    SaveCurrent,
    Restore,
}

pub(super) struct RestoreWorkflow;

impl Workflow for RestoreWorkflow {
    type Params = RestoreService;
    type Step = RestoreStep;
    type State = ();

    const STEPS: &'static [Step<RestoreStep>] = &[
        Step::new(RestoreStep::Rewind, "rewind").timeout_s(COPY_TIMEOUT_S),
        Step::new(RestoreStep::Verify, "verify").timeout_s(COPY_TIMEOUT_S),
        Step::new(RestoreStep::SaveCurrent, CLOSED_STEPS[0]).timeout_s(COPY_TIMEOUT_S),
        Step::new(RestoreStep::Restore, CLOSED_STEPS[1])
            .timeout_s(COPY_TIMEOUT_S)
            .point_of_no_return(),
    ];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::DatabasesTransfer);

    fn locks(_: &ResourceCache, params: &RestoreService) -> Vec<Lock> {
        vec![task::lock(&params.service)]
    }

    async fn admit(
        ctx: &mut Context,
        caller: &Caller,
        params: &RestoreService,
    ) -> ApiResult<Admission> {
        if params.backup.is_empty() == params.time.is_none() {
            return Err(ApiError::invalid("name either a backup or a time"));
        }
        if let Some(time) = target_time(params) {
            return admit_time(&ctx.cluster, params, time).await;
        }

        let owner =
            task::require_script(&ctx.cluster, &params.service, DataScript::Restore).await?;
        let (FileBackup { time, .. }, record) = find_backup(&ctx.cluster, &owner, params)?;
        if let Some(record) = record {
            ctx.cluster.check_feature(Feature::FinalBackupRestore)?;
            if !ctx.is_approval {
                final_backups::authorize(&ctx.cluster, caller, &record)?;
            }
        }

        let id = &params.backup;
        let name = owner.name();

        Ok(Admission::new(if params.discard_current {
            format!(
                "replace the data of {name} by the backup {id} of {time}, and discard the current data"
            )
        } else {
            check_room(&owner)?;
            format!("replace the data of {name} by the backup {id} of {time}")
        }))
    }

    #[warn(clippy::wildcard_enum_match_arm)]
    async fn run(
        ctx: &mut Context,
        params: &RestoreService,
        step: RestoreStep,
        operation: &mut Operation,
        (): &mut (),
    ) -> ApiResult<Progress> {
        match step {
            RestoreStep::Rewind => rewind(ctx, params, operation).await,
            RestoreStep::Verify => verify(&ctx.cluster, params, operation).await,
            RestoreStep::SaveCurrent => save_current(ctx, params, operation).await,
            RestoreStep::Restore => restore(ctx, params, operation).await,
        }
    }
}

/// The requested time in whole seconds.
fn target_time(params: &RestoreService) -> Option<Timestamp> {
    let time = params.time?;
    Some(time - SignedDuration::from_nanos(time.subsec_nanosecond().into()))
}

async fn admit_time(
    cluster: &Cluster,
    params: &RestoreService,
    time: Timestamp,
) -> ApiResult<Admission> {
    cluster.check_feature(Feature::ServiceRewind)?;
    let owner = task::require_script(cluster, &params.service, DataScript::Rewind).await?;
    if time > cluster.now() {
        return Err(rejected(format!("{time} is in the future")));
    }
    base_backup(&owner, time)?;
    check_room(&owner)?;

    let name = owner.name();
    Ok(Admission::new(if params.discard_current {
        format!("replace the data of {name} by its data of {time}, and discard the current data")
    } else {
        format!("replace the data of {name} by its data of {time}")
    }))
}

/// The newest backup that is not later than `time`.
fn base_backup(owner: &Owner, time: Timestamp) -> ApiResult<FileBackup> {
    let earlier = owner.backups().iter().filter(|backup| backup.time <= time);
    earlier
        .max_by_key(|backup| backup.time)
        .cloned()
        .ok_or_else(|| {
            rejected(format!(
                "{} has no backup before {time}; `dujiang service backups` lists its backups",
                owner.name()
            ))
        })
}

/// Adds a backup of the requested time to the owner's backups, while the service still serves. The later steps restore
/// that backup like any other.
async fn rewind(
    ctx: &mut Context,
    params: &RestoreService,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let Some(time) = target_time(params) else {
        return Ok(Progress::Done);
    };
    let cluster = &ctx.cluster.clone();
    let mut owner = task::require_script(cluster, &params.service, DataScript::Rewind).await?;
    let base = base_backup(&owner, time)?;
    if base.time == time {
        return Ok(Progress::Done);
    }

    let action = MemberAction::Rewind { base, time };
    match task::poll(cluster, operation, &params.service, action).await? {
        Outcome::Succeeded(outcome) => {
            let backup = task::verified_backup(cluster, operation, outcome)?;
            let backups = owner.backups_mut();
            backups.insert(backups.partition_point(|other| other.time < time), backup);
            owner.save(&mut ctx.txn)?;
            Ok(Progress::Done)
        }
        unfinished => unfinished.progress(),
    }
}

/// The owner's backup with the requested ID or time, or else the final backup with that name, together with its record.
fn find_backup(
    cluster: &Cluster,
    owner: &Owner,
    params: &RestoreService,
) -> ApiResult<(FileBackup, Option<Object<FinalBackupSpec>>)> {
    let (id, time) = (params.backup.as_str(), target_time(params));
    let mut backups = owner.backups().iter();
    if let Some(backup) = backups.find(|backup| backup.id == id || Some(backup.time) == time) {
        return Ok((backup.clone(), None));
    }

    let cache = cluster.unguarded_snapshot();
    match final_backups::find(&cache, owner.id(), id) {
        Some(record) => {
            owner.check_source(id, &record.spec)?;
            Ok((record.spec.backup.clone(), Some(record.clone())))
        }
        None => Err(rejected(format!(
            "{} has no backup {id}; `dujiang service backups` lists its backups",
            owner.name()
        ))),
    }
}

/// Backs up the data that the restore will replace, so that another restore can undo this one.
async fn save_current(
    ctx: &mut Context,
    params: &RestoreService,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    if params.discard_current {
        return Ok(Progress::Done);
    }

    // A write after the backup's snapshot would be acknowledged, and then be in no backup.
    let application = ctx
        .cluster
        .require::<ApplicationSpec>(params.service.as_str())
        .await?;
    let members = observe(&ctx.cluster, &application);
    let mut reports = members.iter().filter_map(ObservedMember::report);
    if reports.any(|report| report.health.serves(false)) {
        let now = ctx.cluster.now();
        let step = operation.status.step.as_ref();
        if step.is_some_and(|step| step.since + MEMBER_TIMEOUT < now) {
            return Err(rejected(
                "a member still accepts applications, so nothing was restored; run `dujiang service restart`, and start the operation again",
            ));
        }

        ctx.retry_after = Some(CLOSE_INTERVAL);
        return Ok(wait(
            operation,
            "waiting until the members refuse applications",
            now,
        ));
    }

    let Some(mut owner) = take_backup(ctx, &params.service, operation).await? else {
        return Ok(Progress::Waiting);
    };

    if let Some(backup) = owner.backups_mut().last_mut() {
        backup.replaced_at = Some(ctx.cluster.now());
        let reason = format!("to undo this restore, restore the backup {}", backup.id);
        operation.status.log("saved", reason, ctx.cluster.now());
    }
    owner.save(&mut ctx.txn)?;
    Ok(Progress::Done)
}

/// Starts or polls the task that performs `action` on the chosen backup.
async fn poll_script(
    cluster: &Cluster,
    params: &RestoreService,
    operation: &mut Operation,
    action: fn(FileBackup) -> MemberAction,
) -> ApiResult<(Owner, Outcome)> {
    let owner = task::require_script(cluster, &params.service, DataScript::Restore).await?;
    let (backup, record) = find_backup(cluster, &owner, params)?;
    let source_uid = record.map(|record| record.spec.uid);

    let outcome = task::poll_from(
        cluster,
        operation,
        &params.service,
        action(backup),
        source_uid,
    )
    .await?;
    Ok((owner, outcome))
}

async fn verify(
    cluster: &Cluster,
    params: &RestoreService,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let (owner, outcome) = poll_script(cluster, params, operation, MemberAction::Verify).await?;
    match outcome {
        Outcome::Running => Ok(Progress::Waiting),
        Outcome::Succeeded(outcome) => {
            operation
                .status
                .log("verified", outcome.summary, cluster.now());
            Ok(Progress::Done)
        }
        Outcome::Failed(cause) => Err(task::backup_failure(cluster, owner, cause).await),
    }
}

async fn restore(
    ctx: &mut Context,
    params: &RestoreService,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let cluster = &ctx.cluster.clone();
    let id = &params.service;
    if let Some(cache) = cluster
        .resources
        .get::<DurableCacheSpec>(id.as_str())
        .await?
    {
        let owner = task::require_script(cluster, id, DataScript::Restore).await?;
        let (backup, record) = find_backup(cluster, &owner, params)?;
        let source_uid = record.map(|record| record.spec.uid);
        return replace_keys(ctx, cache, backup, source_uid, operation).await;
    }

    let (_, outcome) = poll_script(cluster, params, operation, MemberAction::Restore).await?;
    // After a failure there is nothing to undo. The class keeps half-restored data closed until a restore succeeds.
    Ok(outcome.conclude(cluster, operation))
}

/// Replaces the keys of a durable cache. The cache stays locked from then on, until a restore has succeeded.
pub(super) async fn replace_keys(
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

    // The restore of a service has closed only the members so far.
    let is_open = primary_report(cluster, &cache).is_some_and(|report| !report.is_locked);
    if is_open {
        ctx.retry_after = Some(CLOSE_INTERVAL);
        return Ok(Progress::Waiting);
    }

    let action = MemberAction::Restore(backup);
    match task::poll_cache(cluster, operation, &cache, action, source_uid).await? {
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
