//! HTTP handlers that create, approve, reject, cancel, pause and resume operations of any type.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Extension, Path, Query, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use dujiang_access::Action;
use dujiang_api::operation::{
    NOTE_EVENT, Operation, OperationResponse, OperationSpec, OperationState, OperationStatus,
    WorkflowInfo,
};
use dujiang_control_core::Cluster;
use dujiang_control_core::authz::UnauthorizedBody;
use dujiang_control_core::body::{self, Json};
use dujiang_control_core::cache::transaction;
use dujiang_control_core::caller::{Caller, Operator, OperatorCertificate};
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::operations::{Context, Execution, Workflows, lookup};
use dujiang_control_core::router::Routes;
use dujiang_control_core::scopes::RequestScope;
use dujiang_service::routes;
use dujiang_types::Code;
use dujiang_types::headers::{HEADER_IDEMPOTENCY_KEY, HEADER_IDEMPOTENCY_REPLAYED};
use dujiang_workflow::InvalidTransition;
use jiff::Timestamp;
use serde::Deserialize;
use utoipa::ToSchema;

use super::submission;
use crate::operations::requests::decode_request;
use crate::precondition::{WriteQuery, resource_response};

const IDEMPOTENCY_KEY_LEN_MAX: usize = 200;
const REASON_CHARS_MAX: usize = 500;
/// The maximum number of events that a remotely driven operation may report while it is unfinished. This is enough for
/// a drill with 100 moves.
const EVENTS_MAX: usize = 300;
/// The maximum combined size, in bytes, of the name and the reason of an event that a remotely driven operation
/// reports.
const EVENT_BYTES_MAX: usize = 1_000;

pub(crate) fn routes(routes: &mut Routes) {
    routes.add_deferred(Action::OperationsCreate, routes!(create_operation));
    routes.add(Action::OperationsApprove, routes!(approve));
    routes.add(Action::OperationsReject, routes!(reject));
    routes.add(Action::OperationsCreate, routes!(cancel));
    routes.add(Action::OperationsCreate, routes!(pause));
    routes.add(Action::OperationsCreate, routes!(resume));
    routes.add(Action::EvidenceCreate, routes!(update_status));
    routes.add(Action::DiscoveryRead, routes!(list_workflows));
}

/// Lists the operation types with their parameter schemas and steps.
#[utoipa::path(get, path = "/v1/workflows", tag = "operations", responses((status = 200, body = Vec<WorkflowInfo>)))]
async fn list_workflows(State(cluster): State<Arc<Cluster>>) -> axum::Json<Vec<WorkflowInfo>> {
    axum::Json(cluster.extension::<Workflows>().describe())
}

/// Requests an operation. Its workflow determines the required permission and whether it needs approval.
#[utoipa::path(post, path = "/v1/operations", tag = "operations", request_body = OperationSpec,
    params(WriteQuery, ("Idempotency-Key" = Option<String>, Header, description = "A retry returns the same operation")),
    responses((status = 201, body = Operation), (status = 202, body = Operation, description = "Awaiting approval"),
    (status = 409, description = "Rejected; the detail names the safety rule")))]
async fn create_operation(
    State(cluster): State<Arc<Cluster>>,
    Operator(requester): Operator,
    Extension(caller): Extension<Caller>,
    Extension(scope): Extension<RequestScope>,
    Query(query): Query<WriteQuery>,
    headers: HeaderMap,
    body: UnauthorizedBody,
) -> ApiResult<Response> {
    let decode = |request: &OperationSpec| decode_request(&cluster, &scope, request);
    let request: OperationSpec = body
        .authorize(&cluster, |request| Ok(decode(request)?.target.attributes()))
        .await?;
    let spec = decode(&request)?.by(&requester);

    if lookup(&cluster, &spec.kind)?.action.is_none() {
        let detail = format!(
            "only the server starts {} operations; GET /v1/workflows lists the others",
            spec.kind
        );
        return Err(ApiError::new(Code::Rejected, detail));
    }

    let key = idempotency_key(&headers)?;
    if query.dry_run {
        return Box::pin(dry_run(&cluster, &caller, &spec)).await;
    }

    transaction(|| async {
        let reader = cluster.cache.read().await?;
        if let Some(key) = &key
            && let Some(first) = reader.operation_with_key(&requester, key)
        {
            if first.spec != spec {
                return Err(ApiError::new(
                    Code::IdempotencyKeyReused,
                    format!("the key was used for {}", first.name()),
                ));
            }
            return Ok(([(HEADER_IDEMPOTENCY_REPLAYED, "true")], created(first)).into_response());
        }

        let mut submitted = submission::admit(&cluster, &caller, spec.clone()).await?;
        submitted.response.operation.metadata.labels.extend(
            key.clone()
                .map(|key| (HEADER_IDEMPOTENCY_KEY.to_owned(), key)),
        );

        let response = submitted.commit(&cluster).await?;
        Ok(created(&response.operation))
    })
    .await
}

/// Runs the admission and the workflow's own checks for a requested operation, but stores nothing. Responds with the
/// operation as it would be created, with the notes from the checks as events.
async fn dry_run(cluster: &Cluster, caller: &Caller, spec: &OperationSpec) -> ApiResult<Response> {
    let mut operation = transaction(|| async {
        cluster.cache.read().await?;
        let submitted = submission::admit(cluster, caller, spec.clone()).await?;
        ApiResult::Ok(submitted.response.operation)
    })
    .await?;

    let workflow = &lookup(cluster, &spec.kind)?.workflow;
    for note in workflow.dry_run(cluster, &spec.params).await? {
        operation.status.log(NOTE_EVENT, note, cluster.now());
    }

    Ok(created(&operation))
}

fn created(operation: &Operation) -> Response {
    let awaiting = operation.status.state == OperationState::Awaiting;
    resource_response(
        if awaiting {
            StatusCode::ACCEPTED
        } else {
            StatusCode::CREATED
        },
        operation,
    )
}

fn idempotency_key(headers: &HeaderMap) -> ApiResult<Option<String>> {
    let Some(value) = headers.get(HEADER_IDEMPOTENCY_KEY) else {
        return Ok(None);
    };
    match value.to_str() {
        Ok(key) if (1..=IDEMPOTENCY_KEY_LEN_MAX).contains(&key.len()) => Ok(Some(key.to_owned())),
        _ => Err(ApiError::invalid(format!(
            "Idempotency-Key: must be 1 to {IDEMPOTENCY_KEY_LEN_MAX} visible characters"
        ))),
    }
}

/// Approves an operation that another user has requested, and that waits for four-eyes approval.
#[utoipa::path(post, path = "/v1/operations/{name}/approve", tag = "operations", params(("name" = String, Path,)),
    responses((status = 200, body = OperationResponse), (status = 409, description = "Own, expired or no longer valid")))]
async fn approve(
    State(cluster): State<Arc<Cluster>>,
    _: Operator,
    Extension(caller): Extension<Caller>,
    Path(name): Path<String>,
) -> ApiResult<axum::Json<OperationResponse>> {
    transaction(|| async {
        submission::approve(
            &cluster,
            &caller,
            cluster.require::<OperationSpec>(&name).await?,
        )
        .await
        .map(axum::Json)
    })
    .await
}

/// The optional body of a request that rejects or withdraws an operation.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
struct OperationRejection {
    /// Why the request is rejected, in at most 500 characters. The requester and the auditors read this text.
    reason: String,
}

/// Rejects an operation that awaits approval. Its requester can use this to withdraw it.
#[utoipa::path(post, path = "/v1/operations/{name}/reject", tag = "operations", params(("name" = String, Path,)),
    request_body = Option<OperationRejection>,
    responses((status = 200, body = Operation), (status = 409, description = "Not awaiting approval")))]
async fn reject(
    State(cluster): State<Arc<Cluster>>,
    Operator(by): Operator,
    Path(name): Path<String>,
    content: Body,
) -> ApiResult<Response> {
    let content = body::read(content).await?;
    let rejection = if content.is_empty() {
        OperationRejection::default()
    } else {
        body::parse(&content)?
    };

    let reason = rejection.reason.trim();
    if reason.chars().count() > REASON_CHARS_MAX || reason.contains(char::is_control) {
        return Err(ApiError::invalid(format!(
            "reason: must be one line of at most {REASON_CHARS_MAX} characters"
        )));
    }

    update(&cluster, &name, |operation| {
        Ok(dujiang_workflow::reject(
            operation,
            &by,
            reason,
            cluster.now(),
        )?)
    })
    .await
}

/// Cancels an operation and undoes its steps.
#[utoipa::path(post, path = "/v1/operations/{name}/cancel", tag = "operations", params(("name" = String, Path,)),
    responses((status = 200, body = Operation), (status = 409, description = "Finished, or past the point of no return")))]
async fn cancel(
    State(cluster): State<Arc<Cluster>>,
    Operator(by): Operator,
    Path(name): Path<String>,
) -> ApiResult<Response> {
    update(&cluster, &name, |operation| {
        interrupt(&cluster, operation, &by, dujiang_workflow::cancel)
    })
    .await
}

/// Pauses an operation after the current attempt at its step.
#[utoipa::path(post, path = "/v1/operations/{name}/pause", tag = "operations", params(("name" = String, Path,)),
    responses((status = 200, body = Operation), (status = 409, description = "Finished, or past the point of no return")))]
async fn pause(
    State(cluster): State<Arc<Cluster>>,
    Operator(by): Operator,
    Path(name): Path<String>,
) -> ApiResult<Response> {
    update(&cluster, &name, |operation| {
        interrupt(&cluster, operation, &by, dujiang_workflow::pause)
    })
    .await
}

/// Resumes a paused operation.
#[utoipa::path(post, path = "/v1/operations/{name}/resume", tag = "operations", params(("name" = String, Path,)),
    responses((status = 200, body = Operation), (status = 409, description = "Finished")))]
async fn resume(
    State(cluster): State<Arc<Cluster>>,
    Operator(by): Operator,
    Path(name): Path<String>,
) -> ApiResult<Response> {
    update(&cluster, &name, |operation| {
        interrupt(&cluster, operation, &by, dujiang_workflow::resume)
    })
    .await
}

/// Reports the progress of a remotely driven operation, such as a drill. Requires an operator certificate.
#[utoipa::path(put, path = "/v1/operations/{name}/status", tag = "operations", params(("name" = String, Path,)),
    request_body = OperationStatus,
    responses((status = 200, body = Operation), (status = 409, description = "Awaiting approval, or finished")))]
async fn update_status(
    State(cluster): State<Arc<Cluster>>,
    _: OperatorCertificate,
    Path(name): Path<String>,
    Json(status): Json<OperationStatus>,
) -> ApiResult<Response> {
    if matches!(
        status.state,
        OperationState::Awaiting | OperationState::Pending | OperationState::Rejected
    ) {
        return Err(ApiError::invalid(
            "state: must be running, succeeded, failed or cancelled",
        ));
    }

    if status
        .events
        .iter()
        .any(|event| event.name.len() + event.reason.len() > EVENT_BYTES_MAX)
    {
        return Err(ApiError::invalid(format!(
            "events: an event exceeds {EVENT_BYTES_MAX} bytes"
        )));
    }

    update(&cluster, &name, |operation| {
        if lookup(&cluster, &operation.spec.kind)?.execution != Execution::Remote {
            return Err(ApiError::new(
                Code::Rejected,
                format!("{name} is run by the server"),
            ));
        }

        dujiang_workflow::merge(operation, status.clone(), cluster.now())?;
        if operation.status.events.len() > EVENTS_MAX && !operation.status.state.is_finished() {
            return Err(ApiError::new(
                Code::Rejected,
                format!("{name} has more than {EVENTS_MAX} events"),
            ));
        }

        Ok(())
    })
    .await
}

/// Applies a cancellation, pause or resumption. The `operations.create` permission does not extend to operations that
/// only the server starts, such as an administrator's pending user change.
fn interrupt(
    cluster: &Cluster,
    operation: &mut Operation,
    by: &str,
    transition: fn(&mut Operation, &str, Timestamp) -> Result<(), InvalidTransition>,
) -> ApiResult<()> {
    if !lookup(cluster, &operation.spec.kind).is_ok_and(|entry| entry.action.is_some()) {
        let detail = format!(
            "{} operations cannot be paused or cancelled",
            operation.spec.kind
        );
        return Err(ApiError::new(Code::Rejected, detail));
    }
    Ok(transition(operation, by, cluster.now())?)
}

async fn update(
    cluster: &Cluster,
    name: &str,
    change: impl Fn(&mut Operation) -> ApiResult<()>,
) -> ApiResult<Response> {
    transaction(|| async {
        let mut operation = cluster.require::<OperationSpec>(name).await?;
        let before = operation.status.clone();
        change(&mut operation)?;
        if operation.status != before {
            let mut ctx = Context::new(cluster);
            if before.state == OperationState::Awaiting {
                ctx.txn = ctx.txn.delete(submission::share_key(&operation));
            }
            ctx.commit(&mut operation).await?;
        }

        Ok(resource_response(StatusCode::OK, &operation))
    })
    .await
}
