//! The requests of `app deploy` and `app rollback`, which use the application's implicit pipeline.

use std::time::Duration;

use dujiang_api::application::ApplicationSpec;
use dujiang_api::operation::{Operation, OperationResponse, OperationSpec};
use dujiang_client::Client;
use dujiang_release::build::BuildProgress;
use dujiang_release::operation::{Promote, RollBackRelease};
use dujiang_release::pipeline::{PipelineSpec, is_implicit};
use dujiang_release::release::pipeline_of;
use dujiang_types::{AppId, Failure};

use crate::operations;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Whether the application `name` has been deployed. The result is false if the application is missing, if it is only a
/// placeholder for its configuration, or if `app deploy` has created it but no rollout has become final.
///
/// For example, the platform is stopped during the first rollout. That rollout times out at the next start, and leaves
/// a suspended application, which does not count as deployed.
pub(super) async fn is_deployed(client: &Client, name: &AppId) -> Result<bool, Failure> {
    let applications = client.resources::<ApplicationSpec>();
    let Some(application) = applications.get_opt(name.as_str()).await? else {
        return Ok(false);
    };
    let Some(release) = &application.spec.release else {
        return Ok(!application.spec.is_placeholder());
    };

    let pipelines = client.resources::<PipelineSpec>();
    let pipeline = pipelines.get_opt(&pipeline_of(&release.name)).await?;

    Ok(pipeline
        .is_none_or(|pipeline| !is_implicit(&pipeline) || !pipeline.status.deployments.is_empty()))
}

/// Waits until a pipeline run has built its release, and returns the run's result. Fails if the build fails.
pub(super) async fn wait_for_build(
    client: &Client,
    run: &Operation,
) -> Result<BuildProgress, Failure> {
    let run = wait_for(client, run, |_| false).await?;
    serde_json::from_value(run.status.result.unwrap_or_default())
        .map_err(|error| Failure::because("cannot decode the run's result", &error))
}

/// Waits until a pipeline run has built its release, and requests the rollout of that release to the run's environment.
/// Returns the rollout's operation, which may await approval. Fails if the build fails.
pub(super) async fn promote(
    client: &Client,
    run: &Operation,
) -> Result<OperationResponse, Failure> {
    let params = Promote {
        release: wait_for_build(client, run)
            .await?
            .release
            .unwrap_or_default(),
        stage: run.scope().name().to_owned(),
    };
    let request = client.submission(&OperationSpec::new(&params));
    Ok(request.json().await?)
}

/// Polls an operation, without output, until it has succeeded or `is_enough` returns true for it. Returns an error if
/// the operation fails.
pub(super) async fn wait_for(
    client: &Client,
    operation: &Operation,
    is_enough: fn(&Operation) -> bool,
) -> Result<Operation, Failure> {
    loop {
        let current = client.operation(operation.name()).await?;
        operations::outcome(&current)?;
        if current.status.state.is_finished() || is_enough(&current) {
            return Ok(current);
        }

        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Builds the request that rolls an application back to its previous release, using the pipeline that produced the
/// running release. Fails if there is no previous release.
pub(super) async fn rollback(
    client: &Client,
    name: &AppId,
    force: bool,
) -> Result<OperationSpec, Failure> {
    let no_previous = || {
        Failure::rejected(format!("{name} has no previous release"))
            .hint("deploy the version that you need")
    };
    let application = client
        .resources::<ApplicationSpec>()
        .get(name.as_str())
        .await?;
    let running = application.spec.release.as_ref().ok_or_else(no_previous)?;

    let pipeline = client
        .resources::<PipelineSpec>()
        .get(&pipeline_of(&running.name))
        .await?;
    let stage = pipeline
        .spec
        .stages
        .iter()
        .find(|stage| stage.application.as_str() == application.id())
        .ok_or_else(no_previous)?;
    let state = pipeline.status.stages.get(&stage.name);

    Ok(OperationSpec::new(&RollBackRelease {
        release: state
            .and_then(|state| state.previous.clone())
            .ok_or_else(no_previous)?,
        stage: stage.name.clone(),
        force,
    }))
}
