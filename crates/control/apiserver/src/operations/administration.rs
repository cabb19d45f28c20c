//! The workflows that defer an administrative change until four-eyes approval: user changes, deletions and host joins.
//!
//! Each change commits in the transaction of its approval, and is recorded in the audit log.

use std::time::Duration;

use async_trait::async_trait;
use dujiang_access::Action;
use dujiang_api::operation::{ChangeUser, Delete, Join, Operation};
use dujiang_workflow::{Progress, Step};

use super::workflow::{Admission, Context, Execution, Workflow, Workflows};
use crate::authn::passwords;
use crate::caller::Caller;
use crate::error::ApiResult;
use crate::{deletion, join_tokens, user_changes};

/// Gives an approver one working day.
const APPROVAL_TTL: Duration = Duration::from_secs(24 * 60 * 60);

pub(crate) fn built_in() -> Workflows {
    let mut workflows = Workflows::default();
    workflows.register::<ChangeUserWorkflow>();
    workflows.register::<DeleteWorkflow>();
    workflows.register::<JoinWorkflow>();
    workflows
}

struct ChangeUserWorkflow;

#[async_trait]
impl Workflow for ChangeUserWorkflow {
    type Params = ChangeUser;
    type Step = ();

    const STEPS: &'static [Step<()>] = &[Step::new((), "apply")];
    const EXECUTION: Execution = Execution::Inline;
    const ACTION: Option<Action> = None;
    const EVIDENCE: bool = false;

    async fn admit(ctx: &mut Context, _: &Caller, params: &ChangeUser) -> ApiResult<Admission> {
        let plan = user_changes::plan(&ctx.app, &params.user, &params.change, None).await?;
        ctx.password_share = plan.password.map(|_| passwords::random());
        Ok(Admission::new(plan.summary).approval(APPROVAL_TTL))
    }

    async fn run(ctx: &mut Context, params: &ChangeUser, (): (), _: &mut Operation) -> ApiResult<Progress> {
        let plan =
            user_changes::plan(&ctx.app, &params.user, &params.change, ctx.password_share.as_deref()).await?;
        (ctx.txn, ctx.password_share) = (plan.txn, plan.password);
        Ok(Progress::Done)
    }
}

struct DeleteWorkflow;

#[async_trait]
impl Workflow for DeleteWorkflow {
    type Params = Delete;
    type Step = ();

    const STEPS: &'static [Step<()>] = &[Step::new((), "delete")];
    const EXECUTION: Execution = Execution::Inline;
    const ACTION: Option<Action> = None;
    const EVIDENCE: bool = false;

    async fn admit(_: &mut Context, _: &Caller, params: &Delete) -> ApiResult<Admission> {
        Ok(Admission::new(format!("delete {}/{}", params.kind, params.object)).approval(APPROVAL_TTL))
    }

    async fn run(ctx: &mut Context, params: &Delete, (): (), _: &mut Operation) -> ApiResult<Progress> {
        ctx.txn = deletion::plan(&ctx.app, &params.kind, &params.object).await?;
        Ok(Progress::Done)
    }
}

struct JoinWorkflow;

#[async_trait]
impl Workflow for JoinWorkflow {
    type Params = Join;
    type Step = ();

    const STEPS: &'static [Step<()>] = &[Step::new((), "activate")];
    const EXECUTION: Execution = Execution::Inline;
    const ACTION: Option<Action> = None;
    const EVIDENCE: bool = false;

    async fn admit(_: &mut Context, _: &Caller, params: &Join) -> ApiResult<Admission> {
        let summary = format!("let a host join {} with the token {}", params.dc, params.token);
        Ok(Admission::new(summary).approval(APPROVAL_TTL))
    }

    async fn run(ctx: &mut Context, params: &Join, (): (), _: &mut Operation) -> ApiResult<Progress> {
        ctx.txn = join_tokens::approve(&ctx.app, &params.token).await?;
        Ok(Progress::Done)
    }
}
