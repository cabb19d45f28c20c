//! Admits new operations and applies four-eyes approvals. This is the only approval path of the server.

use dujiang_api::diff::Diff;
use dujiang_api::operation::{Operation, OperationResponse, OperationSpec, OperationState, Params};
use dujiang_store::Txn;
use dujiang_types::scope::{name_of, without_tags};
use dujiang_types::{Code, Scope};
use dujiang_workflow::Progress;
use jiff::Timestamp;
use serde_json::{Value, json};
use uuid::Uuid;

use super::workflow::{Context, Execution, lookup};
use crate::approval::{self, APPROVAL_TTL};
use crate::authn::persons;
use crate::authz::scope_of_target;
use crate::caller::Caller;
use crate::error::{ApiError, ApiResult};
use crate::state::App;

/// Maximum number of operations awaiting approval, for the platform and for each tenant.
const AWAITING_MAX: usize = 100;
/// Maximum size of a request for approval. The rest of a store value is for its later events.
const REQUEST_BYTES_MAX: usize = dujiang_store::limits::VALUE_BYTES_MAX - (64 << 10);
/// Length of a name's `TYPE-TARGET` prefix that leaves space for the suffix in a DNS label.
const NAME_PREFIX_MAX: usize = 46;

/// An admitted operation that is not yet stored.
pub struct Submitted {
    /// Further writes to commit with it.
    pub txn: Txn,
    /// The operation.
    pub response: OperationResponse,
    ctx: Context,
}

impl Submitted {
    /// Stores the operation. An inline workflow that needs no further approval takes effect in the same transaction.
    pub async fn commit(self, app: &App) -> ApiResult<OperationResponse> {
        let Self {
            txn,
            response: OperationResponse { mut operation, .. },
            mut ctx,
        } = self;
        let entry = lookup(app, &operation.spec.kind)?;

        if operation.status.state == OperationState::Awaiting {
            if let Some(share) = &ctx.password_share {
                // A leased key is never backed up, and the audit log redacts fields named "secret".
                let lease = app
                    .store()
                    .grant(dujiang_store::limits::LEASE_TTL_MAX)
                    .await?;
                ctx.txn = ctx.txn.put_leased(
                    share_key(&operation),
                    json!({ "secret": share }).to_string(),
                    lease,
                );
            }
        } else if entry.execution == Execution::Inline {
            dujiang_workflow::advance(&entry.steps, &mut operation.status, app.now());
            if entry.workflow.run(&mut ctx, 0, &mut operation).await? == Progress::Done {
                dujiang_workflow::advance(&entry.steps, &mut operation.status, app.now());
            }
        }

        ctx.txn.checks.extend(txn.checks);
        ctx.txn.writes.extend(txn.writes);
        ctx.commit(&mut operation).await?;
        Ok(OperationResponse {
            operation,
            password_share: ctx.password_share,
        })
    }
}

/// Admits an operation for a caller who is already authorized. It must be committed in the same transaction.
pub async fn submit<P: Params>(app: &App, caller: &Caller, params: &P) -> ApiResult<Submitted> {
    admit(app, caller, OperationSpec::new(params).by(&caller.name)).await
}

/// Validates a request against its workflow, the unfinished operations and the admission chain.
pub(super) async fn admit(app: &App, caller: &Caller, spec: OperationSpec) -> ApiResult<Submitted> {
    let mut ctx = Context::new(app);
    let now = app.now();

    let admission = lookup(app, &spec.kind)?
        .workflow
        .admit(&mut ctx, caller, &spec.params)
        .await?;
    let scope = scope_of_target(app, &spec.target).await?;
    let is_protected = approval::is_protected(app, &spec.target.kind, &spec.target.name).await?;
    let needs_approval = admission
        .requirement
        .applies(app, caller, is_protected)
        .await?;
    let approval_ttl = needs_approval.then_some(admission.approval_ttl.unwrap_or(APPROVAL_TTL));
    if needs_approval {
        require_person(caller)?;
        check_approval_queue(&ctx, &spec, &scope)?;
    }

    let epoch = spec
        .unit()
        .and_then(|unit| Some(app.cache().units.get(&unit)?.status.epoch));
    let name = generate_name(&spec.kind, &spec.target.name);
    let mut operation =
        dujiang_workflow::request(&name, spec, &admission.summary, approval_ttl, now);
    operation.metadata.uid = Uuid::new_v4().to_string();
    operation.metadata.created_at = Some(now);

    let event = &mut operation.status.events[0];
    if !scope.is_platform() {
        event.reason = without_tags(&event.reason);
    }
    event.epoch = epoch.unwrap_or_default();
    event.rules = admission.rules;
    if let Some(approval) = &mut operation.status.approval {
        approval.data_loss = admission.data_loss;
    }
    show_changes(&mut operation, admission.changes)?;

    operation.metadata.scope = scope;
    crate::admission::admit_created(app, caller, operation.to_document()).await?;
    Ok(Submitted {
        txn: Txn::new(),
        response: OperationResponse {
            operation,
            password_share: None,
        },
        ctx,
    })
}

/// Approves an operation after validating it again, because its preconditions may have changed while it waited.
pub(super) async fn approve(
    app: &App,
    caller: &Caller,
    mut operation: Operation,
) -> ApiResult<OperationResponse> {
    require_person(caller)?;
    dujiang_workflow::approve(&mut operation, &caller.name, app.now())?;
    if let Some(ended) = persons::ended_request(&**app.store(), &operation).await? {
        let name = operation.name();
        let detail = format!("{name} ended with its requester's access: {ended}; request it again");
        return Err(ApiError::new(Code::Rejected, detail));
    }

    let mut ctx = Context::new(app);
    ctx.is_approval = true;
    let admission = lookup(app, &operation.spec.kind)?
        .workflow
        .admit(&mut ctx, caller, &operation.spec.params)
        .await?;
    check_shown(&operation, &admission.changes)?;

    let key = share_key(&operation);
    let share = app
        .store()
        .get(&key)
        .await?
        .and_then(|entry| serde_json::from_slice::<Value>(&entry.value).ok());
    ctx.password_share = share.and_then(|share| share["secret"].as_str().map(str::to_owned));

    let response = OperationResponse {
        operation,
        password_share: None,
    };
    let response = Submitted {
        txn: Txn::new().delete(key),
        response,
        ctx,
    }
    .commit(app)
    .await?;

    let operation = response.operation.name();
    let requested_by = &response.operation.spec.requested_by;
    tracing::warn!(
        operation,
        requested_by,
        approved_by = caller.name,
        "operation approved"
    );

    Ok(response)
}

/// Adds the diff to a request for approval. One that is too large is refused, because a diff is never truncated.
pub(super) fn show_changes(operation: &mut Operation, changes: Diff) -> ApiResult<()> {
    let Some(approval) = &mut operation.status.approval else {
        return Ok(());
    };
    approval.changes = changes;

    if dujiang_store::resources::encode(&*operation)?.len() > REQUEST_BYTES_MAX {
        let detail = "the change is too large to show to an approver; request it in several parts";
        return Err(ApiError::new(Code::RequestTooLarge, detail));
    }
    Ok(())
}

/// Fails if an operation would now set a field to a value that its approver was not shown.
pub(super) fn check_shown(operation: &Operation, changes: &Diff) -> ApiResult<()> {
    let Some(approval) = &operation.status.approval else {
        return Ok(());
    };

    for (path, change) in changes {
        if approval
            .changes
            .get(path)
            .is_none_or(|shown| shown.new != change.new)
        {
            return Err(outdated(path));
        }
    }
    Ok(())
}

/// The error for a request whose `subject` is no longer as it was.
pub(super) fn outdated(subject: &str) -> ApiError {
    let detail =
        format!("{subject} has changed since the request; reject it and request the change again");
    ApiError::new(Code::Rejected, detail)
}

/// An operation that a running `parent` starts on behalf of its requester. The parent's authorization and approval cover it.
///
/// It has the parent's scope. A parent that spans scopes must set that of the child's target.
pub fn child_operation(
    parent: &Operation,
    spec: OperationSpec,
    summary: &str,
    now: Timestamp,
) -> Operation {
    admitted(
        spec.by(&parent.spec.requested_by),
        &format!("{summary}, as part of {}", parent.name()),
        parent.scope(),
        now,
    )
}

/// An operation that a controller starts. `scope` is that of its target.
pub fn controller_operation(
    spec: OperationSpec,
    summary: &str,
    scope: &Scope,
    now: Timestamp,
) -> Operation {
    admitted(spec.by("controller"), summary, scope, now)
}

fn admitted(spec: OperationSpec, summary: &str, scope: &Scope, now: Timestamp) -> Operation {
    let name = generate_name(&spec.kind, &spec.target.name);
    let mut operation = dujiang_workflow::request(&name, spec, summary, None, now);
    operation.metadata.scope = scope.clone();
    operation.metadata.uid = Uuid::new_v4().to_string();
    operation.metadata.created_at = Some(now);
    operation
}

/// Denies service accounts, whose token's creator could otherwise act as both requester and approver.
pub fn require_person(caller: &Caller) -> ApiResult<()> {
    if caller.is_service_account() {
        return Err(ApiError::new(
            Code::Forbidden,
            "a service account cannot take part in four-eyes approval; sign in as a user",
        ));
    }
    Ok(())
}

/// The key of the requester's password share.
pub(super) fn share_key(operation: &Operation) -> String {
    format!("password-shares/{}", operation.name())
}

fn check_approval_queue(ctx: &Context, spec: &OperationSpec, scope: &Scope) -> ApiResult<()> {
    let scope = scope.clone();
    let awaiting = ctx.active(move |other| {
        other.status.state == OperationState::Awaiting && other.scope().tenant() == scope.tenant()
    });

    let detail = match awaiting
        .iter()
        .find(|other| other.spec.kind == spec.kind && other.spec.params == spec.params)
    {
        Some(other) => {
            let detail = format!(
                "the identical request {} is already awaiting approval",
                other.name()
            );
            return Err(ApiError::new(Code::AwaitingApproval, detail));
        }
        None if awaiting.len() < AWAITING_MAX => {
            return Ok(());
        }
        None => {
            format!("{AWAITING_MAX} operations are awaiting approval; approve or reject some first")
        }
    };

    Err(ApiError::new(Code::Rejected, detail))
}

/// `TYPE-TARGET-SUFFIX`. The suffix is a millisecond timestamp and 16 random bits, so names sort by time.
fn generate_name(kind: &str, target: &str) -> String {
    let id = Uuid::now_v7().simple().to_string();
    let prefix: String = format!("{kind}-{}", name_of(target))
        .replace(dujiang_access::member::SEPARATOR, "-")
        .chars()
        .take(NAME_PREFIX_MAX)
        .collect();
    format!("{prefix}-{}{}", &id[..12], &id[28..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generates_valid_unique_names() {
        for unit in [
            "u".to_owned(),
            "u".repeat(63),
            format!("{}-{}", "u".repeat(39), "x".repeat(20)),
        ] {
            let first = generate_name("delete", &unit);
            let second = generate_name("delete", &unit);
            assert_ne!(first, second);
            dujiang_types::OperationId::new(first).unwrap();
        }
    }
}
