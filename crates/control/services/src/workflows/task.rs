//! Runs the task of an operation on the host of a member that can commit, or of a durable cache's primary.

use dujiang_api::application::member_set::DataScript;
use dujiang_api::application::{Application, ApplicationSpec};
use dujiang_api::backup::file_backup::FileBackup;
use dujiang_api::operation::Operation;
use dujiang_api::service::ServiceSpec;
use dujiang_api::storage::cache::{Cache, CacheReport, DurableCacheSpec};
use dujiang_assignment::member_task::{MemberAction, MemberOutcome, MemberTask};
use dujiang_assignment::{TaskState, Work};
use dujiang_control_core::Cluster;
use dujiang_control_core::deletion::{awaits_final_backup, require_live};
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::operations::{Lock, wait};
use dujiang_databases::file_backups;
use dujiang_hosts::tasks;
use dujiang_store::Txn;
use dujiang_types::version::Feature;
use dujiang_types::versioned_secret::VersionedSecret;
use dujiang_types::{AppId, HostId, ObjectMeta};
use dujiang_workflow::Progress;
use jiff::SignedDuration;

use super::owner::Owner;
use crate::observation::{ObservedMember, observe};

/// The timeout of a step that copies all data of a service, in seconds.
pub(super) const COPY_TIMEOUT_S: u64 = 12 * 3_600;
/// How long a step waits for a member that can run its script.
pub(super) const MEMBER_TIMEOUT: SignedDuration = SignedDuration::from_mins(2);

/// The lock that lets one operation at a time read or replace a service's data.
pub(super) fn lock(service: &AppId) -> Lock {
    Lock::exclusive("service-data", service.as_str())
}

/// Reads the service with this id, or else the application with its own members. Fails if the members have no such
/// script, or if their owner is deleted and needs no final backup. Only a service can import.
pub(super) async fn require_script(
    cluster: &Cluster,
    id: &AppId,
    script: DataScript,
) -> ApiResult<Owner> {
    let application = Box::new(cluster.require::<ApplicationSpec>(id.as_str()).await?);
    let members = application.spec.members.as_ref();
    let has_script = members.is_some_and(|members| !members.scripts.command(script).is_empty())
        || application.spec.shares_cache()
            && !matches!(script, DataScript::Import | DataScript::Rewind);
    let check_live = |metadata: &ObjectMeta| {
        if script == DataScript::Backup && awaits_final_backup(metadata) {
            return Ok(());
        }
        require_live(metadata)
    };

    if members.is_some()
        && application.spec.service_generation.is_none()
        && script != DataScript::Import
    {
        cluster.check_feature(Feature::MemberBackup)?;
        check_live(&application.metadata)?;
        if !has_script && script == DataScript::Rewind {
            return Err(rejected(
                "the members have no script `rewind`; restore a backup instead",
            ));
        }
        if !has_script {
            return Err(rejected(format!(
                "{} has no scripts for backups; add `backup`, `verify` and `restore` to `members.scripts`",
                application.name()
            )));
        }
        return Ok(Owner::Application(application));
    }

    let service = cluster.require::<ServiceSpec>(id.as_str()).await?;
    check_live(&service.metadata)?;
    if !has_script {
        return Err(rejected(format!(
            "the class {} does not support this operation",
            service.spec.class
        )));
    }
    Ok(Owner::Service(Box::new(service)))
}

/// The state of a script's task.
pub(super) enum Outcome {
    Running,
    Succeeded(MemberOutcome),
    Failed(String),
}

impl Outcome {
    /// The result of a step that only waits for the task. The task's failure fails the step.
    pub(super) fn progress(self) -> ApiResult<Progress> {
        match self {
            Self::Running => Ok(Progress::Waiting),
            Self::Succeeded(_) => Ok(Progress::Done),
            Self::Failed(cause) => Err(rejected(cause)),
        }
    }

    /// The result of a last step that replaces a service's data. The task's failure ends the operation without an undo.
    pub(super) fn conclude(self, cluster: &Cluster, operation: &mut Operation) -> Progress {
        match self {
            Self::Running => return Progress::Waiting,
            Self::Succeeded(outcome) => {
                operation
                    .status
                    .log("completed", outcome.summary, cluster.now());
            }
            Self::Failed(cause) => operation.status.fail("failed", cause, cluster.now()),
        }
        Progress::Done
    }
}

/// Starts or polls the task that performs `action` for the operation's current step. The task never changes its host,
/// because the script might still be running on the first host.
pub(super) async fn poll(
    cluster: &Cluster,
    operation: &mut Operation,
    id: &AppId,
    action: MemberAction,
) -> ApiResult<Outcome> {
    poll_from(cluster, operation, id, action, None).await
}

/// Like [`poll`]. With `source_uid`, the action reads the final backup of the purged service with that UID.
pub(super) async fn poll_from(
    cluster: &Cluster,
    operation: &mut Operation,
    id: &AppId,
    action: MemberAction,
    source_uid: Option<String>,
) -> ApiResult<Outcome> {
    let application = cluster.require::<ApplicationSpec>(id.as_str()).await?;
    if application.spec.shares_cache() {
        let cache = cluster.require::<DurableCacheSpec>(id.as_str()).await?;
        return poll_cache(cluster, operation, &cache, action, source_uid).await;
    }

    let step = operation
        .status
        .step
        .clone()
        .ok_or_else(|| rejected("the operation is not running"))?;
    let members = observe(cluster, &application);

    let member = match tasks::host_of_part(cluster, operation, &step.name).await? {
        Some(host) => members
            .iter()
            .find(|member| member.placement.host.as_ref() == Some(&host)),
        None => members
            .iter()
            .filter(|member| can_run_scripts(&application, member))
            // A member that is catching up may never get data that its peers are compacting.
            .min_by_key(|member| !member.report().is_some_and(|report| report.health.synced)),
    };
    let target = member.and_then(|member| {
        Some((
            member.placement.host.as_ref()?,
            member.placement.address?,
            member.placement.volume,
        ))
    });
    let Some((host, address, volume)) = target else {
        if step.since + MEMBER_TIMEOUT < cluster.now() {
            return Ok(Outcome::Failed(
                "no member can run the script; start the operation again once the service is ready"
                    .to_owned(),
            ));
        }
        wait(operation, "waiting for a ready member", cluster.now());
        return Ok(Outcome::Running);
    };

    let repository = match action {
        MemberAction::Import { .. } => None,
        _ => Some(file_backups::repository(cluster)?),
    };
    let request = MemberTask {
        application: id.clone(),
        uid: application.metadata.uid.clone(),
        source_uid,
        is_cache: false,
        address,
        volume,
        repository,
        passwords: VersionedSecret::default(),
        action,
    };
    poll_on(cluster, operation, host, request).await
}

/// Fails if a restore has left only a part of the cache's keys.
pub(super) fn check_complete(cache: &Cache) -> ApiResult<()> {
    if cache.status.is_incomplete {
        return Err(rejected(
            "a restore has not completed, so there is nothing to back up; run the restore again with --discard-current",
        ));
    }
    Ok(())
}

/// The fresh report of the server that has been promoted in the cache's current epoch.
pub(super) fn primary_report(cluster: &Cluster, cache: &Cache) -> Option<CacheReport> {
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
pub(super) async fn poll_cache(
    cluster: &Cluster,
    operation: &mut Operation,
    cache: &Cache,
    action: MemberAction,
    source_uid: Option<String>,
) -> ApiResult<Outcome> {
    if action == MemberAction::BackUp {
        check_complete(cache)?;
    }

    let step = current_step(operation)?;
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
    poll_on(cluster, operation, host, request).await
}

/// Whether the current step has waited too long for the primary.
pub(super) fn is_overdue(cluster: &Cluster, operation: &Operation) -> bool {
    let step = operation.status.step.as_ref();
    step.is_some_and(|step| step.since + MEMBER_TIMEOUT < cluster.now())
}

/// The name of the operation's current step, which also names the step's task.
pub(super) fn current_step(operation: &Operation) -> ApiResult<String> {
    let step = operation.status.step.as_ref();
    step.map(|step| step.name.clone())
        .ok_or_else(|| rejected("the operation is not running"))
}

/// Starts or polls `request` on `host`, as the task of the operation's current step.
pub(super) async fn poll_on(
    cluster: &Cluster,
    operation: &mut Operation,
    host: &HostId,
    request: MemberTask,
) -> ApiResult<Outcome> {
    let step = current_step(operation)?;
    let work = Work::Member(Box::new(request));

    Ok(match tasks::poll_part(cluster, operation, &step, &step, host, work).await? {
        TaskState::Succeeded(result) => Outcome::Succeeded(serde_json::from_value(result).map_err(ApiError::internal)?),
        TaskState::Failed(cause) => Outcome::Failed(cause),
        TaskState::Blocked(_) if tasks::is_lost(cluster, host) => Outcome::Failed(
            "the member's host is unreachable, so the outcome is unknown; check the service, and start the operation again".to_owned(),
        ),
        TaskState::Blocked(_) | TaskState::Running(_) => Outcome::Running,
    })
}

/// Returns the backup that a task has taken, and logs the result of its test restore.
pub(super) fn verified_backup(
    cluster: &Cluster,
    operation: &mut Operation,
    outcome: MemberOutcome,
) -> ApiResult<FileBackup> {
    let backup = outcome
        .backup
        .ok_or_else(|| rejected("the host has reported no backup"))?;
    let reason = format!(
        "backup {} has passed a test restore: {}",
        backup.id, outcome.summary
    );
    operation.status.log("verified", reason, cluster.now());
    Ok(backup)
}

/// Whether a member can commit. A member that is locked against applications counts, so that a restore can be repeated.
pub(super) fn can_run_scripts(application: &Application, member: &ObservedMember) -> bool {
    let single_writer = application
        .spec
        .members
        .as_ref()
        .is_some_and(|spec| spec.single_writer);
    member
        .report()
        .is_some_and(|report| report.health.ready && (report.health.writer || !single_writer))
}

/// Records in the owner's status why a backup or a test restore has failed, and returns the error for the step.
pub(super) async fn backup_failure(cluster: &Cluster, mut owner: Owner, cause: String) -> ApiError {
    // A failed step discards its transaction, so this write cannot be part of it.
    if owner.failure_mut().replace(cause.clone()).as_ref() != Some(&cause) {
        let mut txn = Txn::new();
        if let Err(error) = owner.save(&mut txn) {
            return error;
        }
        if let Err(error) = cluster.commit(txn).await {
            return error;
        }
    }
    rejected(cause)
}
