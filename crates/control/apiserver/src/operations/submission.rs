//! Admits new operations and applies four-eyes approvals. This is the only approval path of the server.

use dujiang_api::operation::{
    Apply, Delete, Destination, Operation, OperationResponse, OperationSpec, OperationState, Params,
};
use dujiang_api::resource::diff::Diff;
use dujiang_control_core::Cluster;
use dujiang_control_core::accounts::persons;
use dujiang_control_core::approval::{self, APPROVAL_TTL};
use dujiang_control_core::authz::scope_of_target;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::operations::{Context, Execution, generate_name, lookup, require_person};
use dujiang_store::Txn;
use dujiang_types::scope::without_tags;
use dujiang_types::{Code, Scope};
use dujiang_workflow::Progress;
use serde_json::{Value, json};
use uuid::Uuid;

use crate::authn::deleted_users;

/// Maximum number of operations awaiting approval, for the platform and for each tenant.
const AWAITING_MAX: usize = 100;
/// The maximum encoded size of an operation that awaits approval, including its diff. The limit is 64 KiB below the
/// store's limit for one value, which leaves room for the operation's later events.
const REQUEST_BYTES_MAX: usize = dujiang_store::limits::VALUE_BYTES_MAX - (64 << 10);

/// A requested operation that has passed admission, but is not yet in the control store. [`Self::commit`] stores the
/// operation.
pub struct Submitted {
    /// Further writes that commit in the same transaction as the operation.
    pub txn: Txn,
    /// The operation as it would be stored, in the form of the API response. A dry run returns this value without
    /// committing.
    pub response: OperationResponse,
    ctx: Context,
}

impl Submitted {
    /// Stores the operation. An inline workflow that needs no further approval takes effect in the same transaction.
    pub async fn commit(self, cluster: &Cluster) -> ApiResult<OperationResponse> {
        let Self {
            txn,
            response: OperationResponse { mut operation, .. },
            mut ctx,
        } = self;
        let entry = lookup(cluster, &operation.spec.kind)?;

        if operation.status.state == OperationState::Awaiting {
            if let Some(share) = &ctx.password_share {
                // A leased key is never backed up, and the audit log redacts fields named "secret".
                let lease = cluster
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
            dujiang_workflow::advance(&entry.steps, &mut operation.status, cluster.now());
            if entry.workflow.run(&mut ctx, 0, &mut operation).await? == Progress::Done {
                dujiang_workflow::advance(&entry.steps, &mut operation.status, cluster.now());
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

/// Admits an operation for a caller who is already authorized. The result must be committed within the same transaction
/// as this call.
pub async fn submit<P: Params>(
    cluster: &Cluster,
    caller: &Caller,
    params: &P,
) -> ApiResult<Submitted> {
    admit(cluster, caller, OperationSpec::new(params).by(&caller.name)).await
}

/// Checks a requested operation against its workflow's rules, the other unfinished operations and the admission chain,
/// and decides whether it needs approval. Returns the new operation, which is not stored until the caller commits it.
pub(super) async fn admit(
    cluster: &Cluster,
    caller: &Caller,
    spec: OperationSpec,
) -> ApiResult<Submitted> {
    let mut ctx = Context::new(cluster);
    let now = cluster.now();

    let admission = lookup(cluster, &spec.kind)?
        .workflow
        .admit(&mut ctx, caller, &spec.params)
        .await?;
    let scope = scope_of_target(cluster, &spec.target).await?;
    let is_protected =
        approval::is_protected(cluster, &spec.target.kind, &spec.target.name).await?;
    let needs_approval = admission
        .requirement
        .applies(cluster, caller, is_protected)
        .await?;
    let approval_ttl = needs_approval.then_some(admission.approval_ttl.unwrap_or(APPROVAL_TTL));
    if needs_approval {
        require_person(caller)?;
        check_approval_queue(&ctx, &spec, admission.destination.as_ref(), &scope)?;
    }

    let epoch = spec
        .unit()
        .and_then(|unit| Some(cluster.unguarded_snapshot().units.get(&unit)?.status.epoch));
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

    operation.status.destination = admission.destination;
    operation.metadata.scope = scope;
    dujiang_control_core::admission::admit_created(cluster, caller, operation.to_document())
        .await?;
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
    cluster: &Cluster,
    caller: &Caller,
    mut operation: Operation,
) -> ApiResult<OperationResponse> {
    require_person(caller)?;
    dujiang_workflow::approve(&mut operation, &caller.name, cluster.now())?;

    let requester = persons::read(&**cluster.store(), &operation.spec.requested_by).await?;
    let requester = deleted_users::complete(cluster, requester);
    if let Err(ended) = requester.check_request(persons::requested_at(&operation)) {
        let name = operation.name();
        let detail = format!("{name} ended with its requester's access: {ended}; request it again");
        return Err(ApiError::new(Code::Rejected, detail));
    }

    let mut ctx = Context::new(cluster);
    ctx.is_approval = true;
    let admission = lookup(cluster, &operation.spec.kind)?
        .workflow
        .admit(&mut ctx, caller, &operation.spec.params)
        .await?;
    check_shown(&operation, &admission.changes)?;

    let key = share_key(&operation);
    let share = cluster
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
    .commit(cluster)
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

/// Attaches the diff that the approver will see to an operation that awaits approval. Fails if the operation would
/// become too large, because a diff is never truncated.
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

/// Returns the error for an approved request whose `subject` has changed since the request was made.
pub(super) fn outdated(subject: &str) -> ApiError {
    let detail =
        format!("{subject} has changed since the request; reject it and request the change again");
    ApiError::new(Code::Rejected, detail)
}

/// Returns the store key that holds the requester's half of a one-time password while the operation awaits approval.
pub(super) fn share_key(operation: &Operation) -> String {
    format!("password-shares/{}", operation.name())
}

/// Whether a request would change what `other` also changes: both write one resource, or both promote a release to one
/// application. If both were approved, the later approval would fail, or would undo the earlier approval.
fn competes(spec: &OperationSpec, destination: Option<&Destination>, other: &Operation) -> bool {
    let is_write = |spec: &OperationSpec| spec.is::<Apply>() || spec.is::<Delete>();
    if is_write(spec) && is_write(&other.spec) {
        return spec.target == other.spec.target;
    }

    spec.kind == other.spec.kind
        && destination.is_some()
        && destination == other.status.destination.as_ref()
}

/// Fails if a request that needs approval repeats another such request, competes with another, or finds the queue full.
fn check_approval_queue(
    ctx: &Context,
    spec: &OperationSpec,
    destination: Option<&Destination>,
    scope: &Scope,
) -> ApiResult<()> {
    let scope = scope.clone();
    let awaiting = ctx.active(move |other| {
        other.status.state == OperationState::Awaiting && other.scope().tenant() == scope.tenant()
    });

    for other in &awaiting {
        let name = other.name();
        let detail = if other.spec.kind == spec.kind && other.spec.params == spec.params {
            format!("the identical request {name} is already awaiting approval")
        } else if competes(spec, destination, other) {
            format!(
                "the request {name} by {} changes the same resource, and awaits approval; first have that request approved, rejected or withdrawn",
                other.spec.requested_by
            )
        } else {
            continue;
        };
        return Err(ApiError::new(Code::AwaitingApproval, detail));
    }

    if awaiting.len() >= AWAITING_MAX {
        let detail = format!(
            "{AWAITING_MAX} operations are awaiting approval; approve or reject some first"
        );
        return Err(ApiError::new(Code::Rejected, detail));
    }
    Ok(())
}
