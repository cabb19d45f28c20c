//! The rollout workflows, which put a release into one stage of its pipeline.
//!
//! The stable instances keep running until the release is final, so undoing a rollout only changes routes. The steps
//! are:
//!
//! 1. `queue`, `check`: wait for older rollouts to the stage, and verify the release.
//! 2. `expand`, `release`: apply the migrations that only expand the schema, and run the release command. A singleton is
//!    measured first, because its old version stops before the analysis.
//! 3. `start`, `verify`, `analyze`: start the release as a canary, probe it, and send it more customers step by step.
//! 4. `switch`, `finalize`: send all customers to the canary, and wait until the old instances have stopped. `finalize`
//!    is the point of no return.
//! 5. `contract`, `record`: apply the migrations that contract the schema, and mark the release as verified. If the
//!    stage has a recovery drill, `record` first runs the drill.
//!
//! For example, `orders-42` starts beside `orders-41` at 14:00, and gets 10% of the requests at 14:02. If its error
//! rate is worse than the stage allows, all requests return to `orders-41`, which still works with the expanded schema.
//! Otherwise `orders-42` passes the remaining canary steps and replaces `orders-41`.

use std::marker::PhantomData;

use dujiang_access::Action;
use dujiang_api::application::canary::CanaryTraffic;
use dujiang_api::application::process::{RELEASE, START_TIMEOUT_S_MAX};
use dujiang_api::application::{Application, ApplicationSpec};
use dujiang_api::operation::Operation;
use dujiang_api::protocol::report::WRITABLE;
use dujiang_applications::commands;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::caller::{Caller, names_service_account};
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::operations::{
    Admission, Context, Execution, Lock, LockQueue, Workflow, require_person, wait,
};
use dujiang_control_core::{Cluster, approval, conditions};
use dujiang_release::dora::{DEPLOYMENTS_MAX, Deployment};
use dujiang_release::operation::{RolloutProgress, SUPERSEDED};
use dujiang_release::pipeline::is_implicit;
use dujiang_release::release::{Release, ReleaseOrigin, ReleaseSpec, StageOutcome, StageRecord};
use dujiang_release::rollout::RolloutSpec;
use dujiang_types::Code;
use dujiang_types::rule::Verdict;
use dujiang_workflow::{Progress, Step};

use super::plan::{Mode, Plan, Records, RolloutRequest, put};
use super::{canary, first_rollout, release_command, schema};
use crate::drill::gate;

const MIGRATION_TIMEOUT_S: u64 = 24 * 3600;
/// The timeout of a step that waits for instances: ten minutes for old instances to stop, and the longest start timeout.
const INSTANCES_TIMEOUT_S: u64 = 600 + START_TIMEOUT_S_MAX as u64;
/// The time for a recovery drill, which may first wait an hour for other drills of its environment.
const DRILL_TIMEOUT_S: u64 = 2 * 3600;
const QUOTED_FINDINGS_MAX: usize = 5;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RolloutStep {
    Queue,
    Check,
    Expand,
    /// The step that runs the command that the release declares, if any, once before its instances start.
    Release,
    Start,
    Verify,
    Analyze,
    /// Sends all customers to the canary, and then writes the release into the application's spec.
    Switch,
    /// The rollout's point of no return. This step waits until the old instances have stopped, ends the canary, and
    /// records the deployment in the pipeline's status.
    Finalize,
    Contract,
    Record,
}

pub(super) struct RolloutWorkflow<P>(PhantomData<P>);

impl<P: RolloutRequest> Workflow for RolloutWorkflow<P> {
    type Params = P;
    type Step = RolloutStep;
    type State = RolloutProgress;

    const STEPS: &'static [Step<RolloutStep>] = &[
        Step::new(RolloutStep::Queue, "queue").while_paused(),
        Step::new(RolloutStep::Check, "check")
            .timeout_s(300)
            .while_paused(),
        Step::new(RolloutStep::Expand, "expand")
            .timeout_s(MIGRATION_TIMEOUT_S)
            .while_paused(),
        Step::new(RolloutStep::Release, "release")
            .timeout_s(commands::STEP_TIMEOUT_S)
            .while_paused(),
        Step::new(RolloutStep::Start, "start")
            .timeout_s(INSTANCES_TIMEOUT_S)
            .while_paused(),
        Step::new(RolloutStep::Verify, "verify")
            .timeout_s(120)
            .while_paused(),
        Step::new(RolloutStep::Analyze, "analyze").while_paused(),
        Step::new(RolloutStep::Switch, "switch")
            .timeout_s(120)
            .while_paused(),
        Step::new(RolloutStep::Finalize, "finalize")
            .timeout_s(INSTANCES_TIMEOUT_S)
            .point_of_no_return(),
        Step::new(RolloutStep::Contract, "contract").timeout_s(MIGRATION_TIMEOUT_S),
        Step::new(RolloutStep::Record, "record").timeout_s(DRILL_TIMEOUT_S),
    ];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(P::ACTION);

    fn locks(_: &ResourceCache, params: &P) -> Vec<Lock> {
        let (release, stage) = params.names();

        // The lock's kind is the workflow's type, so that an emergency replaces a request that awaits approval.
        let same_request = Lock::exclusive(P::TYPE, &format!("{release}/{stage}"));
        vec![same_request.counting_awaiting(), stage_lock(params)]
    }

    async fn admit(ctx: &mut Context, caller: &Caller, params: &P) -> ApiResult<Admission> {
        let cluster = &ctx.cluster;
        let preamble = params.preamble()?;
        let records = Records::load(cluster, params.names()).await?;

        let release = &records.release.spec;
        if P::MODE == Mode::Emergency && release.origin != ReleaseOrigin::Built {
            check_second_person(cluster, caller, &records.release).await?;
        }

        let (plan, findings) = Plan::checked(cluster, &records, P::MODE).await?;
        let mut summary = format!(
            "{preamble}roll {} out to {} ({}); {}",
            records.release.name(),
            records.stage.name,
            records.stage.application,
            release.describe_origin()
        );
        summary.extend(
            findings
                .iter()
                .take(QUOTED_FINDINGS_MAX)
                .flat_map(|finding| ["; warning: ".to_owned(), finding.to_string()]),
        );

        // The target is the pipeline, but the stage decides on approval.
        let admission = Admission {
            changes: plan.changes(cluster, &records).await?,
            destination: Some(records.destination()),
            ..Admission::harmless(summary)
        };
        Ok(admission.approval(
            records
                .approval_for(cluster, &plan, P::MODE, caller)
                .await?,
        ))
    }

    async fn run(
        ctx: &mut Context,
        params: &P,
        step: RolloutStep,
        operation: &mut Operation,
        progress: &mut RolloutProgress,
    ) -> ApiResult<Progress> {
        let LockQueue { older, newer } = ctx.queue(stage_lock(params), operation);

        let is_migrating = progress.migration.is_some()
            || step == RolloutStep::Release && progress.command_host.is_some();
        if let Some(newer) = newer
            && step < RolloutStep::Finalize
            && !is_migrating
        {
            return Err(rejected(format!("{SUPERSEDED} {}", newer.name())));
        }

        if let Some(older) = older
            && step == RolloutStep::Queue
        {
            return Ok(wait(
                operation,
                format!("queued behind {}", older.name()),
                ctx.cluster.now(),
            ));
        }
        if operation.status.paused && step != RolloutStep::Analyze {
            return Ok(wait(operation, "", ctx.cluster.now()));
        }

        match Box::pin(advance::<P>(ctx, params, step, progress, operation)).await {
            // The engine would retry the step until its timeout.
            Err(error) if step >= RolloutStep::Finalize && error.0.status < 500 => {
                operation.status.fail(
                    "failed",
                    format!("{}; the release keeps serving", error.0.detail),
                    ctx.cluster.now(),
                );
                Ok(Progress::Waiting)
            }
            outcome => outcome,
        }
    }

    async fn undo(
        ctx: &mut Context,
        params: &P,
        step: RolloutStep,
        progress: &Self::State,
    ) -> ApiResult<()> {
        let (release, _) = params.names();
        match step {
            RolloutStep::Check => first_rollout::suspend(ctx, release, progress).await,
            RolloutStep::Queue => first_rollout::remove(ctx, release, progress).await,
            RolloutStep::Expand
            | RolloutStep::Release
            | RolloutStep::Start
            | RolloutStep::Verify
            | RolloutStep::Analyze
            | RolloutStep::Switch
            | RolloutStep::Finalize
            | RolloutStep::Contract
            | RolloutStep::Record => end_canary(ctx, progress).await,
        }
    }
}

/// Returns the lock that all rollouts to one stage of a pipeline hold. It refuses no request, but lets the rollouts
/// find each other: they take turns, and a newer rollout supersedes an older one.
fn stage_lock(params: &impl RolloutRequest) -> Lock {
    let (_, stage) = params.names();
    Lock::hold("stage", &format!("{}/{stage}", params.target().name))
}

/// Checks that the emergency rollout of an uploaded release involves two people. Otherwise one person could put code
/// into production that no other person has seen.
async fn check_second_person(
    cluster: &Cluster,
    caller: &Caller,
    release: &Release,
) -> ApiResult<()> {
    require_person(caller)?;

    let uploader = &release.spec.created_by;
    let name = release.name();
    let detail = if *uploader == caller.name {
        format!("{uploader} uploaded {name}; another operator must start its emergency rollout")
    } else if names_service_account(cluster, uploader).await? {
        format!(
            "{name} does not say who uploaded it through the service account {uploader}; upload it again"
        )
    } else {
        return Ok(());
    };

    Err(ApiError::new(Code::Forbidden, detail))
}

/// Undoes a rollout's canary by removing the operation's `Rollout`. When called again for the previous step, this
/// function waits until the controller has withdrawn the canary. A canary that is the last healthy version keeps
/// serving until a stable instance is ready.
async fn end_canary(ctx: &mut Context, progress: &RolloutProgress) -> ApiResult<()> {
    // The stage may have been changed or deleted, so the operation's own record names the application.
    let resources = &ctx.cluster.resources;
    let Some(application) = resources
        .get::<ApplicationSpec>(&progress.application)
        .await?
    else {
        return Ok(());
    };

    let rollout = resources.get::<RolloutSpec>(application.id()).await?;
    let obstacle = match rollout.filter(|rollout| rollout.spec.operation_uid == ctx.operation_uid) {
        Some(_) if is_last_healthy_copy(&ctx.cluster, &application) => "a stable instance is ready",
        Some(rollout) => {
            canary::remove(ctx, &rollout);
            return Ok(());
        }
        None if canary::canary_of(&application, &ctx.operation_uid).is_some() => {
            "its routes are withdrawn"
        }
        None => return Ok(()),
    };

    let detail = format!(
        "the canary of {} keeps serving until {obstacle}",
        application.name()
    );
    Err(ApiError::new(Code::UnitUnavailable, detail))
}

/// Whether the application's canary is its only working version: the canary is ready and receives customers, and no
/// stable instance is ready. An undo then keeps the canary serving.
fn is_last_healthy_copy(cluster: &Cluster, application: &Application) -> bool {
    let Some(canary) = application.status.canary.as_ref().filter(|canary| {
        canary.is_ready && canary.traffic.window > 0 && !replaces_stable(application)
    }) else {
        return false;
    };

    let observed = cluster.observed();
    let mut instances = observed
        .agents
        .values()
        .filter(|agent| cluster.age_ms(agent.at) <= cluster.timing().fresh_ms)
        .flat_map(|seen| &seen.report.instances);
    !instances.any(|(name, instance)| {
        name.rsplit_once('-')
            .is_some_and(|(of, _)| of == application.id())
            && instance.address.port() != 0
            && instance.ready
            && ![0, canary.revision].contains(&instance.revision)
    })
}

/// Whether the canary runs instead of the stable web process, because both are singletons or members.
fn replaces_stable(application: &Application) -> bool {
    let status = &application.status;
    let canary = status
        .canary
        .as_ref()
        .and_then(|canary| status.template(canary.revision));

    application.spec.members.is_some()
        || canary.is_some_and(|template| canary::replaces_singleton(application, template))
}

/// Stops automatic promotion to a stage that is being rolled back.
fn hold_stage(ctx: &mut Context, mut records: Records, operation: &Operation) -> ApiResult<()> {
    let requester = &operation.spec.requested_by;
    let stages = &mut records.pipeline.status.stages;
    let state = stages.entry(records.stage.name).or_default();
    state.held_by = records.stage.automatic.then(|| requester.clone());

    ctx.txn.save(&records.pipeline)?;
    Ok(())
}

async fn advance<P: RolloutRequest>(
    ctx: &mut Context,
    params: &P,
    step: RolloutStep,
    progress: &mut RolloutProgress,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let cluster = &ctx.cluster.clone();
    let is_rollback = P::MODE == Mode::Rollback;
    let records = Records::load(cluster, params.names()).await?;
    let application = records.application.as_ref();
    let has_members = application.is_some_and(|application| application.spec.members.is_some());

    match step {
        RolloutStep::Queue if is_rollback => hold_stage(ctx, records, operation)?,
        RolloutStep::Check => check(ctx, &records, P::MODE, progress, operation).await?,
        // The controller switches the data centers that are down when it ends the canary.
        RolloutStep::Contract
            if canary::canary_of(records.application()?, &operation.metadata.uid).is_some() =>
        {
            return Ok(Progress::Waiting);
        }
        RolloutStep::Expand | RolloutStep::Contract if !is_rollback => {
            return schema::migrate(
                ctx,
                &records,
                step == RolloutStep::Contract,
                progress,
                operation,
            )
            .await;
        }
        RolloutStep::Expand => {
            let check = schema::check_lockouts(cluster, &records, params.is_forced());
            if let Some(reason) = Box::pin(check).await? {
                return Ok(wait(operation, reason, cluster.now()));
            }
        }
        // An older release may not know the current schema.
        RolloutStep::Release if !is_rollback => {
            let baseline = canary::measure_baseline(ctx, &records, progress, operation);
            if Box::pin(baseline).await? == Progress::Waiting {
                return Ok(Progress::Waiting);
            }
            return release_command::run(ctx, &records, progress, operation).await;
        }
        RolloutStep::Start => {
            return canary::start(ctx, &records, progress.is_first, operation).await;
        }
        RolloutStep::Verify => return canary::probe(cluster, &records, operation).await,
        RolloutStep::Analyze if has_members && !operation.status.paused => {
            operation.status.log(
                "not-analyzed",
                "members have no canary analysis, because the old version has stopped",
                cluster.now(),
            );
        }
        RolloutStep::Analyze
            if !progress.is_first
                && !has_members
                && !is_rollback
                && !records.application()?.spec.command.is_empty() =>
        {
            return canary::analyze(ctx, &records, P::MODE, progress, operation).await;
        }
        RolloutStep::Analyze if operation.status.paused => {
            return Ok(wait(operation, "", ctx.cluster.now()));
        }
        RolloutStep::Switch if !progress.is_first => return switch(ctx, &records, operation).await,
        RolloutStep::Finalize => {
            return finalize(ctx, records, is_rollback, progress, operation).await;
        }
        RolloutStep::Record if !is_rollback && gate::is_due(&records.release, &records.stage) => {
            return gate::run(ctx, &records.release, &records.stage, progress, operation).await;
        }
        RolloutStep::Record => {
            // The program is ready although a write has failed, which its users may notice only later.
            let stored = records.application.as_ref().map(|stored| &stored.status);
            let refused = stored.and_then(|status| conditions::find(&status.conditions, WRITABLE));
            if let Some(refused) = refused {
                let reason = &refused.reason;
                operation.status.log("warning", reason, cluster.now());
            }
            operation.status.log(
                "completed",
                format!(
                    "{} is verified in {}",
                    records.release.name(),
                    records.stage.name
                ),
                ctx.cluster.now(),
            );
            record(
                ctx,
                records.release,
                &records.stage.name,
                StageOutcome::Verified,
                operation,
            )?;
        }
        // These steps have nothing to do unless a condition above holds.
        RolloutStep::Queue
        | RolloutStep::Release
        | RolloutStep::Analyze
        | RolloutStep::Switch
        | RolloutStep::Contract => {}
    }

    Ok(Progress::Done)
}

/// Returns the application spec that must be stored before the rollout, so that migrations, the release command and the
/// canary find their database and cache. Returns `None` if the current spec already suffices.
fn preparatory_spec(
    records: &Records,
    planned: &ApplicationSpec,
    mode: Mode,
    operation: &Operation,
) -> Option<ApplicationSpec> {
    let Some(existing) = records.active_application() else {
        let is_held = mode != Mode::Rollback && planned.processes.contains_key(RELEASE);
        return Some(ApplicationSpec {
            held_by: is_held.then(|| operation.name().to_owned()),
            ..planned.clone()
        });
    };

    let mut spec = existing.spec.clone();
    if planned.database {
        spec.database = true;
        spec.database_options.clone_from(&planned.database_options);
    }
    // A queue that the new version fills must not be replaced at the switch.
    if spec.cache.is_none() || planned.has_durable_cache() && !spec.has_durable_cache() {
        spec.cache = planned.cache;
    }

    (spec != existing.spec).then_some(spec)
}

/// Whether nobody has approved the rollout, although its requester does not work alone. An automatic promotion has not
/// passed `admit`. Another rollout may have passed `admit` while the application still published the port.
async fn lacks_approval(cluster: &Cluster, operation: &Operation) -> ApiResult<bool> {
    let requester = &operation.spec.requested_by;

    Ok(operation.status.approval.is_none()
        && (requester == "controller" || approval::has_approver(cluster, requester).await?))
}

/// Runs a rollout's step `check`: verifies the release and repeats the checks of the request, since time may have
/// passed. Also creates the application, or enables its database and cache, if the release needs that, and records
/// which release is being replaced.
async fn check(
    ctx: &mut Context,
    records: &Records,
    mode: Mode,
    progress: &mut RolloutProgress,
    operation: &mut Operation,
) -> ApiResult<()> {
    let cluster = &ctx.cluster.clone();
    let name = records.stage.application.as_str();
    if !is_implicit(&records.pipeline)
        && records.approval(cluster, mode).await?.is_some()
        && operation.status.approval.is_none()
    {
        return Err(rejected(format!(
            "{} is no longer in the dev/test zone; request the promotion again",
            records.stage.name
        )));
    }

    let (plan, findings) = Plan::checked(cluster, records, mode).await?;

    if records.adds_published_port(&plan) && lacks_approval(cluster, operation).await? {
        return Err(rejected(
            "the release publishes a port, which needs approval; promote the release manually",
        ));
    }

    if let Some(spec) = preparatory_spec(records, &plan.spec, mode, operation) {
        ctx.txn = put(cluster, name, &spec).await?;
    }

    progress.owns_application = records.active_application().is_none();
    progress.is_first = records
        .active_application()
        .is_none_or(|application| application.spec.template() == plan.spec.template());
    name.clone_into(&mut progress.application);
    // An automatic promotion has not passed `admit`.
    operation.status.destination = Some(records.destination());
    progress.previous = records
        .running()
        .filter(|running| *running != records.release.id())
        .map(str::to_owned);

    let release = &records.release.spec;
    let digest = &release.digest;
    let verdict = |name: &str, detail: String| Verdict {
        name: name.to_owned(),
        holds: Some(true),
        unknown: false,
        detail,
    };

    let is_built = release.origin == ReleaseOrigin::Built;
    let provenance = Verdict {
        holds: is_built.then_some(true),
        ..verdict("provenance", release.describe_origin())
    };
    let mut rules = vec![verdict("signature", digest.clone()), provenance];
    rules.extend((mode != Mode::Rollback).then(|| {
        verdict(
            "standards",
            format!(
                "no enforced standard is violated; {} warnings",
                findings.len()
            ),
        )
    }));
    let drills = gate::passed(&records.release, &records.pipeline);
    rules.extend(
        drills
            .iter()
            .map(|drill| verdict("recovery-drill", drill.report.clone())),
    );

    operation.status.log(
        "checked",
        format!("{} has a valid signature: {digest}", records.release.name()),
        ctx.cluster.now(),
    );
    operation
        .status
        .events
        .last_mut()
        .into_iter()
        .for_each(|event| event.rules.clone_from(&rules));

    Ok(())
}

async fn switch(
    ctx: &mut Context,
    records: &Records,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let application = records.application()?;
    let (rollout, current) = canary::running(records, operation)?;
    let wanted = &rollout.spec.traffic;
    if let Some(reason) = canary::failure(application) {
        return Err(rejected(reason));
    }

    if current.is_ready && wanted.percent < 100 {
        canary::route(
            ctx,
            rollout,
            CanaryTraffic {
                percent: 100,
                window: wanted.window.max(1),
                ..wanted.clone()
            },
        )?;
        operation.status.log(
            "switching",
            format!("all customers use {}", records.release.name()),
            ctx.cluster.now(),
        );
        return Ok(Progress::Waiting);
    }

    if !current.is_ready || current.traffic != *wanted || !canary::has_current_routes(&ctx.cluster)
    {
        return Ok(wait(operation, "", ctx.cluster.now()));
    }

    let spec = Plan::new(&ctx.cluster, records).await?.spec;
    if rollout.spec.template != spec.template() {
        return Err(rejected(format!(
            "the stage {} has changed during the rollout; promote the release again",
            records.stage.name
        )));
    }

    ctx.txn = put(&ctx.cluster, application.id(), &spec).await?;
    Ok(Progress::Done)
}

async fn finalize(
    ctx: &mut Context,
    mut records: Records,
    is_rollback: bool,
    progress: &RolloutProgress,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let application = records.application()?;
    let now = ctx.cluster.now();
    let stage = records.stage.name.clone();
    let failure = canary::failure(application);
    if failure.is_none() && !canary::is_updated(application) {
        return Ok(wait(operation, "", ctx.cluster.now()));
    }

    if let Ok((rollout, _)) = canary::running(&records, operation) {
        canary::remove(ctx, rollout);
    }

    let is_last = records
        .pipeline
        .spec
        .stages
        .last()
        .is_some_and(|last| last.name == stage);
    let status = &mut records.pipeline.status;
    let state = status.stages.entry(stage.clone()).or_default();

    let replaced = match &progress.previous {
        Some(previous) => ctx.cluster.resources.get::<ReleaseSpec>(previous).await?,
        None => None,
    };
    if is_rollback {
        state.previous = None;
        let faulty =
            status.deployments.iter_mut().rev().find(|deployment| {
                is_last && Some(&deployment.release) == progress.previous.as_ref()
            });
        if let Some(deployment) = faulty {
            deployment.recovery_s = Some(now.duration_since(deployment.at).as_secs());
        }

        replaced.into_iter().try_for_each(|replaced| {
            record(ctx, replaced, &stage, StageOutcome::RolledBack, operation)
        })?;
    } else {
        state.previous = replaced
            .filter(|release| release.status.is_verified(&stage))
            .map(|release| release.id().to_owned())
            .or(state.previous.take());
        state
            .held_by
            .take_if(|_| operation.spec.requested_by != "controller");

        let lead_time_s = Some(
            now.duration_since(records.release.spec.provenance.committed_at)
                .as_secs()
                .max(0),
        );
        let at = progress.steps.first().map_or(now, |step| step.started_at);
        status.deployments.extend(is_last.then(|| Deployment {
            release: records.release.id().to_owned(),
            at,
            lead_time_s,
            recovery_s: None,
        }));
        status
            .deployments
            .drain(..status.deployments.len().saturating_sub(DEPLOYMENTS_MAX));
    }

    ctx.txn.save(&records.pipeline)?;
    if let Some(reason) = failure {
        operation.status.fail(
            "failed",
            format!("{reason}; the old instances keep serving where they have not been replaced"),
            now,
        );
        return Ok(Progress::Waiting);
    }

    operation.status.log(
        "final",
        format!("only {} runs in {stage}", records.release.name()),
        now,
    );
    Ok(Progress::Done)
}

fn record(
    ctx: &mut Context,
    mut release: Release,
    stage: &str,
    outcome: StageOutcome,
    operation: &Operation,
) -> ApiResult<()> {
    release.status.stages.insert(
        stage.to_owned(),
        StageRecord {
            outcome,
            cancelled_by: None,
            operation: Some(operation.name().to_owned()),
            at: ctx.cluster.now(),
        },
    );
    Ok(ctx.txn.save(&release)?)
}
