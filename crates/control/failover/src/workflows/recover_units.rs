//! The `recover-units` workflow: makes all units serve without the hosts that were lost, after one four-eyes approval.
//!
//! The workflow starts a `force-promote` and a `suspend-sync` as child operations for each unit that needs them. Each
//! child checks its own preconditions, and its evidence records the unit's potential data loss. Services, buckets
//! and volumes are recovered by child operations too.
//!
//! For example, the hosts of chengdu-1 and chengdu-2 are lost. unit-1 had its primary in chengdu-1, so it needs a
//! forced promotion in guiyang-1, and must then commit without a standby. unit-3 already has its primary in guiyang-1,
//! and needs only the `suspend-sync`.

use std::time::Duration;

use dujiang_access::Action;
use dujiang_api::host::HostSpec;
use dujiang_api::operation::{
    ForcePromote, Operation, OperationSpec, OperationState, RecoverUnits, SuspendSync,
};
use dujiang_api::unit::Unit;
use dujiang_control_core::Cluster;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::cluster::unit_state::ObservedState;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::operations::{
    Admission, Context, Execution, Workflow, require_person, wait,
};
use dujiang_types::UnitId;
use dujiang_types::validation::join;
use dujiang_unit::controller::{Recovery, next_recovery};
use dujiang_unit::safety::Rule;
use dujiang_workflow::{Progress, Step};

use super::cutover::{APPROVAL_TTL, log_bounded, unit_operation};
use super::recover_other_data::{self, Children};
use super::{force_promote, suspend_sync};

/// The maximum number of child operations that one store transaction starts, and of units that one message describes.
const BATCH_MAX: usize = 32;
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RecoverStep {
    Units,
    OtherData,
}

pub(super) struct RecoverUnitsWorkflow;

impl Workflow for RecoverUnitsWorkflow {
    type Params = RecoverUnits;
    type Step = RecoverStep;
    type State = Option<Children>;

    const STEPS: &'static [Step<RecoverStep>] = &[
        Step::new(RecoverStep::Units, "recover")
            .timeout_s(600)
            .point_of_no_return(),
        Step::new(RecoverStep::OtherData, "recover-other-data"),
    ];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::OperationsCreate);
    const EVIDENCE: bool = false;

    async fn admit(
        ctx: &mut Context,
        caller: &Caller,
        params: &RecoverUnits,
    ) -> ApiResult<Admission> {
        require_person(caller)?;
        if params.hosts.is_empty() {
            return Err(ApiError::invalid("params.hosts: name the lost hosts"));
        }

        for host in &params.hosts {
            ctx.cluster.require::<HostSpec>(host.as_str()).await?;
            if ctx.cluster.is_reporting(host) {
                return Err(rejected(format!("{host} is reporting, so it is not lost")));
            }
        }

        let cache = ctx.cluster.unguarded_snapshot();
        let mut risks = Vec::new();
        for (id, unit) in &cache.units {
            if let Some((_, waiver)) =
                assess(&ctx.cluster, id, unit, decide(&ctx.cluster, unit, params))
            {
                risks.push(format!("{}: {}", unit.path(), waiver.summary));
            }
        }

        // These risks are never abridged, because no report lists their losses afterwards.
        let others = recover_other_data::risks(&ctx.cluster, params).await?;
        let risks = [abridge(&risks)].into_iter().chain(others);

        let summary = format!(
            "serve without {}, and give up the commits that only they hold; {}",
            join(&params.hosts),
            Vec::from_iter(risks).join("; ")
        );
        Ok(Admission {
            rules: vec![Rule::NothingLost.rejects(&summary)],
            ..Admission::new(summary).approval(APPROVAL_TTL)
        })
    }

    async fn run(
        ctx: &mut Context,
        params: &RecoverUnits,
        step: RecoverStep,
        operation: &mut Operation,
        children: &mut Option<Children>,
    ) -> ApiResult<Progress> {
        let children = children.get_or_insert_default();
        ctx.retry_after = Some(RETRY_INTERVAL);
        if step == RecoverStep::OtherData {
            return recover_other_data::finish(&ctx.cluster, operation, children).await;
        }
        if recover_other_data::start_next(ctx, params, operation, children).await? {
            return Ok(Progress::Waiting);
        }

        let cache = ctx.cluster.unguarded_snapshot();
        let now = ctx.cluster.now();
        let (mut pending, mut manual) = (Vec::new(), Vec::new());

        for (id, unit) in &cache.units {
            match decide(&ctx.cluster, unit, params) {
                Recovery::Complete => {}
                Recovery::Manual(reason) => manual.push(format!("{}: {reason}", unit.path())),
                next => {
                    pending.push(format!("{} does not acknowledge commits yet", unit.path()));
                    if ctx.txn.writes.len() < BATCH_MAX {
                        start(ctx, id, unit, next, operation)?;
                    }
                }
            }
        }

        if !pending.is_empty() {
            if ctx.txn.writes.is_empty() {
                wait(operation, pending.swap_remove(0), now);
            }
            return Ok(Progress::Waiting);
        }

        if manual.is_empty() {
            let reason = "the units accept commits; `dujiang status` shows those that await a reconciliation, and `dujiang unit losses` lists the lost transactions once the hosts have returned";
            operation.status.log("recovered", reason, now);
        } else {
            operation.status.fail(
                "failed",
                format!("the other units serve; {}", abridge(&manual)),
                now,
            );
        }
        Ok(Progress::Done)
    }
}

fn decide(cluster: &Cluster, unit: &Unit, params: &RecoverUnits) -> Recovery {
    next_recovery(
        &ObservedState::of(cluster, unit).view(unit, None),
        &params.hosts,
    )
}

/// Builds the spec of the child operation that performs a unit's `next` recovery step, which is a forced promotion or a
/// suspension of synchronous replication. Also returns the admission that describes the potential data loss. Returns
/// `None` if no operation can or need be started now.
fn assess(
    cluster: &Cluster,
    id: &UnitId,
    unit: &Unit,
    next: Recovery,
) -> Option<(OperationSpec, Admission)> {
    match next {
        Recovery::ForcePromote(to) => {
            let params = ForcePromote {
                unit: id.clone(),
                to,
            };
            let waiver = force_promote::assess(cluster, unit, &params).ok()?;
            Some((OperationSpec::new(&params), waiver))
        }
        Recovery::SuspendSync => {
            let waiver = suspend_sync::assess(cluster, unit).ok()?;
            Some((
                OperationSpec::new(&SuspendSync { unit: id.clone() }),
                waiver,
            ))
        }
        Recovery::Complete | Recovery::Wait | Recovery::Manual(_) => None,
    }
}

/// Starts the child operation for the recovery step `next` under the parent's approval, unless such an operation is
/// already running on the unit.
fn start(
    ctx: &mut Context,
    id: &UnitId,
    unit: &Unit,
    next: Recovery,
    parent: &mut Operation,
) -> ApiResult<()> {
    let Some((spec, waiver)) = assess(&ctx.cluster, id, unit, next) else {
        return Ok(());
    };

    let is_same = |other: &Operation| {
        other.spec.kind == spec.kind && other.status.state != OperationState::Awaiting
    };
    if ctx.active_on(id).iter().any(is_same) {
        return Ok(());
    }

    let now = ctx.cluster.now();
    let mut child = unit_operation(parent, unit, spec, &waiver.summary, now);
    child.status.approval.clone_from(&parent.status.approval);
    if let Some(approval) = &mut child.status.approval {
        approval.data_loss = waiver.data_loss;
    }
    ctx.txn.save(&child)?;

    log_bounded(
        parent,
        &child.spec.kind,
        format!("{}: {}", unit.path(), waiver.summary),
        now,
    );
    Ok(())
}

fn abridge(lines: &[String]) -> String {
    match lines.len() {
        0 => "no unit is known to be blocked".to_owned(),
        1..=BATCH_MAX => lines.join("; "),
        count => format!(
            "{}; and {} more",
            lines[..BATCH_MAX].join("; "),
            count - BATCH_MAX
        ),
    }
}
