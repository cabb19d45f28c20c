//! What each step of a recovery drill must observe before the drill continues.

use dujiang_api::operation::Operation;
use dujiang_api::operation::command::RecoveryDrill;
use dujiang_applications::commands::require_active;
use dujiang_control_core::Cluster;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_hosts::tasks;
use dujiang_types::Code;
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

/// One attempt at a step. An error below 500 means that the drill has failed.
pub(super) struct Attempt<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) params: &'a RecoveryDrill,
    pub(super) operation: &'a mut Operation,
    pub(super) state: &'a mut DrillState,
}

/// What an attempt has seen while the data center was down and the load was running.
pub(super) struct Sample<'a> {
    drill: Drill<'a>,
    /// The seconds since the outage was requested.
    seconds: i64,
    step_age_s: i64,
    /// The names of the killed processes.
    killed: Vec<String>,
    /// The IDs of the writes that the load has acknowledged so far.
    ids: Vec<String>,
}

impl<'a> Attempt<'a> {
    pub(super) async fn prepare(self) -> ApiResult<Observation> {
        let application = require_active(self.cluster, &self.params.application).await?;
        let plan = Plan::new(self.cluster, &application, self.params).await?;
        if !plan.is_running_in(&application) {
            return Ok(Pending(format!(
                "a rollout of {} is in progress",
                application.name()
            )));
        }

        let environment = Environment::observe(self.cluster, application.scope());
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
        self.state.plan = Some(plan);
        Ok(Holds(observed))
    }

    pub(super) async fn warm_up(self) -> ApiResult<Observation> {
        let drill = self.planned().await?;
        let writes = drill
            .poll_load(self.operation)
            .await?
            .unwrap_or_default()
            .len();
        if writes < WRITES_MIN {
            return Ok(awaiting_writes());
        }

        self.state.writes_before = writes;
        self.state.outage_at = Some(self.cluster.now());
        Ok(Holds(format!(
            "the load `{}` reported {writes} acknowledged writes before the outage",
            drill.plan.commands.load
        )))
    }

    /// Makes an attempt at a step that counts only while the data center is down and the load runs.
    pub(super) async fn under_load(
        self,
        judge: fn(&Sample<'_>, &mut DrillState) -> Observation,
    ) -> ApiResult<Observation> {
        let drill = self.planned().await?;
        let now = self.cluster.now();
        let seconds = self.outage_age_s(now)?;
        let Some(killed) = drill.poll_outage(self.operation).await? else {
            return Ok(awaiting_outage(&drill));
        };
        let Some(ids) = drill.poll_load(self.operation).await? else {
            return Ok(awaiting_writes());
        };

        let sample = Sample {
            drill,
            seconds,
            step_age_s: step_age_s(self.operation, now),
            killed,
            ids,
        };
        Ok(judge(&sample, self.state))
    }

    pub(super) async fn check(self) -> ApiResult<Observation> {
        let drill = self.planned().await?;
        self.outage_age_s(self.cluster.now())?;
        if drill.poll_outage(self.operation).await?.is_none() {
            return Ok(awaiting_outage(&drill));
        }
        if !drill.poll_check(self.operation, &self.state.ids).await? {
            return Ok(Pending("the check has not finished".to_owned()));
        }

        self.state.ids.clear();
        Ok(Holds(format!(
            "the check `{}` received {} acknowledged writes, and passed while {} was down",
            drill.plan.commands.check, self.state.checked_writes, drill.plan.data_center
        )))
    }

    pub(super) async fn recover(self) -> ApiResult<Observation> {
        let drill = self.planned().await?;
        tasks::withdraw_all(self.cluster, self.operation).await?;

        let environment = Environment::observe(self.cluster, drill.application.scope());
        Ok(match environment.check_serving(None) {
            Ok(()) => Holds(format!(
                "the environment is ready in {} again",
                drill.plan.data_center
            )),
            Err(obstacle) => Pending(obstacle.to_string()),
        })
    }

    /// The drill that `prepare` has planned. Fails if the drill has become forbidden, or the application has changed.
    async fn planned(&self) -> ApiResult<Drill<'a>> {
        let application = require_active(self.cluster, &self.params.application).await?;
        let plan = self.state.plan.clone();
        let plan = plan.ok_or_else(|| ApiError::new(Code::Internal, "the drill has no plan"))?;

        check_allowed(self.cluster, &application).await?;
        if !plan.is_running_in(&application) {
            return Err(rejected(format!(
                "{} was deployed or restarted during the drill; run the drill again",
                application.name()
            )));
        }

        Ok(Drill {
            cluster: self.cluster,
            application,
            plan,
        })
    }

    /// The seconds since the outage was requested. Fails if the outage's time is up, because a host's report that the
    /// outage has expired can arrive after the check's result.
    fn outage_age_s(&self, now: Timestamp) -> ApiResult<i64> {
        let seconds = now
            .duration_since(self.state.outage_at.unwrap_or(now))
            .as_secs();
        if seconds >= i64::from(OUTAGE_S_MAX) {
            return Err(expired());
        }
        Ok(seconds)
    }
}

pub(super) fn outage(sample: &Sample<'_>, _: &mut DrillState) -> Observation {
    let dc = &sample.drill.plan.data_center;
    Holds(format!(
        "killed {} processes in {dc} with their descendants: {}",
        sample.killed.len(),
        join(sample.killed.iter().take(NAMED_PROCESSES_MAX))
    ))
}

pub(super) fn failover(sample: &Sample<'_>, _: &mut DrillState) -> Observation {
    let Sample { drill, seconds, .. } = sample;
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

pub(super) fn sustain(sample: &Sample<'_>, state: &mut DrillState) -> Observation {
    if sample.step_age_s < SUSTAIN_S {
        return awaiting_writes();
    }

    let seconds = sample.seconds;
    state.writes_sustained = sample.ids.len();
    Holds(format!(
        "the load kept running during {seconds} s of the outage"
    ))
}

pub(super) fn resume(sample: &Sample<'_>, state: &mut DrillState) -> Observation {
    let writes = sample.ids.len().saturating_sub(state.writes_sustained);
    if writes < WRITES_MIN {
        return awaiting_writes();
    }

    state.checked_writes = sample.ids.len();
    state.ids.clone_from(&sample.ids);
    Holds(format!(
        "the load reported {writes} more acknowledged writes after the failover"
    ))
}

fn awaiting_writes() -> Observation {
    Pending(format!(
        "the load has not reported {WRITES_MIN} new acknowledged writes; `dujiang app logs` shows its output"
    ))
}

fn awaiting_outage(drill: &Drill<'_>) -> Observation {
    let dc = &drill.plan.data_center;
    Pending(format!("a host in {dc} does not confirm the outage"))
}
