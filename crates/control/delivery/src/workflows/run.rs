//! The `pipeline-run` workflow: one host builds a commit, and the resulting package becomes a release.
//!
//! The host is recorded before the build starts, and that host starts each run at most once. A second leader therefore
//! never repeats a build.

use dujiang_access::Action;
use dujiang_api::operation::Operation;
use dujiang_assignment::{TaskState, Work};
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::operations::{
    Admission, Context, Execution, Lock, WAITING_EVENT, Workflow, wait,
};
use dujiang_hosts::tasks;
use dujiang_release::build::BuildProgress;
use dujiang_release::operation::RunPipeline;
use dujiang_release::pipeline::{PipelineSpec, is_implicit, selected_application};
use dujiang_release::project::RUN_SECONDS_MAX;
use dujiang_release::release::ReleaseOrigin;
use dujiang_types::HostId;
use dujiang_types::scope::name_of;
use dujiang_workflow::{Progress, Step};
use jiff::{SignedDuration, Timestamp};
use serde_json::Value;

use crate::{artifacts, copies, source, workspaces};

/// How long the host that builds a pipeline's run may be unreachable before the run fails.
const HOST_TIMEOUT: SignedDuration = SignedDuration::from_secs(60);

#[derive(Debug, Clone, Copy)]
pub(super) enum RunStep {
    Assign,
    Start,
    Build,
    Release,
}

pub(super) struct RunWorkflow;

impl Workflow for RunWorkflow {
    type Params = RunPipeline;
    type Step = RunStep;
    type State = BuildProgress;

    const STEPS: &'static [Step<RunStep>] = &[
        Step::new(RunStep::Assign, "assign").timeout_s(4 * RUN_SECONDS_MAX),
        Step::new(RunStep::Start, "start").timeout_s(RUN_SECONDS_MAX),
        Step::new(RunStep::Build, "build").timeout_s(RUN_SECONDS_MAX + 3_600),
        Step::new(RunStep::Release, "release").timeout_s(600),
    ];
    const EXECUTION: Execution = Execution::Background;
    const ACTION: Option<Action> = Some(Action::ReleasesCreate);
    /// A pipeline run yields no evidence report, because the resulting release is signed instead.
    const EVIDENCE: bool = false;

    fn locks(_: &ResourceCache, params: &RunPipeline) -> Vec<Lock> {
        vec![pipeline_lock(params)]
    }

    async fn admit(ctx: &mut Context, _: &Caller, params: &RunPipeline) -> ApiResult<Admission> {
        if params.commit.is_some() || params.trusted_upload || params.shares_workspace {
            return Err(ApiError::invalid(
                "params.commit: a run always builds the head of the pipeline's branch",
            ));
        }

        let pipeline = ctx
            .cluster
            .require::<PipelineSpec>(&params.pipeline)
            .await?;
        let repository = source::repository(&ctx.cluster, &pipeline).await?;
        source::check_queue(&ctx.cluster, &params.pipeline, pipeline.scope())?;
        Ok(Admission::harmless(format!(
            "build the head of {}",
            repository.source.branch
        )))
    }

    async fn run(
        ctx: &mut Context,
        params: &RunPipeline,
        step: RunStep,
        operation: &mut Operation,
        progress: &mut BuildProgress,
    ) -> ApiResult<Progress> {
        let cluster = &ctx.cluster.clone();
        let pipeline = cluster.require::<PipelineSpec>(&params.pipeline).await?;
        let path = format!("{}/{}", params.pipeline, operation.name());
        let host = progress.host.clone();
        let outcome = match step {
            RunStep::Assign => {
                if let Some(older) = ctx.queue(pipeline_lock(params), operation).older {
                    return Ok(wait(
                        operation,
                        format!("queued behind {}", older.name()),
                        ctx.cluster.now(),
                    ));
                }

                let shared = workspaces::shared(cluster, &pipeline, operation.id()).await?;
                let workspace = shared.as_ref().unwrap_or(&params.pipeline);
                progress.host = source::build_host(cluster, workspace)?.to_string();
                progress.commit = if let Some(commit) = &params.commit {
                    commit.clone()
                } else {
                    source::resolve(cluster, &pipeline).await?
                };
                operation.status.log(
                    "assigned",
                    format!("{} builds {}", progress.host, progress.commit),
                    ctx.cluster.now(),
                );
                source::report_status(
                    cluster,
                    &params.pipeline,
                    &progress.commit,
                    "pending",
                    operation.name(),
                )
                .await;

                Progress::Done
            }
            RunStep::Start | RunStep::Build => {
                follow(cluster, params, step, progress, operation).await?
            }
            RunStep::Release => {
                let package = match source::download(cluster, &host, &format!("{path}/package"))
                    .await
                {
                    Ok(response) => artifacts::receive(cluster, response.bytes_stream()).await?,
                    Err(error) => {
                        return unreachable(operation, &host, &error.0.detail, ctx.cluster.now());
                    }
                };
                let layer_path = format!("{path}/dependencies");
                let layer = source::download(cluster, &host, &layer_path);
                artifacts::receive_dependencies(cluster, &package, pipeline.scope(), layer).await?;

                let (origin, creator) = if is_implicit(&pipeline) {
                    (
                        ReleaseOrigin::BuiltFromUpload,
                        operation.spec.requested_by.as_str(),
                    )
                } else {
                    (ReleaseOrigin::Built, operation.name())
                };
                let mut release = artifacts::create(
                    cluster,
                    &params.pipeline,
                    package,
                    origin,
                    creator,
                    params.trusted_upload || pipeline.spec.grants_privileges(),
                )
                .await?;
                release.fingerprint = selected_application(&pipeline)
                    .and_then(|name| progress.fingerprints.get(name).cloned());
                copies::replicate(cluster, &release).await?;

                let digest = release.digest.clone();
                let (name, txn) = artifacts::number(cluster, release).await?;
                operation.status.log(
                    "released",
                    format!("{} is {digest}", name_of(&name)),
                    ctx.cluster.now(),
                );
                ctx.txn = txn;
                progress.release = Some(name);

                Progress::Done
            }
        };

        Ok(outcome)
    }
}

/// Returns the lock that all runs of one pipeline hold. It refuses no request, but makes a run wait until the older
/// runs have finished.
fn pipeline_lock(params: &RunPipeline) -> Lock {
    Lock::hold("build", &params.pipeline)
}

/// Starts or polls the build task of a pipeline run on its host, and copies the build's progress into `progress` and
/// the operation's log. The step `start` is done once the build runs, and the step `build` once the package exists.
async fn follow(
    cluster: &Cluster,
    params: &RunPipeline,
    step: RunStep,
    progress: &mut BuildProgress,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let host: HostId = progress.host.parse().map_err(ApiError::internal)?;
    let work = Work::Build {
        pipeline: params.pipeline.parse().map_err(ApiError::internal)?,
        run: operation.id().parse().map_err(ApiError::internal)?,
        commit: progress.commit.clone(),
    };

    let reported: BuildProgress =
        match tasks::poll(cluster, operation, "build", &host, work).await? {
            TaskState::Blocked(cause) if cause == tasks::UNREACHABLE => {
                return unreachable(operation, host.as_str(), &cause, cluster.now());
            }
            TaskState::Blocked(cause) => {
                return Ok(wait(operation, format!("{host}: {cause}"), cluster.now()));
            }
            TaskState::Failed(cause) => {
                return Err(rejected(format!("{host} cannot run the build: {cause}")));
            }
            TaskState::Running(Value::Null) => return Ok(Progress::Waiting),
            TaskState::Running(_) | TaskState::Succeeded(_) if matches!(step, RunStep::Start) => {
                return Ok(Progress::Done);
            }
            TaskState::Running(reported) | TaskState::Succeeded(reported) => {
                serde_json::from_value(reported).map_err(ApiError::internal)?
            }
        };

    let status = &mut operation.status;
    for started in reported.steps.iter().skip(progress.steps.len()) {
        status.log("step", &started.name, cluster.now());
    }
    if status
        .events
        .last()
        .is_some_and(|last| last.name == WAITING_EVENT)
    {
        status.log(
            "resumed",
            format!("the build runs on {host}"),
            cluster.now(),
        );
    }

    status.abort.clone_from(&reported.error);
    progress.steps = reported.steps;
    progress.error = reported.error;
    progress.fingerprints = reported.fingerprints;
    progress.is_packaged = reported.is_packaged;

    Ok(if progress.is_packaged {
        Progress::Done
    } else {
        Progress::Waiting
    })
}

fn unreachable(
    operation: &mut Operation,
    host: &str,
    cause: &str,
    now: Timestamp,
) -> ApiResult<Progress> {
    let reason = format!("{host} does not respond");
    let is_lost = operation
        .status
        .events
        .last()
        .is_some_and(|last| last.reason == reason && last.at + HOST_TIMEOUT < now);
    if is_lost {
        return Err(rejected(format!("{reason}: {cause}; start another run")));
    }

    Ok(wait(operation, reason, now))
}
