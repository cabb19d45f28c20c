//! The `backup-service` workflow: backs up a service or the members of an application, tests the restore, and then
//! removes the expired backups.

use dujiang_access::Action;
use dujiang_api::application::member_set::DataScript;
use dujiang_api::backup::file_backup::FileBackup;
use dujiang_api::operation::Operation;
use dujiang_api::service::BackupService;
use dujiang_assignment::member_task::MemberAction;
use dujiang_control_core::Cluster;
use dujiang_control_core::backup_history::retention;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_control_core::operations::{Admission, Context, Execution, Lock, Workflow};
use dujiang_databases::file_backups::{self, BACKUPS_MAX};
use dujiang_types::AppId;
use dujiang_workflow::{Progress, Step};
use serde::{Deserialize, Serialize};

use super::owner::Owner;
use super::task::{self, COPY_TIMEOUT_S, Outcome};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BackupStep {
    BackUp,
    Expire,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct BackupState {
    pub(super) backup: Option<FileBackup>,
    /// The backups that the service no longer lists, and that the step `expire` removes from the repository.
    pub(super) expired: Vec<FileBackup>,
}

pub(super) struct BackupWorkflow;

impl Workflow for BackupWorkflow {
    type Params = BackupService;
    type Step = BackupStep;
    type State = BackupState;

    const STEPS: &'static [Step<BackupStep>] = &[
        Step::new(BackupStep::BackUp, "backup").timeout_s(COPY_TIMEOUT_S),
        Step::new(BackupStep::Expire, "expire").timeout_s(COPY_TIMEOUT_S),
    ];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::ApplicationsBackup);
    const EVIDENCE: bool = false;

    fn locks(_: &ResourceCache, params: &BackupService) -> Vec<Lock> {
        vec![task::lock(&params.service)]
    }

    async fn admit(ctx: &mut Context, _: &Caller, params: &BackupService) -> ApiResult<Admission> {
        let owner = task::require_script(&ctx.cluster, &params.service, DataScript::Backup).await?;
        file_backups::repository(&ctx.cluster)?;
        check_room(&owner)?;

        let name = owner.name();
        Ok(Admission::harmless(match &owner {
            Owner::Service(_) => format!("back up the service {name}"),
            Owner::Application(_) => format!("back up the members of {name}"),
        }))
    }

    #[warn(clippy::wildcard_enum_match_arm)]
    async fn run(
        ctx: &mut Context,
        params: &BackupService,
        step: BackupStep,
        operation: &mut Operation,
        state: &mut BackupState,
    ) -> ApiResult<Progress> {
        match step {
            BackupStep::BackUp => back_up(ctx, params, operation, state).await,
            BackupStep::Expire => expire(&ctx.cluster, params, operation, state).await,
        }
    }
}

/// Fails if the service has so many backups that a user cannot add another.
pub(super) fn check_room(owner: &Owner) -> ApiResult<()> {
    if owner.backups().len() >= BACKUPS_MAX {
        return Err(rejected(format!(
            "the service has {BACKUPS_MAX} backups; wait until the oldest expires"
        )));
    }
    Ok(())
}

/// Starts or polls a backup. Once the backup has passed its test restore, returns the owner with the backup at the end
/// of its list, for the caller to store.
pub(super) async fn take_backup(
    ctx: &Context,
    id: &AppId,
    operation: &mut Operation,
) -> ApiResult<Option<Owner>> {
    let cluster = &ctx.cluster;
    let outcome = task::poll(cluster, operation, id, MemberAction::BackUp).await?;
    let mut owner = task::require_script(cluster, id, DataScript::Backup).await?;

    match outcome {
        Outcome::Running => Ok(None),
        Outcome::Failed(cause) => Err(task::backup_failure(cluster, owner, cause).await),
        Outcome::Succeeded(outcome) => {
            let backup = task::verified_backup(cluster, operation, outcome)?;
            owner.backups_mut().push(backup);
            *owner.failure_mut() = None;
            Ok(Some(owner))
        }
    }
}

async fn back_up(
    ctx: &mut Context,
    params: &BackupService,
    operation: &mut Operation,
    state: &mut BackupState,
) -> ApiResult<Progress> {
    let cluster = &ctx.cluster.clone();
    let Some(mut owner) = take_backup(ctx, &params.service, operation).await? else {
        return Ok(Progress::Waiting);
    };
    let oldest = cluster.now() - retention(file_backups::repository(cluster)?.schedule);
    let backups = owner.backups_mut();
    state.backup = backups.last().cloned();
    state.expired = backups
        .extract_if(.., |backup| backup.time < oldest)
        .collect();

    owner.save(&mut ctx.txn)?;
    Ok(Progress::Done)
}

async fn expire(
    cluster: &Cluster,
    params: &BackupService,
    operation: &mut Operation,
    state: &BackupState,
) -> ApiResult<Progress> {
    if state.expired.is_empty() {
        return Ok(Progress::Done);
    }

    let action = MemberAction::Forget(state.expired.clone());
    task::poll(cluster, operation, &params.service, action)
        .await?
        .progress()
}
