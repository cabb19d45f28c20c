//! The `upgrade-platform` and `roll-back-platform` workflows.
//!
//! Neither has an undo. A failure or a cancellation leaves each host on one of two versions that work together, and either
//! workflow continues from there.

use std::sync::Arc;

use dujiang_access::Action;
use dujiang_api::application::Application;
use dujiang_api::operation::upgrade::{RollBackPlatform, UpgradePlatform, UpgradeProgress};
use dujiang_api::operation::{Operation, OperationState};
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::operations::{
    Admission, Context, Execution, Lock, PLATFORM_UPGRADE, Workflow, recorded, wait,
};
use dujiang_hosts::Lockouts;
use dujiang_workflow::{Progress, Step};

use super::{hosts, preflight, record};
use crate::workflows::APPROVAL_TTL;

/// The admission of an upgrade or a rollback. Both move units, so they need approval if the platform requires approval
/// for moves.
fn admission(ctx: &Context, summary: String) -> Admission {
    let approves_moves = ctx.cluster.unguarded_snapshot().settings().approve_moves;
    Admission::new(summary).approval(approves_moves.then_some(APPROVAL_TTL))
}

#[derive(Debug, Clone, Copy)]
pub(super) enum UpgradeStep {
    Preflight,
    Begin,
    Hosts,
}

pub(super) struct UpgradeWorkflow;

impl Workflow for UpgradeWorkflow {
    type Params = UpgradePlatform;
    type Step = UpgradeStep;
    type State = Option<UpgradeProgress>;

    const STEPS: &'static [Step<UpgradeStep>] = &[
        Step::new(UpgradeStep::Preflight, "preflight").timeout_s(120),
        Step::new(UpgradeStep::Begin, "begin").timeout_s(3600),
        Step::new(UpgradeStep::Hosts, "hosts").while_paused(),
    ];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::PlatformUpgrade);

    fn locks(_: &ResourceCache, _: &UpgradePlatform) -> Vec<Lock> {
        vec![Lock::exclusive(PLATFORM_UPGRADE, "")]
    }

    fn overrides(_: &UpgradePlatform, holder: &Operation) -> bool {
        record::is_check(holder)
    }

    async fn admit(
        ctx: &mut Context,
        _: &Caller,
        params: &UpgradePlatform,
    ) -> ApiResult<Admission> {
        if ctx
            .cluster
            .unguarded_snapshot()
            .control_hosts()
            .next()
            .is_none()
        {
            return Err(rejected(
                "no agent runs this platform's control server; run `dujiang down`, and `dujiang up` with the new version",
            ));
        }

        let platform = record::read(&ctx.cluster).await?.value;
        if let Some(version) = &params.version {
            platform.check_upgrade(version).map_err(rejected)?;
        }

        match &params.version {
            _ if params.check => Ok(Admission::harmless("check whether Dujiang can be upgraded")),
            Some(version) => Ok(admission(
                ctx,
                format!("upgrade Dujiang from {} to {version}", platform.current),
            )),
            None => Err(ApiError::invalid(
                "params.version: is required, except for a check",
            )),
        }
    }

    #[warn(clippy::wildcard_enum_match_arm)]
    async fn run(
        ctx: &mut Context,
        params: &UpgradePlatform,
        step: UpgradeStep,
        operation: &mut Operation,
        state: &mut Option<UpgradeProgress>,
    ) -> ApiResult<Progress> {
        let mut platform = record::read(&ctx.cluster).await?;
        match step {
            UpgradeStep::Preflight => {
                let checks = preflight::run(&ctx.cluster, params.version.as_deref(), operation);
                let Some(version) = Box::pin(checks).await? else {
                    return Ok(Progress::Waiting);
                };

                *state = Some(hosts::begin(version));
                if params.check {
                    operation.status.set_state(OperationState::Succeeded);
                }
                return Ok(Progress::Done);
            }
            UpgradeStep::Begin => {
                // An interrupted finalization leaves records in a format that the next version may have dropped.
                if ctx.cluster.versioned.migrate().await? > 0 {
                    return Ok(Progress::Waiting);
                }

                // An upgrade to the current version only switches the hosts that were installed with another.
                let version = recorded(state)?.version.clone();
                platform.value.target = (version != platform.value.current).then_some(version);
                platform.value.upgraded_at = None;
            }
            UpgradeStep::Hosts => {
                if Box::pin(hosts::advance(ctx, operation, recorded(state)?)).await?
                    == Progress::Waiting
                {
                    return Ok(Progress::Waiting);
                }

                if platform.value.target.is_some() {
                    let next = "conclude with `dujiang platform finalize`, or return with `dujiang platform rollback`";
                    operation.status.log("upgraded", next, ctx.cluster.now());
                    platform.value.upgraded_at = Some(ctx.cluster.now());
                }
            }
        }

        ctx.txn = record::write(&platform)?;
        Ok(Progress::Done)
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) enum RollbackStep {
    Begin,
    Hosts,
}

/// Fails if a unit has locked out the version to which the rollback returns. Returns a reason to wait while a primary
/// does not answer.
async fn check_lockouts(
    cluster: &Arc<Cluster>,
    params: &RollBackPlatform,
) -> ApiResult<Option<String>> {
    // An application that runs a release or an image does not change its version together with the platform.
    let cache = cluster.unguarded_snapshot();
    let mut applications: Vec<&Application> = cache.applications.values().collect();
    applications.retain(|application| {
        application.spec.release.is_none() && application.spec.image.is_none()
    });

    let version = &params.version;
    let lockouts = Lockouts::read(cluster, &applications).await?;
    for (unit, lockout) in &lockouts.found {
        if lockout.version == *version {
            return Err(rejected(format!(
                "version {version} cannot use the data of {unit} any more; complete the upgrade with `dujiang platform upgrade` and `dujiang platform finalize`"
            )));
        }
    }

    Ok(lockouts.reason_to_wait(params.force))
}

/// The workflow that returns all hosts to the version before an unfinalized upgrade. A rollback has no health checks,
/// because it is needed when the platform is not healthy.
pub(super) struct RollbackWorkflow;

impl Workflow for RollbackWorkflow {
    type Params = RollBackPlatform;
    type Step = RollbackStep;
    type State = Option<UpgradeProgress>;

    const STEPS: &'static [Step<RollbackStep>] = &[
        Step::new(RollbackStep::Begin, "begin").timeout_s(60),
        Step::new(RollbackStep::Hosts, "hosts").while_paused(),
    ];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::PlatformUpgrade);

    fn locks(_: &ResourceCache, _: &RollBackPlatform) -> Vec<Lock> {
        vec![Lock::exclusive(PLATFORM_UPGRADE, "")]
    }

    fn overrides(_: &RollBackPlatform, holder: &Operation) -> bool {
        record::is_check(holder)
    }

    async fn admit(
        ctx: &mut Context,
        _: &Caller,
        params: &RollBackPlatform,
    ) -> ApiResult<Admission> {
        let platform = record::read(&ctx.cluster).await?.value;
        let current = &platform.current;
        let Some(target) = &platform.target else {
            return Err(rejected(format!(
                "there is no upgrade to roll back: {current} is final"
            )));
        };
        if params.version != *current {
            return Err(rejected(format!("a rollback can return only to {current}")));
        }

        Ok(admission(
            ctx,
            format!("roll Dujiang back from {target} to {current}"),
        ))
    }

    #[warn(clippy::wildcard_enum_match_arm)]
    async fn run(
        ctx: &mut Context,
        params: &RollBackPlatform,
        step: RollbackStep,
        operation: &mut Operation,
        state: &mut Option<UpgradeProgress>,
    ) -> ApiResult<Progress> {
        let mut platform = record::read(&ctx.cluster).await?;
        match step {
            RollbackStep::Begin => {
                if let Some(reason) = Box::pin(check_lockouts(&ctx.cluster, params)).await? {
                    return Ok(wait(operation, reason, ctx.cluster.now()));
                }

                *state = Some(hosts::begin(params.version.clone()));
                platform.value.upgraded_at = None;
            }
            RollbackStep::Hosts => {
                // A host that still runs the new version can change a unit's data during the rollback.
                if recorded(state)?.host.is_none()
                    && !operation.status.paused
                    && let Some(reason) = Box::pin(check_lockouts(&ctx.cluster, params)).await?
                {
                    return Ok(wait(operation, reason, ctx.cluster.now()));
                }

                if Box::pin(hosts::advance(ctx, operation, recorded(state)?)).await?
                    == Progress::Waiting
                {
                    return Ok(Progress::Waiting);
                }
                platform.value.target = None;
            }
        }

        ctx.txn = record::write(&platform)?;
        Ok(Progress::Done)
    }
}
