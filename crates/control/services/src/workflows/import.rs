//! The `import-service` workflow, and the endpoint to which its requester uploads the dump.

use std::sync::Arc;

use axum::Extension;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use dujiang_access::Action;
use dujiang_api::application::member_set::DataScript;
use dujiang_api::operation::{Operation, Params as _};
use dujiang_api::service::ImportService;
use dujiang_assignment::member_task::MemberAction;
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::operations::{Admission, Context, Execution, Lock, Workflow};
use dujiang_control_core::router::Routes;
use dujiang_databases::dump_relay;
use dujiang_service::routes;
use dujiang_types::OperationId;
use dujiang_workflow::{Progress, Step};

use super::task::{self, COPY_TIMEOUT_S};

pub(super) fn routes(all: &mut Routes) {
    all.add(Action::DatabasesTransfer, routes!(upload_service_dump));
}

pub(super) struct ImportWorkflow;

impl Workflow for ImportWorkflow {
    type Params = ImportService;
    type Step = ();
    type State = ();

    // The load cannot be cancelled, because a cancellation could not determine how much has been loaded.
    const STEPS: &'static [Step<()>] = &[Step::new((), "load")
        .timeout_s(COPY_TIMEOUT_S)
        .point_of_no_return()];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::DatabasesTransfer);

    fn locks(_: &ResourceCache, params: &ImportService) -> Vec<Lock> {
        vec![task::lock(&params.service)]
    }

    async fn admit(ctx: &mut Context, _: &Caller, params: &ImportService) -> ApiResult<Admission> {
        dump_relay::check_digest(&params.sha256)?;
        let service =
            task::require_script(&ctx.cluster, &params.service, DataScript::Import).await?;

        Ok(Admission::new(format!(
            "load the dump with the SHA-256 {} into {}",
            params.sha256,
            service.name()
        )))
    }

    async fn run(
        ctx: &mut Context,
        params: &ImportService,
        (): (),
        operation: &mut Operation,
        (): &mut (),
    ) -> ApiResult<Progress> {
        let cluster = &ctx.cluster;
        let action = MemberAction::Import {
            operation: OperationId::new(operation.id()).map_err(ApiError::internal)?,
            sha256: params.sha256.clone(),
        };

        let outcome = task::poll(cluster, operation, &params.service, action).await?;
        // After a failure there is nothing to undo, and a repetition would lack the dump.
        Ok(outcome.conclude(cluster, operation))
    }
}

/// Uploads the dump of the caller's running `import-service` operation.
#[utoipa::path(put, path = "/v1/services/{name}/dumps/{id}/content", tag = "applications",
    params(("name" = String, Path,), ("id" = String, Path,)),
    request_body(content = String, content_type = "application/octet-stream"), responses((status = 204)))]
async fn upload_service_dump(
    State(cluster): State<Arc<Cluster>>,
    Extension(caller): Extension<Caller>,
    Path((name, id)): Path<(String, String)>,
    body: Body,
) -> ApiResult<StatusCode> {
    dump_relay::upload(&cluster, &caller, ImportService::TYPE, &name, id, body).await
}
