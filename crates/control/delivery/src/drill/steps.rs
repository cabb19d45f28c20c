//! What each step of a recovery drill must observe before the drill continues.

use dujiang_api::application::Application;
use dujiang_api::operation::Operation;
use dujiang_api::operation::command::RecoveryDrill;
use dujiang_applications::commands::require_active;
use dujiang_control_core::Cluster;
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_hosts::tasks;
use dujiang_types::scope::name_of;
use dujiang_types::validation::join;
use jiff::Timestamp;

use super::environment::Environment;
use super::plan::{DrillState, Plan, check_allowed};
use super::tasks::{Drill, OUTAGE_S_MAX, expired};

/// The number of writes that must be acknowledged before the outage, and again after the failover.
const WRITES_MIN: usize = 10;
/// How long the load continues after the failover before its writes count as later writes, in seconds. The load's
/// output arrives with a delay, so an earlier line could still describe a write from before the outage.
const SUSTAIN_S: i64 = 5;
/// The number of killed processes that the report names.
const NAMED_PROCESSES_MAX: usize = 40;

/// The steps in their order. A step's discriminant is its index in the workflow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DrillStep {
    Queue,
    Prepare,
    WarmUp,
    Outage,
    Failover,
    Sustain,
    Resume,
    Check,
    Recover,
}

/// The result of one attempt at a step.
pub(super) enum Observation {
    /// The step's condition holds. The text says what was observed, for the report.
    Holds(String),
    /// The step's condition does not hold yet, for this reason.
    Pending(String),
}

use Observation::{Holds, Pending};

/// The whole seconds for which the operation has been in its current step.
pub(super) fn step_age_s(operation: &Operation, now: Timestamp) -> i64 {
    let step = operation.status.step.as_ref();
    step.map_or(0, |step| now.duration_since(step.since).as_secs())
}

/// Makes one attempt at any step after `queue`. An error below 500 means that the drill has failed.
pub(super) async fn observe(
    cluster: &Cluster,
    params: &RecoveryDrill,
    step: DrillStep,
    operation: &mut Operation,
    state: &mut DrillState,
) -> ApiResult<Observation> {
    let application = &require_active(cluster, &params.application).await?;
    let plan = &match &state.plan {
        Some(plan) if step != DrillStep::Prepare => plan.clone(),
        _ => return prepare(cluster, application, params, state).await,
    };

    check_allowed(cluster, application).await?;
    if !plan.is_running_in(application) {
        return Err(rejected(format!(
            "{} was deployed or restarted during the drill; run the drill again",
            application.name()
        )));
    }

    let drill = Drill {
        cluster,
        application,
        plan,
    };
    match step {
        DrillStep::WarmUp => start_load(&drill, operation, state).await,
        DrillStep::Recover => recover(&drill, operation).await,
        _ => during_outage(&drill, step, operation, state).await,
    }
}

async fn prepare(
    cluster: &Cluster,
    application: &Application,
    params: &RecoveryDrill,
    state: &mut DrillState,
) -> ApiResult<Observation> {
    let plan = Plan::new(cluster, application, params).await?;
    if !plan.is_running_in(application) {
        return Ok(Pending(format!(
            "a rollout of {} is in progress",
            application.name()
        )));
    }

    let environment = Environment::observe(cluster, application.scope());
    let fitness = environment
        .check_serving(None)
        .and_then(|()| environment.check_can_lose(&plan.data_center));
    if let Err(obstacle) = fitness {
        return Ok(Pending(obstacle.to_string()));
    }

    let observed = format!(
        "all instances of {} run {} with the digest {}",
        application.path(),
        name_of(&plan.release),
        plan.digest
    );
    state.plan = Some(plan);
    Ok(Holds(observed))
}

fn awaiting_writes() -> Observation {
    Pending(format!(
        "the load has not reported {WRITES_MIN} new acknowledged writes; `dujiang app logs` shows its output"
    ))
}

async fn start_load(
    drill: &Drill<'_>,
    operation: &mut Operation,
    state: &mut DrillState,
) -> ApiResult<Observation> {
    let writes = drill.poll_load(operation).await?.unwrap_or_default().len();
    if writes < WRITES_MIN {
        return Ok(awaiting_writes());
    }

    state.writes_before = writes;
    state.outage_at = Some(drill.cluster.now());
    Ok(Holds(format!(
        "the load `{}` reported {writes} acknowledged writes before the outage",
        drill.plan.commands.load
    )))
}

/// Makes an attempt at a step that counts only while the data center is down.
async fn during_outage(
    drill: &Drill<'_>,
    step: DrillStep,
    operation: &mut Operation,
    state: &mut DrillState,
) -> ApiResult<Observation> {
    let now = drill.cluster.now();
    let dc = &drill.plan.data_center;
    let seconds = now.duration_since(state.outage_at.unwrap_or(now)).as_secs();
    // A host's report that the outage has expired can arrive after the check's result.
    if seconds >= i64::from(OUTAGE_S_MAX) {
        return Err(expired());
    }

    let Some(killed) = drill.poll_outage(operation).await? else {
        return Ok(Pending(format!(
            "a host in {dc} does not confirm the outage"
        )));
    };
    if step == DrillStep::Check {
        return check(drill, operation, state).await;
    }
    let Some(ids) = drill.poll_load(operation).await? else {
        return Ok(awaiting_writes());
    };

    Ok(match step {
        DrillStep::Outage => Holds(format!(
            "killed {} processes in {dc} with their descendants: {}",
            killed.len(),
            join(killed.iter().take(NAMED_PROCESSES_MAX))
        )),
        DrillStep::Failover => failover(drill, seconds),
        DrillStep::Sustain if step_age_s(operation, now) >= SUSTAIN_S => {
            state.writes_sustained = ids.len();
            Holds(format!(
                "the load kept running during {seconds} s of the outage"
            ))
        }
        DrillStep::Resume if ids.len() >= state.writes_sustained + WRITES_MIN => {
            let writes = ids.len() - state.writes_sustained;
            state.checked_writes = ids.len();
            state.ids = ids;
            Holds(format!(
                "the load reported {writes} more acknowledged writes after the failover"
            ))
        }
        _ => awaiting_writes(),
    })
}

fn failover(drill: &Drill<'_>, seconds: i64) -> Observation {
    let dc = &drill.plan.data_center;
    let environment = Environment::observe(drill.cluster, drill.application.scope());
    if let Err(obstacle) = environment.check_serving(Some(dc)) {
        return Pending(obstacle.to_string());
    }

    let mut moved = environment.primaries();
    moved.retain(|primary| drill.plan.lost_primaries.contains(&primary.name));
    if moved.is_empty() {
        return Holds(format!(
            "the environment was ready without {dc} after {seconds} s; no primary was in that data center"
        ));
    }

    let places = join(
        moved
            .iter()
            .map(|primary| format!("{} ({})", primary.name, primary.dc)),
    );
    Holds(format!(
        "the environment was ready without {dc} after {seconds} s; new primaries: {places}"
    ))
}

async fn check(
    drill: &Drill<'_>,
    operation: &mut Operation,
    state: &mut DrillState,
) -> ApiResult<Observation> {
    if !drill.poll_check(operation, &state.ids).await? {
        return Ok(Pending("the check has not finished".to_owned()));
    }

    state.ids.clear();
    Ok(Holds(format!(
        "the check `{}` received {} acknowledged writes, and passed while {} was down",
        drill.plan.commands.check, state.checked_writes, drill.plan.data_center
    )))
}

async fn recover(drill: &Drill<'_>, operation: &Operation) -> ApiResult<Observation> {
    tasks::withdraw_all(drill.cluster, operation).await?;

    let environment = Environment::observe(drill.cluster, drill.application.scope());
    Ok(match environment.check_serving(None) {
        Ok(()) => Holds(format!(
            "the environment is ready in {} again",
            drill.plan.data_center
        )),
        Err(obstacle) => Pending(obstacle.to_string()),
    })
}
