//! The `recover-members` workflow: lets the last member serve alone, after two people have accepted the stated loss.
//!
//! For example, the region chengdu is lost with `orders-0` and `orders-1`. `orders-2` in guiyang has no majority, and stays
//! closed. An operator requests the recovery, and an approver reads what may be lost and approves. One write then tells
//! `orders-2` to start a new cluster, and replaces the other two members. If those members return, they start on empty
//! volumes, and a process that still runs on an old volume is refused by its peers and by applications.

use dujiang_access::Action;
use dujiang_api::application::member_set::MemberRecovery;
use dujiang_api::operation::Operation;
use dujiang_api::service::{RecoverMembers, ServiceClassSpec, ServiceSpec};
use dujiang_control_core::Cluster;
use dujiang_control_core::approval::APPROVAL_TTL;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_control_core::operations::{Admission, Context, Execution, Lock, Workflow, wait};
use dujiang_workflow::{Progress, Step};

use super::replace::{Selection, lock};

/// How long the survivor may take to serve, in seconds.
const START_TIMEOUT_S: u64 = 3_600;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RecoverStep {
    AcceptLoss,
    Start,
}

pub(super) struct RecoverWorkflow;

impl Workflow for RecoverWorkflow {
    type Params = RecoverMembers;
    type Step = RecoverStep;
    type State = ();

    const STEPS: &'static [Step<RecoverStep>] = &[
        Step::new(RecoverStep::AcceptLoss, "accept-loss").timeout_s(60),
        Step::new(RecoverStep::Start, "start").timeout_s(START_TIMEOUT_S),
    ];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::OperationsCreate);

    fn locks(_: &ResourceCache, params: &RecoverMembers) -> Vec<Lock> {
        vec![lock(&params.application)]
    }

    async fn admit(ctx: &mut Context, _: &Caller, params: &RecoverMembers) -> ApiResult<Admission> {
        let selection = Selection::load(&ctx.cluster, &params.application, &params.dc).await?;
        check_survivor(&selection)?;

        Ok(Admission::new(statement(&ctx.cluster, &selection)).approval(APPROVAL_TTL))
    }

    #[warn(clippy::wildcard_enum_match_arm)]
    async fn run(
        ctx: &mut Context,
        params: &RecoverMembers,
        step: RecoverStep,
        operation: &mut Operation,
        (): &mut (),
    ) -> ApiResult<Progress> {
        let selection = Selection::load(&ctx.cluster, &params.application, &params.dc).await?;
        let set = selection.application.status.members.as_ref();
        let last_number = set
            .and_then(|set| set.recovery)
            .map_or(0, |recovery| recovery.number);

        match step {
            RecoverStep::AcceptLoss => accept_loss(ctx, &selection, last_number + 1, operation),
            RecoverStep::Start => Ok(await_start(ctx, &selection, last_number, operation)),
        }
    }
}

/// Fails unless the selected member is the only one that is known to have data, and cannot serve without a recovery.
fn check_survivor(selection: &Selection) -> ApiResult<()> {
    let spec = selection.application.spec.members.as_ref();
    if !spec.is_some_and(|spec| spec.can_recover) || selection.members.len() == 1 {
        return Err(rejected(
            "these members cannot recover from one survivor; bring a second member back",
        ));
    }
    if let Some(member) = selection.members.iter().find(|member| member.is_ready()) {
        return Err(rejected(format!(
            "{} can commit, so nothing has to be given up",
            member.name
        )));
    }

    let survivor = selection.member();
    if !survivor.has_data() {
        return Err(rejected(format!(
            "{} reports no data, so it cannot be the survivor: {}",
            survivor.name,
            survivor.reason()
        )));
    }
    match selection.others().find(|(_, other)| other.has_data()) {
        Some((_, other)) => Err(rejected(format!(
            "{} also has data, which a recovery would discard; wait for the two members, or stop its host",
            other.name
        ))),
        None => Ok(()),
    }
}

/// What the approver accepts.
fn statement(cluster: &Cluster, selection: &Selection) -> String {
    let cache = cluster.unguarded_snapshot();
    let class = cache
        .get::<ServiceSpec>(selection.application.id())
        .and_then(|service| cache.get::<ServiceClassSpec>(&service.spec.class));
    let loss = class.map_or("Every write that has not reached that member.", |class| {
        &class.spec.loss.region
    });
    let survivor = selection.member();

    format!(
        "let {} continue alone from the position {}, and replace the other members by empty ones. If those members still run, their later writes are lost too. The loss: {loss}",
        survivor.name,
        survivor.position()
    )
}

/// Replaces all members but the selected survivor, in the recovery `number`.
fn accept_loss(
    ctx: &mut Context,
    selection: &Selection,
    number: u32,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    check_survivor(selection)?;
    operation.status.log(
        "loss-accepted",
        statement(&ctx.cluster, selection),
        ctx.cluster.now(),
    );

    let mut application = selection.application.clone();
    for (index, _) in selection.others() {
        application.status.replace_member(index);
    }
    if let Some(set) = &mut application.status.members {
        set.recovery = Some(MemberRecovery {
            number,
            survivor: selection.index,
        });
    }
    ctx.txn.save(&application)?;
    Ok(Progress::Done)
}

/// Waits until the survivor accepts writes after the recovery `number`.
fn await_start(
    ctx: &Context,
    selection: &Selection,
    number: u32,
    operation: &mut Operation,
) -> Progress {
    let now = ctx.cluster.now();
    let survivor = selection.member();
    let has_restarted = survivor
        .report()
        .is_some_and(|report| report.recovery == number);
    if !(has_restarted && survivor.is_ready()) {
        return wait(
            operation,
            format!("{}: {}", survivor.name, survivor.reason()),
            now,
        );
    }
    operation.status.log(
        "completed",
        format!("{} accepts writes", survivor.name),
        now,
    );
    Progress::Done
}
