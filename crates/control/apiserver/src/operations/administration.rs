//! The workflows that defer an administrative change until four-eyes approval: user changes, resource writes and host joins.
//!
//! Each change commits in the transaction of its approval, and is recorded in the audit log.

use dujiang_access::Action;
use dujiang_api::operation::{Apply, ChangeUser, Delete, Join, Operation};
use dujiang_control_core::Cluster;
use dujiang_control_core::admission::{self, AdmissionRequest};
use dujiang_control_core::approval::APPROVAL_TTL;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::deletion::DependencyGraph;
use dujiang_control_core::error::ApiResult;
use dujiang_control_core::operations::{Admission, Context, Execution, Lock, Workflow, Workflows};
use dujiang_store::Txn;
use dujiang_workflow::{Progress, Step};

use super::certify_operator::CertifyOperatorWorkflow;
use super::issue_token::IssueTokenWorkflow;
use super::submission::{Submitted, check_shown, outdated, show_changes, submit};
use crate::authn::passwords;
use crate::{join_tokens, user_changes};

pub(crate) fn built_in() -> Workflows {
    let mut workflows = Workflows::default();
    workflows.register::<ChangeUserWorkflow>();
    workflows.register::<CertifyOperatorWorkflow>();
    workflows.register::<IssueTokenWorkflow>();
    workflows.register::<ApplyWorkflow>();
    workflows.register::<DeleteWorkflow>();
    workflows.register::<JoinWorkflow>();
    workflows
}

struct ChangeUserWorkflow;

impl Workflow for ChangeUserWorkflow {
    type Params = ChangeUser;
    type Step = ();
    type State = ();

    const STEPS: &'static [Step<()>] = &[Step::new((), "apply")];
    const EXECUTION: Execution = Execution::Inline;
    const ACTION: Option<Action> = None;
    const EVIDENCE: bool = false;

    async fn admit(ctx: &mut Context, _: &Caller, params: &ChangeUser) -> ApiResult<Admission> {
        let plan = user_changes::plan(&ctx.cluster, &params.user, &params.change, None).await?;
        ctx.password_share = plan.password.map(|_| passwords::random());
        Ok(Admission::new(plan.summary).approval(APPROVAL_TTL))
    }

    async fn run(
        ctx: &mut Context,
        params: &ChangeUser,
        (): (),
        _: &mut Operation,
        (): &mut (),
    ) -> ApiResult<Progress> {
        let plan = user_changes::plan(
            &ctx.cluster,
            &params.user,
            &params.change,
            ctx.password_share.as_deref(),
        )
        .await?;
        ctx.txn = plan.txn;
        ctx.password_share = plan.password;

        Ok(Progress::Done)
    }
}

/// Turns a put or deletion that has passed admission into an operation that awaits four-eyes approval, with the diff
/// for the approver. Nothing is stored until the caller commits the result.
pub(crate) async fn defer_write(
    cluster: &Cluster,
    request: &AdmissionRequest<'_>,
) -> ApiResult<Submitted> {
    let kind = request.kind.info.plural.clone();
    let object = request.name.to_owned();
    let mut submitted = if let Some(document) = request.storable_input() {
        let base = request.base();
        submit(
            cluster,
            request.caller,
            &Apply {
                kind,
                object,
                document,
                base,
            },
        )
        .await?
    } else {
        let uid = request.old.as_ref().map(|old| old.metadata.uid.clone());
        submit(cluster, request.caller, &Delete { kind, object, uid }).await?
    };

    let mut changes = request.diff();
    changes.extend(request.deleted_parts(cluster));
    show_changes(&mut submitted.response.operation, changes)?;

    Ok(submitted)
}

/// Runs admission again for an approved put, or for an approved deletion if `apply` is `None`, and returns the write's
/// transaction. Fails if the resource has changed since the request.
async fn readmit(
    cluster: &Cluster,
    operation: &Operation,
    plural: &str,
    name: &str,
    apply: Option<&Apply>,
) -> ApiResult<Txn> {
    let caller = Caller::requester(&operation.spec.requested_by);
    let input = apply.map(|apply| &apply.document);
    let mut request =
        AdmissionRequest::load(cluster, &caller, cluster.kind(plural)?, name, input).await?;
    let uid = operation
        .spec
        .parse::<Delete>()
        .and_then(|delete| delete.uid);
    let is_replaced = uid
        .zip(request.old.as_ref())
        .is_some_and(|(uid, old)| uid != old.metadata.uid);
    if is_replaced || apply.is_some_and(|apply| apply.base != request.base()) {
        return Err(outdated(&format!("{plural}/{name}")));
    }

    request.approved = true;
    request.approver = operation
        .status
        .approval
        .as_ref()
        .and_then(|approval| approval.by.clone());
    admission::admit(cluster, &mut request).await?;

    let changes = match apply {
        Some(_) => request.diff(),
        None => request.deleted_parts(cluster),
    };
    check_shown(operation, &changes)?;

    Ok(request.into_txn()?.1)
}

struct ApplyWorkflow;

impl Workflow for ApplyWorkflow {
    type Params = Apply;
    type Step = ();
    type State = ();

    const STEPS: &'static [Step<()>] = &[Step::new((), "apply")];
    const EXECUTION: Execution = Execution::Inline;
    const ACTION: Option<Action> = None;
    const EVIDENCE: bool = false;

    /// Holds a lock on the resource being changed, so that another workflow can wait for the pending change. The lock's
    /// kind is the plural of the resource's kind.
    fn locks(_: &ResourceCache, params: &Apply) -> Vec<Lock> {
        vec![Lock::hold(&params.kind, &params.object)]
    }

    async fn admit(_: &mut Context, _: &Caller, params: &Apply) -> ApiResult<Admission> {
        let verb = if params.base.is_some() {
            "update"
        } else {
            "create"
        };
        Ok(
            Admission::new(format!("{verb} {}/{}", params.kind, params.object))
                .approval(APPROVAL_TTL),
        )
    }

    async fn run(
        ctx: &mut Context,
        params: &Apply,
        (): (),
        operation: &mut Operation,
        (): &mut (),
    ) -> ApiResult<Progress> {
        ctx.txn = readmit(
            &ctx.cluster,
            operation,
            &params.kind,
            &params.object,
            Some(params),
        )
        .await?;
        Ok(Progress::Done)
    }
}

struct DeleteWorkflow;

impl Workflow for DeleteWorkflow {
    type Params = Delete;
    type Step = ();
    type State = ();

    const STEPS: &'static [Step<()>] = &[Step::new((), "delete")];
    const EXECUTION: Execution = Execution::Inline;
    const ACTION: Option<Action> = None;
    const EVIDENCE: bool = false;

    fn locks(_: &ResourceCache, params: &Delete) -> Vec<Lock> {
        vec![Lock::hold(&params.kind, &params.object)]
    }

    async fn admit(ctx: &mut Context, _: &Caller, params: &Delete) -> ApiResult<Admission> {
        let key = format!("{}/{}", params.kind, params.object);
        let graph = DependencyGraph::new(&ctx.cluster);
        let parts = graph
            .get(&key)
            .map_or_default(|target| graph.describe(&graph.impact(target).parts, target));

        let summary = if parts.is_empty() {
            format!("delete {key}")
        } else {
            format!("delete {key} with {}", parts.join(", "))
        };
        Ok(Admission::new(summary).approval(APPROVAL_TTL))
    }

    async fn run(
        ctx: &mut Context,
        params: &Delete,
        (): (),
        operation: &mut Operation,
        (): &mut (),
    ) -> ApiResult<Progress> {
        ctx.txn = readmit(&ctx.cluster, operation, &params.kind, &params.object, None).await?;
        Ok(Progress::Done)
    }
}

struct JoinWorkflow;

impl Workflow for JoinWorkflow {
    type Params = Join;
    type Step = ();
    type State = ();

    const STEPS: &'static [Step<()>] = &[Step::new((), "activate")];
    const EXECUTION: Execution = Execution::Inline;
    const ACTION: Option<Action> = None;
    const EVIDENCE: bool = false;

    async fn admit(_: &mut Context, _: &Caller, params: &Join) -> ApiResult<Admission> {
        let summary = format!(
            "let the host {} join with the token {}",
            params.host, params.token
        );
        Ok(Admission::new(summary).approval(APPROVAL_TTL))
    }

    async fn run(
        ctx: &mut Context,
        params: &Join,
        (): (),
        _: &mut Operation,
        (): &mut (),
    ) -> ApiResult<Progress> {
        ctx.txn = join_tokens::approve(&ctx.cluster, &params.token).await?;
        Ok(Progress::Done)
    }
}
