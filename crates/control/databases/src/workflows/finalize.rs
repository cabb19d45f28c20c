//! The `finalize-upgrade` workflow: ends the replication that an upgrade has left, and deletes the unit's shadow.

use dujiang_access::Action;
use dujiang_api::operation::Operation;
use dujiang_api::unit::{Phase, Unit};
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::operations::{Admission, Context, Execution, Lock, Workflow, recorded};
use dujiang_control_core::{Cluster, deletion};
use dujiang_database::command::{Command, TransferCommand};
use dujiang_database::operation::FinalizeUpgrade;
use dujiang_database::report::BackupStatus;
use dujiang_store::Check;
use dujiang_types::UnitId;
use dujiang_unit::controller::handover;
use dujiang_workflow::{Progress, Step};

use super::locks;
use super::steps::{change_approval, retry_on_primary, run_job};
use super::transfer_plan::{slot_owner, upgrade_peer};
use crate::agents;
use crate::lineage;

#[derive(Debug, Clone, Copy)]
pub(super) enum FinalizeStep {
    Archive,
    Delete,
    Unpublish,
}

pub(super) struct FinalizeWorkflow;

impl Workflow for FinalizeWorkflow {
    type Params = FinalizeUpgrade;
    type Step = FinalizeStep;
    /// The ID of the upgraded unit, which is kept. It is recorded when the unit's shadow is deleted, for use by the
    /// last step.
    type State = Option<UnitId>;

    const STEPS: &'static [Step<FinalizeStep>] = &[
        Step::new(FinalizeStep::Archive, "archive").timeout_s(3600),
        Step::new(FinalizeStep::Delete, "delete").timeout_s(60),
        Step::new(FinalizeStep::Unpublish, "unpublish").point_of_no_return(),
    ];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::DatabasesMaintain);

    fn locks(cache: &ResourceCache, params: &FinalizeUpgrade) -> Vec<Lock> {
        locks::change_with_peer(cache, &params.database)
    }

    async fn admit(
        ctx: &mut Context,
        _: &Caller,
        params: &FinalizeUpgrade,
    ) -> ApiResult<Admission> {
        let (owner, retired) = units(&ctx.cluster, params).await?;
        let summary = format!(
            "keep {}, and delete {}, which ends the possibility to switch",
            owner.name(),
            retired.name()
        );
        Ok(Admission::new(summary).approval(change_approval(&ctx.cluster)))
    }

    #[warn(clippy::wildcard_enum_match_arm)]
    async fn run(
        ctx: &mut Context,
        params: &FinalizeUpgrade,
        step: FinalizeStep,
        operation: &mut Operation,
        state: &mut Option<UnitId>,
    ) -> ApiResult<Progress> {
        match step {
            FinalizeStep::Archive => {
                let (_, retired) = units(&ctx.cluster, params).await?;
                archive(&ctx.cluster, operation, &retired).await
            }
            FinalizeStep::Delete => delete(ctx, params, operation, state).await,
            FinalizeStep::Unpublish => {
                let owner = recorded(state)?;
                retry_on_primary(&ctx.cluster, operation, owner, TransferCommand::Confirm).await
            }
        }
    }
}

/// Archives the last WAL of an upgrade's shadow unit before the shadow is deleted. Without that WAL, the time just
/// before the cutover could not be restored.
async fn archive(
    cluster: &Cluster,
    operation: &mut Operation,
    shadow: &Unit,
) -> ApiResult<Progress> {
    let name = shadow.name();
    let view = agents::view(cluster, shadow);
    let cache = cluster.unguarded_snapshot();
    let known = lineage::of(&cache, &shadow.spec.application);
    let database = lineage::current(&cache, shadow);
    let served_until = database
        .status
        .periods
        .last()
        .and_then(|period| known.end_of(period));
    let archived_until = view.backups().and_then(BackupStatus::restorable_until);
    if view.repository.is_none() || archived_until >= served_until {
        return Ok(Progress::Done);
    }

    // A lost shadow must not keep its unit from being restored or migrated.
    if shadow.status.phase != Phase::Serving {
        let reason = format!("{name} has no primary, so its last commits may not be archived");
        operation.status.log("warning", reason, cluster.now());
        return Ok(Progress::Done);
    }

    let outcome: Option<(BackupStatus, Option<String>)> =
        run_job(cluster, operation, (shadow, &view.home), Command::Archive).await?;
    match outcome {
        None => Ok(Progress::Waiting),
        Some((_, None)) => Ok(Progress::Done),
        Some((_, Some(error))) => Err(rejected(format!(
            "{name} cannot archive its last WAL: {error}; repair the repository first"
        ))),
    }
}

/// Returns the two units of an upgrade: the unit that has the slots, and its shadow.
async fn units(cluster: &Cluster, params: &FinalizeUpgrade) -> ApiResult<(Unit, Unit)> {
    let owner = slot_owner(cluster, &params.database).await?;
    let retired = upgrade_peer(cluster, &owner).await?;

    Ok((owner, retired))
}

async fn delete(
    ctx: &mut Context,
    params: &FinalizeUpgrade,
    operation: &mut Operation,
    state: &mut Option<UnitId>,
) -> ApiResult<Progress> {
    let (mut owner, retired) = units(&ctx.cluster, params).await?;
    handover::unlink(&mut owner.status);
    ctx.txn.save(&owner)?;
    ctx.txn.checks.push(Check {
        key: retired.key(),
        revision: retired.metadata.revision,
    });
    ctx.txn = std::mem::take(&mut ctx.txn).delete(retired.key());
    deletion::reserve_name(&ctx.cluster, &retired.to_document(), &mut ctx.txn)?;

    let reason = format!(
        "{} is deleted; its hosts keep its files, and its backups remain restorable among those of {}",
        retired.name(),
        owner.name()
    );
    operation.status.log("finalized", reason, ctx.cluster.now());
    *state = Some(UnitId::new(owner.id()).map_err(ApiError::internal)?);
    Ok(Progress::Done)
}
