//! The `fleet` workflow: runs a job on the selected units in waves, as one child operation per unit.
//!
//! When the fleet operation is paused or cancelled, no further wave starts. Child operations that are already running
//! continue.

use std::collections::BTreeSet;

use dujiang_access::Action;
use dujiang_api::Kind as _;
use dujiang_api::operation::{Operation, OperationSpec, OperationState};
use dujiang_api::unit::{Unit, UnitSpec};
use dujiang_control_core::Cluster;
use dujiang_control_core::approval::{self, Requirement};
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::operations::{
    Admission, Context, Execution, Workflow, child_operation, recorded,
};
use dujiang_control_core::selector::Selector;
use dujiang_database::operation::{
    FleetJob, FleetOperation, FleetProgress, RollBackUpgrade, UpgradeDatabase, WaveMember,
};
use dujiang_types::UnitId;
use dujiang_types::validation::join;
use dujiang_workflow::{Progress, Step};
use futures_util::future::try_join_all;

use super::steps::{change_approval, check_unlinked, require_repository, wait_if_unresponsive};
use super::transfer_plan::preflight;
use super::{migrate, update, verify};
use crate::agents;

/// The maximum number of units in one wave, because all operations of a wave are created in one store transaction.
const WAVE_SIZE_MAX: u16 = 32;
/// The maximum number of units in a fleet operation, because the progress of all units is stored in one record.
const UNITS_MAX: usize = 1_000;
/// The number of units whose update is checked concurrently. Such a check mostly waits for the hosts' reports.
const CONCURRENT_CHECKS: usize = 4;

#[derive(Debug, Clone, Copy)]
pub(super) enum FleetStep {
    Plan,
    /// The step that checks that the job could run on every selected unit, before any unit is changed.
    Preflight,
    Waves,
}

pub(super) struct FleetWorkflow;

impl Workflow for FleetWorkflow {
    type Params = FleetOperation;
    type Step = FleetStep;
    type State = Option<FleetProgress>;

    const STEPS: &'static [Step<FleetStep>] = &[
        Step::new(FleetStep::Plan, "plan"),
        Step::new(FleetStep::Preflight, "preflight"),
        Step::new(FleetStep::Waves, "waves"),
    ];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::DatabasesMaintain);

    async fn admit(ctx: &mut Context, _: &Caller, params: &FleetOperation) -> ApiResult<Admission> {
        if !(1..=WAVE_SIZE_MAX).contains(&params.wave_size) {
            return Err(ApiError::invalid(format!(
                "params.wave_size: must be between 1 and {WAVE_SIZE_MAX}"
            )));
        }

        let units = select(&ctx.cluster, params)?;
        let count = units.len();
        let summary = match &params.job {
            FleetJob::Backup
            | FleetJob::FullBackup
            | FleetJob::Verify
            | FleetJob::Rotate
            | FleetJob::Vacuum { .. } => {
                return Ok(Admission::harmless(format!(
                    "{count} units: {}",
                    params.job.name()
                )));
            }
            FleetJob::Update(change) => update::validate(change).map(|()| change.to_string())?,
            FleetJob::Upgrade(version) => format!("upgrade to PostgreSQL {version}"),
            FleetJob::Reindex => "reindex, which blocks writes".to_owned(),
            FleetJob::RebuildIndexes { .. } => "reindex concurrently".to_owned(),
            FleetJob::RollBack => "roll back the upgrade".to_owned(),
            FleetJob::Finalize => "finalize the upgrade".to_owned(),
            FleetJob::Migrate(plan) => migrate::describe(&ctx.cluster, plan).await?,
        };

        // A fleet is not a resource, so the operation needs approval if any selected unit is protected.
        let mut admission = Admission::harmless(format!("{count} units: {summary}"));
        for unit in &units {
            if approval::is_protected(&ctx.cluster, UnitSpec::PLURAL, unit.as_str()).await? {
                admission.requirement = Requirement::UnlessAlone;
                break;
            }
        }

        Ok(admission.approval(change_approval(&ctx.cluster)))
    }

    async fn dry_run(cluster: &Cluster, params: &FleetOperation) -> ApiResult<Vec<String>> {
        let mut notes = Vec::new();
        for wave in select(cluster, params)?.chunks(WAVE_SIZE_MAX.into()) {
            let checks: Vec<_> = wave
                .iter()
                .map(|unit| check(cluster, &params.job, unit))
                .collect();
            notes.extend(try_join_all(checks).await?.concat());
        }

        // The units of an application have the same schema.
        notes.sort();
        notes.dedup();
        Ok(notes)
    }

    #[warn(clippy::wildcard_enum_match_arm)]
    async fn run(
        ctx: &mut Context,
        params: &FleetOperation,
        step: FleetStep,
        operation: &mut Operation,
        state: &mut Option<FleetProgress>,
    ) -> ApiResult<Progress> {
        let outcome = match step {
            FleetStep::Plan => {
                let units = select(&ctx.cluster, params)?;
                *state = Some(FleetProgress::new(units, params.wave_size.into()));
                Ok(Progress::Done)
            }
            FleetStep::Preflight => check_next(&ctx.cluster, &params.job, recorded(state)?).await,
            FleetStep::Waves => advance(ctx, &params.job, recorded(state)?, operation).await,
        };

        match (outcome, &params.job) {
            (Err(error), FleetJob::Update(_) | FleetJob::Upgrade(_)) => {
                wait_if_unresponsive(ctx, operation, error)
            }
            (outcome, _) => outcome,
        }
    }
}

fn select(cluster: &Cluster, params: &FleetOperation) -> ApiResult<Vec<UnitId>> {
    let selector: Selector = params
        .selector
        .parse()
        .map_err(|error| ApiError::invalid(format!("params.selector: {error}")))?;
    let cache = cluster.unguarded_snapshot();
    let applies_to = |unit: &Unit| match &params.job {
        _ if unit.spec.slots.is_empty() => false,
        FleetJob::RollBack | FleetJob::Finalize => {
            unit.status.link().is_some_and(|link| link.is_upgrade)
        }
        FleetJob::Migrate(plan) => unit.spec.application == plan.application,
        _ => true,
    };

    let matching = cache
        .units
        .iter()
        .filter(|(_, unit)| selector.matches(&unit.metadata.labels) && applies_to(unit));

    // One test restore covers all the units that are checked together.
    let mut tested = BTreeSet::<UnitId>::new();
    let mut units = Vec::new();
    for (id, unit) in matching {
        if tested.contains(id) {
            continue;
        }
        if params.job == FleetJob::Verify {
            tested.extend(verify::tested_with(&cache, unit).into_keys());
        }
        units.push(id.clone());
    }

    if units.is_empty() || units.len() > UNITS_MAX {
        return Err(rejected(format!(
            "the selector matches {} units to which the job applies; it must match 1 to {UNITS_MAX}",
            units.len()
        )));
    }

    Ok(units)
}

async fn check_next(
    cluster: &Cluster,
    job: &FleetJob,
    progress: &mut FleetProgress,
) -> ApiResult<Progress> {
    let members: Vec<&WaveMember> = progress.waves.iter().flatten().collect();
    let mut checks = Vec::new();
    for member in members
        .into_iter()
        .skip(progress.checked)
        .take(CONCURRENT_CHECKS)
    {
        checks.push(Box::pin(check(cluster, job, &member.unit)));

        // The check of any other job can need most of the time that one attempt has.
        let resolved = resolve(cluster, job, &member.unit).await?;
        if !matches!(resolved, FleetJob::Update(_)) {
            break;
        }
    }
    if checks.is_empty() {
        return Ok(Progress::Done);
    }

    let passed = try_join_all(checks).await?.len();
    progress.checked += passed;
    Ok(Progress::Waiting)
}

/// Checks that a fleet's `job` could run on one unit, without changing anything. Returns notes for the operator, which
/// only major upgrades and their rollbacks produce.
async fn check(cluster: &Cluster, job: &FleetJob, unit: &UnitId) -> ApiResult<Vec<String>> {
    let database = unit.clone();
    let record = cluster.require::<UnitSpec>(unit.as_str()).await?;
    match resolve(cluster, job, unit).await? {
        FleetJob::Backup | FleetJob::FullBackup | FleetJob::Verify => {
            drop(require_repository(cluster, unit).await?);
        }
        FleetJob::Update(change) => update::preflight(cluster, &record, &change).await?,
        FleetJob::Upgrade(version) => {
            return Ok(preflight(cluster, &UpgradeDatabase { database, version })
                .await?
                .notes);
        }
        FleetJob::RollBack => {
            return Ok(preflight(cluster, &RollBackUpgrade { database })
                .await?
                .notes);
        }
        FleetJob::Migrate(plan) => drop(migrate::pending(cluster, &record, &plan).await?),
        FleetJob::RebuildIndexes { .. } => check_unlinked(&record)?,
        FleetJob::Vacuum { .. } | FleetJob::Reindex | FleetJob::Finalize | FleetJob::Rotate => {}
    }

    Ok(Vec::new())
}

/// Returns the job to run on one unit of a fleet. An upgrade to a release of the unit's current major version becomes
/// an update. Other jobs are unchanged.
async fn resolve(cluster: &Cluster, job: &FleetJob, id: &UnitId) -> ApiResult<FleetJob> {
    let FleetJob::Upgrade(version) = job else {
        return Ok(job.clone());
    };
    let running =
        agents::running_version(cluster, &cluster.require::<UnitSpec>(id.as_str()).await?)?;
    Ok(FleetJob::upgrade(&running, version))
}

/// Moves a fleet operation forward: starts a child operation for each unit of the next wave (group of units), or
/// records the outcomes of the running wave. Returns `Done` when all waves have succeeded. Fails once a wave has ended
/// with a failure, so that no later wave starts.
async fn advance(
    ctx: &mut Context,
    job: &FleetJob,
    progress: &mut FleetProgress,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let total = progress.waves.len();
    let now = ctx.cluster.now();
    let is_open = |(_, wave): &(usize, &mut Vec<WaveMember>)| {
        wave.iter()
            .any(|member| member.state != OperationState::Succeeded)
    };

    let Some((number, wave)) = (1..).zip(&mut progress.waves).find(is_open) else {
        operation
            .status
            .log("completed", format!("all {total} waves succeeded"), now);
        return Ok(Progress::Done);
    };

    if wave.iter().all(|member| member.state.is_finished()) {
        let failed = wave
            .iter()
            .filter(|member| member.state.is_unsuccessful())
            .map(|member| &member.unit);
        return Err(rejected(format!(
            "wave {number} of {total} failed for {}; no later wave was started",
            join(failed)
        )));
    }

    if wave.iter().all(|member| member.operation.is_none()) {
        // The wave's event counts as progress, so the event is not logged while a primary does not respond.
        for member in &*wave {
            resolve(&ctx.cluster, job, &member.unit).await?;
        }

        operation.status.log(
            "wave",
            format!(
                "wave {number} of {total}: {}",
                join(wave.iter().map(|member| &member.unit))
            ),
            now,
        );
    }

    for member in wave.iter_mut().filter(|member| !member.state.is_finished()) {
        let Some(name) = &member.operation else {
            let mut child = child_operation(
                operation,
                resolve(&ctx.cluster, job, &member.unit)
                    .await?
                    .for_unit(&member.unit),
                &format!("{} {}", job.name(), member.unit),
                ctx.cluster.now(),
            );
            child.metadata.scope = ctx
                .cluster
                .require::<UnitSpec>(member.unit.as_str())
                .await?
                .metadata
                .scope;
            ctx.txn.save(&child)?;
            member.operation = Some(child.name().to_owned());
            member.state = OperationState::Running;
            continue;
        };

        if ctx
            .cluster
            .unguarded_snapshot()
            .operations
            .keys()
            .any(|id| id.as_str() == name)
        {
            continue;
        }

        let child = ctx.cluster.require::<OperationSpec>(name).await?.status;
        if child.state.is_finished() {
            member.state = child.state;
            let event = if child.state.is_unsuccessful() {
                "error"
            } else {
                "done"
            };
            let last = child.events.last();
            operation.status.log(
                event,
                format!("{}: {}", member.unit, join(last.map(|event| &event.reason))),
                now,
            );
        }
    }

    Ok(Progress::Waiting)
}
