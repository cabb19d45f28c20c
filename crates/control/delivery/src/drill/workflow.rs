//! The workflow `recovery-drill`, which takes one data center away from one test environment under the team's load.
//!
//! Each step waits for one observation, and records the observation as a verdict of the signed report. A drill passes
//! only if every step has made its observation in time. For example, `orders-42` has its database in chengdu-1:
//!
//! ```text
//! 14:00:00  prepare   All instances run orders-42, and the whole environment is healthy.
//! 14:00:02  warm-up   The load, which runs in chengdu-1, has reported 12 acknowledged orders.
//! 14:00:02  outage    The hosts in chengdu-1 have killed the environment's processes, except the load.
//! 14:00:06  failover  The primary's lease has expired, and the database serves in chengdu-2.
//! 14:00:11  sustain   The load is still running.
//! 14:00:12  resume    The load has reported 10 more orders, 73 in all.
//! 14:00:14  check     The check, which runs in chengdu-2, has found all 73 orders.
//! 14:00:20  recover   The outage is withdrawn, and the environment is healthy in chengdu-1 again.
//! ```
//!
//! No step needs an undo. The outage and the commands are tasks, which leave the hosts' assignments as soon as the
//! operation fails or is cancelled.

use std::time::Duration;

use dujiang_access::Action;
use dujiang_api::operation::command::RecoveryDrill;
use dujiang_api::operation::{Operation, Params as _};
use dujiang_applications::check_command;
use dujiang_applications::commands::{check_no_secret, require_active};
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::ApiResult;
use dujiang_control_core::operations::{Admission, Context, Execution, Lock, Workflow, wait};
use dujiang_types::rule::Verdict;
use dujiang_types::scope::{name_of, sibling_id};
use dujiang_workflow::{Progress, Step};
use jiff::Timestamp;

use super::plan::{DrillState, Plan};
use super::steps::{self, Attempt, Observation, step_age_s};
use super::tasks::CHECK_TIMEOUT_S;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long a step waits before it logs the reason, in seconds. Shorter waits are normal.
const QUIET_S: i64 = 15;
/// The limits of a drill, which its report states.
const CAVEAT: &str = "the team wrote the load and the check; gateways, buckets, machines and the network were not interrupted";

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

pub(super) struct DrillWorkflow;

impl Workflow for DrillWorkflow {
    type Params = RecoveryDrill;
    type Step = DrillStep;
    type State = DrillState;

    const STEPS: &'static [Step<DrillStep>] = &[
        Step::new(DrillStep::Queue, "queue").timeout_s(3_600),
        Step::new(DrillStep::Prepare, "prepare").timeout_s(300),
        Step::new(DrillStep::WarmUp, "warm-up").timeout_s(90),
        Step::new(DrillStep::Outage, "outage").timeout_s(30),
        Step::new(DrillStep::Failover, "failover").timeout_s(240),
        Step::new(DrillStep::Sustain, "sustain").timeout_s(30),
        Step::new(DrillStep::Resume, "resume").timeout_s(90),
        Step::new(DrillStep::Check, "check").timeout_s(CHECK_TIMEOUT_S as u64 + 60),
        Step::new(DrillStep::Recover, "recover").timeout_s(900),
    ];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::ApplicationsExec);

    fn locks(_: &ResourceCache, params: &RecoveryDrill) -> Vec<Lock> {
        vec![
            Lock::exclusive(RecoveryDrill::TYPE, params.application.as_str()),
            environment_lock(params),
        ]
    }

    async fn admit(
        ctx: &mut Context,
        caller: &Caller,
        params: &RecoveryDrill,
    ) -> ApiResult<Admission> {
        let application = require_active(&ctx.cluster, &params.application).await?;
        let plan = Plan::new(&ctx.cluster, &application, params).await?;
        if let Some(commands) = &params.commands {
            check_no_secret(
                "params.commands",
                &[commands.load.clone(), commands.check.clone()],
            )?;
        }
        if params.commands.is_some() && !caller.has_certificate() && !ctx.is_approval {
            check_command(&application.spec)?;
        }

        Ok(Admission::new(format!(
            "kill the processes of {} in one data center, to test {}",
            application.scope(),
            name_of(&plan.release)
        )))
    }

    async fn run(
        ctx: &mut Context,
        params: &RecoveryDrill,
        step: DrillStep,
        operation: &mut Operation,
        state: &mut DrillState,
    ) -> ApiResult<Progress> {
        let attempt = Attempt {
            cluster: &ctx.cluster,
            params,
            operation,
            state,
        };
        let observation = match step {
            DrillStep::Queue => return Ok(take_turn(ctx, params, operation)),
            DrillStep::Prepare => Box::pin(attempt.prepare()).await,
            DrillStep::WarmUp => Box::pin(attempt.warm_up()).await,
            DrillStep::Outage => Box::pin(attempt.under_load(steps::outage)).await,
            DrillStep::Failover => Box::pin(attempt.under_load(steps::failover)).await,
            DrillStep::Sustain => Box::pin(attempt.under_load(steps::sustain)).await,
            DrillStep::Resume => Box::pin(attempt.under_load(steps::resume)).await,
            DrillStep::Check => Box::pin(attempt.check()).await,
            DrillStep::Recover => Box::pin(attempt.recover()).await,
        };

        let now = ctx.cluster.now();
        let age_s = step_age_s(operation, now);
        let current = &Self::STEPS[step as usize];
        // The step gives up just before the engine would, so that the report names the missing observation.
        let is_overdue = current
            .timeout
            .is_some_and(|timeout| age_s + 1 >= timeout.as_secs().cast_signed());

        let cause = match observation {
            Ok(Observation::Holds(detail)) => {
                operation.status.log(current.name, detail.clone(), now);
                add_verdict(operation, current.name, Some(true), detail);
                if step == DrillStep::Recover
                    && let Some(plan) = &state.plan
                {
                    conclude(operation, plan, now);
                }
                return Ok(Progress::Done);
            }
            Ok(Observation::Pending(reason)) if is_overdue => {
                format!("gave up after {age_s} s: {reason}")
            }
            Ok(Observation::Pending(reason)) => {
                ctx.retry_after = Some(POLL_INTERVAL);
                return Ok(if age_s < QUIET_S {
                    Progress::Waiting
                } else {
                    wait(operation, reason, now)
                });
            }
            Err(error) if error.0.status < 500 => error.0.detail,
            Err(error) => return Err(error),
        };

        // Returning an error would discard the verdicts.
        state.ids.clear();
        operation.status.fail("failed", cause.clone(), now);
        add_verdict(operation, current.name, Some(false), cause);
        for later in &Self::STEPS[step as usize + 1..] {
            add_verdict(
                operation,
                later.name,
                None,
                "an earlier step has failed".to_owned(),
            );
        }
        Ok(Progress::Waiting)
    }
}

fn take_turn(ctx: &Context, params: &RecoveryDrill, operation: &mut Operation) -> Progress {
    match ctx.queue(environment_lock(params), operation).older {
        Some(older) => wait(
            operation,
            format!("queued behind {}", older.name()),
            ctx.cluster.now(),
        ),
        None => Progress::Done,
    }
}

/// The lock by which the drills of one environment take turns. Two drills at once could lose two data centers.
fn environment_lock(params: &RecoveryDrill) -> Lock {
    Lock::hold(
        "environment-outage",
        &sibling_id(params.application.as_str(), "all"),
    )
}

fn conclude(operation: &mut Operation, plan: &Plan, now: Timestamp) {
    let conclusion = format!(
        "{} survived the loss of {}",
        name_of(&plan.release),
        plan.data_center
    );
    operation.status.log("completed", conclusion, now);
    add_verdict(operation, "coverage", None, CAVEAT.to_owned());
}

/// Adds a verdict to the operation's last event, from where the evidence controller copies it into the signed report.
fn add_verdict(operation: &mut Operation, name: &str, holds: Option<bool>, detail: String) {
    if let Some(event) = operation.status.events.last_mut() {
        event.rules.push(Verdict {
            name: name.to_owned(),
            holds,
            unknown: false,
            detail,
        });
    }
}
