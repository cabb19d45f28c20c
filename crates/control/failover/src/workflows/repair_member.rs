//! The `repair-member` workflow: has an agent replace its etcd member by a learner, which copies the store and then votes.

use dujiang_access::Action;
use dujiang_api::host::HostSpec;
use dujiang_api::host::etcd_member::MemberReport;
use dujiang_api::operation::{Operation, RepairMember};
use dujiang_assignment::{TaskState, Work};
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_control_core::operations::{Admission, Context, Execution, Workflow};
use dujiang_hosts::tasks;
use dujiang_workflow::{Progress, Step};

const STEP: &str = "repair";

pub(super) struct RepairMemberWorkflow;

impl Workflow for RepairMemberWorkflow {
    type Params = RepairMember;
    type Step = ();
    type State = ();

    const STEPS: &'static [Step<()>] = &[Step::new((), STEP).timeout_s(600).point_of_no_return()];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::StoreRepair);
    const EVIDENCE: bool = false;

    async fn admit(
        ctx: &mut Context,
        _: &Caller,
        RepairMember { host }: &RepairMember,
    ) -> ApiResult<Admission> {
        let spec = ctx.cluster.require::<HostSpec>(host.as_str()).await?.spec;
        if !spec.is_store_member() {
            return Err(rejected(format!("{host} has no etcd member")));
        }
        if !ctx.cluster.is_reporting(host) {
            return Err(rejected(format!(
                "the agent of {host} is not reporting; start it first"
            )));
        }

        let member = ctx
            .cluster
            .observed()
            .agents
            .get(host)
            .and_then(|seen| seen.report.member.clone());
        if member.as_ref().is_some_and(MemberReport::is_voting) {
            return Err(rejected(format!(
                "the etcd member of {host} votes, and needs no repair"
            )));
        }

        // The other members have a quorum, or this request could not be stored.
        Ok(Admission::harmless(format!(
            "add the etcd member of {host} again"
        )))
    }

    async fn run(
        ctx: &mut Context,
        RepairMember { host }: &RepairMember,
        (): (),
        operation: &mut Operation,
        (): &mut (),
    ) -> ApiResult<Progress> {
        let state = tasks::poll(&ctx.cluster, operation, STEP, host, Work::RepairMember).await?;
        let now = ctx.cluster.now();

        match state {
            TaskState::Running(_) | TaskState::Blocked(_) => return Ok(Progress::Waiting),
            TaskState::Succeeded(_) => {
                operation
                    .status
                    .log("repaired", format!("the etcd member of {host} votes"), now);
            }
            TaskState::Failed(cause) => operation.status.fail("failed", cause, now),
        }
        Ok(Progress::Done)
    }
}
