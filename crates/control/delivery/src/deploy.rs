//! The server's side of `dujiang app deploy`: an uploaded source tree starts a run of the application's implicit pipeline.

use axum::body::Body;
use dujiang_api::Kind as _;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::operation::{Operation, OperationSpec};
use dujiang_control_core::cache::transaction;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::operations::controller_operation;
use dujiang_control_core::{Cluster, admission};
use dujiang_release::operation::RunPipeline;
use dujiang_release::pipeline::{PipelineSpec, implicit_pipeline_id, is_implicit};
use dujiang_store::Txn;
use dujiang_types::scope::name_of;
use dujiang_types::{AppId, Code, Scope, ScopeLevel};

use crate::support::{has_isolation, is_trusted_uploader};
use crate::{artifacts, source};

/// Handles the upload of `dujiang app deploy`: stores the source archive in `body` on this server, and starts the
/// pipeline run that builds it. Creates the application's implicit pipeline if needed. Returns the run's operation.
pub(crate) async fn start(
    cluster: &Cluster,
    caller: &Caller,
    application: &AppId,
    environment: &Scope,
    body: Body,
) -> ApiResult<Operation> {
    if !has_isolation() && !caller.has_certificate() {
        let detail = "the agents are not root, so a build would run as the platform's user; that requires an operator certificate";
        return Err(ApiError::new(Code::Forbidden, detail));
    }

    let pipeline = implicit_pipeline_id(application.as_str())
        .ok_or_else(|| ApiError::invalid("name: must have at most 33 characters"))?;
    let staging = artifacts::receive(cluster, body.into_data_stream()).await?;
    let params = RunPipeline {
        pipeline: pipeline.clone(),
        commit: Some(artifacts::digest(&staging).await?),
        trusted_upload: is_trusted_uploader(cluster, caller),
        shares_workspace: artifacts::is_java_project(&staging).await?,
    };

    let mut run = controller_operation(
        OperationSpec::new(&params),
        &format!("build the upload of {}", caller.name),
        environment,
        cluster.now(),
    );
    // The release names the requester as its uploader, who must be a person for the two-person rule.
    caller.person().clone_into(&mut run.spec.requested_by);

    let store = artifacts::store(cluster);
    store.keep_source(&staging, run.id())?;
    let committed = transaction(|| async {
        let mut txn = ensure_pipeline(cluster, &pipeline, application, environment).await?;
        source::check_queue(cluster, &pipeline, environment)?;
        artifacts::check_share(cluster, environment)?;
        txn.save(&run)?;
        cluster.commit(txn).await
    })
    .await;

    if committed.is_err() {
        store.remove_source(run.id())?;
    }
    Ok(run.with_revision(committed?))
}

/// Returns the transaction that creates the implicit pipeline `id` for `dujiang app deploy`; empty if the pipeline
/// exists. Fails if the environment is missing, or the application is deleted or is a stage of a project's pipeline.
async fn ensure_pipeline(
    cluster: &Cluster,
    id: &str,
    application: &AppId,
    environment: &Scope,
) -> ApiResult<Txn> {
    let reader = cluster.cache.read().await?;
    let definition = reader.document("environments", &environment.id());
    let exists = environment.is_built_in()
        || definition.is_some_and(|definition| definition.metadata.deleted_at.is_none());
    if !exists
        || environment.level() != ScopeLevel::Environment
        || !environment.has_id(application.as_str())
    {
        return Err(ApiError::invalid(format!(
            "scope: there is no environment {environment} for this application; see `dujiang get environments`"
        )));
    }

    let stored = reader.document(ApplicationSpec::PLURAL, application.as_str());
    if let Some(deleted) = stored.filter(|stored| stored.metadata.deleted_at.is_some()) {
        return Err(rejected(format!(
            "{} is deleted; `dujiang undelete` restores it",
            deleted.name()
        )));
    }
    check_no_stage(cluster, application, environment)?;

    let mut txn = Txn::new();
    match reader.get::<PipelineSpec>(id) {
        Some(pipeline) if is_implicit(pipeline) && pipeline.metadata.deleted_at.is_none() => {}
        Some(other) => {
            return Err(rejected(format!(
                "the pipeline {} is deleted, or belongs to a project; restore or rename it",
                other.name()
            )));
        }
        None => {
            let spec = PipelineSpec::implicit(application.clone(), environment);
            txn.save(&admission::new_object(name_of(id), spec).in_scope(environment))?;
        }
    }

    Ok(txn)
}

/// Fails if the application is a stage of a project's pipeline, whose order and analysis a deployment would bypass.
pub(crate) fn check_no_stage(
    cluster: &Cluster,
    application: &AppId,
    environment: &Scope,
) -> ApiResult<()> {
    let reader = cluster.cache.reader();
    for pipeline in reader.list_in::<PipelineSpec>(&environment.truncate(ScopeLevel::Project)) {
        let has_stage = pipeline
            .spec
            .stages
            .iter()
            .any(|stage| stage.application == *application);
        if has_stage && !is_implicit(pipeline) && pipeline.metadata.deleted_at.is_none() {
            return Err(rejected(format!(
                "{} is a stage of the pipeline {}; use `dujiang release promote`",
                name_of(application.as_str()),
                pipeline.name()
            )));
        }
    }

    Ok(())
}
