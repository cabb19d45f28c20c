//! The `replace-member` workflow: gives one member an empty volume, and waits until the member has copied the data.

use dujiang_access::Action;
use dujiang_api::application::{Application, ApplicationSpec};
use dujiang_api::operation::Operation;
use dujiang_api::service::ReplaceMember;
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_control_core::operations::{Admission, Context, Execution, Lock, Workflow, wait};
use dujiang_types::validation::join;
use dujiang_types::{AppId, DcId};
use dujiang_workflow::{Progress, Step};

use super::task::COPY_TIMEOUT_S;
use crate::observation::{ObservedMember, observe};

/// The lock that lets one operation at a time discard the volumes of an application's members.
pub(super) fn lock(application: &AppId) -> Lock {
    Lock::exclusive("members", application.as_str())
}

/// An application with the current reports of its members, one of which an operation has named.
pub(super) struct Selection {
    pub(super) application: Application,
    pub(super) members: Vec<ObservedMember>,
    /// The index of the member that the operation has named.
    pub(super) index: usize,
}

impl Selection {
    /// Selects the member in `dc`. Fails unless the application runs, and has a member there.
    pub(super) async fn load(cluster: &Cluster, id: &AppId, dc: &DcId) -> ApiResult<Self> {
        let application = cluster.require::<ApplicationSpec>(id.as_str()).await?;
        let members = observe(cluster, &application);

        match members.iter().position(|member| member.placement.dc == *dc) {
            Some(index) if application.is_active() => Ok(Self {
                application,
                members,
                index,
            }),
            _ => Err(rejected(format!(
                "{} runs no member in {dc}; its data centers are {}",
                application.name(),
                join(&application.spec.data_centers)
            ))),
        }
    }

    pub(super) fn member(&self) -> &ObservedMember {
        &self.members[self.index]
    }

    /// The other members, each with its index.
    pub(super) fn others(&self) -> impl Iterator<Item = (usize, &ObservedMember)> {
        let all = self.members.iter().enumerate();
        all.filter(|(index, _)| *index != self.index)
    }

    /// Fails unless the other members have all data, so that the selected member's volume can be discarded.
    fn check_redundancy(&self) -> ApiResult<()> {
        if self.members.len() == 1 {
            return Err(rejected(
                "the only member has the only copy of the data, so it cannot be replaced",
            ));
        }

        // A member that a rolling update has just told to stop still looks healthy in its last report.
        let is_restarting = |other: &ObservedMember| {
            let sets = self.application.status.instances_in(&other.placement.dc);
            let report = other.instance.as_ref();
            report.is_some_and(|report| report.revision != sets.serving.revision)
        };
        if let Some((_, other)) = self.others().find(|(_, other)| is_restarting(other)) {
            return Err(rejected(format!(
                "{} is restarting; wait until the update has finished",
                other.name
            )));
        }

        match self.others().find(|(_, other)| !other.is_synced()) {
            Some((_, other)) => Err(rejected(format!(
                "the other members must have caught up first; {}: {}",
                other.name,
                other.reason()
            ))),
            None => Ok(()),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReplaceStep {
    Replace,
    CatchUp,
}

pub(super) struct ReplaceWorkflow;

impl Workflow for ReplaceWorkflow {
    type Params = ReplaceMember;
    type Step = ReplaceStep;
    type State = ();

    const STEPS: &'static [Step<ReplaceStep>] = &[
        Step::new(ReplaceStep::Replace, "replace").timeout_s(60),
        Step::new(ReplaceStep::CatchUp, "catch-up").timeout_s(COPY_TIMEOUT_S),
    ];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::ApplicationsRestart);

    fn locks(_: &ResourceCache, params: &ReplaceMember) -> Vec<Lock> {
        vec![lock(&params.application)]
    }

    async fn admit(ctx: &mut Context, _: &Caller, params: &ReplaceMember) -> ApiResult<Admission> {
        let selection = Selection::load(&ctx.cluster, &params.application, &params.dc).await?;
        selection.check_redundancy()?;

        Ok(Admission::new(format!(
            "replace {} by a member with an empty volume",
            selection.member().name
        )))
    }

    #[warn(clippy::wildcard_enum_match_arm)]
    async fn run(
        ctx: &mut Context,
        params: &ReplaceMember,
        step: ReplaceStep,
        operation: &mut Operation,
        (): &mut (),
    ) -> ApiResult<Progress> {
        let mut selection = Selection::load(&ctx.cluster, &params.application, &params.dc).await?;
        match step {
            ReplaceStep::Replace => {
                selection.check_redundancy()?;
                selection.application.status.replace_member(selection.index);
                ctx.txn.save(&selection.application)?;
                Ok(Progress::Done)
            }
            ReplaceStep::CatchUp => Ok(await_catch_up(ctx, &selection, operation)),
        }
    }
}

fn await_catch_up(ctx: &Context, selection: &Selection, operation: &mut Operation) -> Progress {
    let now = ctx.cluster.now();
    let member = selection.member();
    if !member.is_synced() {
        return wait(
            operation,
            format!("{}: {}", member.name, member.reason()),
            now,
        );
    }
    operation
        .status
        .log("completed", format!("{} has caught up", member.name), now);
    Progress::Done
}
