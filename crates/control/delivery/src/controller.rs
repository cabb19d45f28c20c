//! The delivery controllers: they poll repositories, promote automatically, record failed operations and prune releases.

use std::time::Duration;

use dujiang_api::Kind as _;
use dujiang_api::operation::{Operation, OperationSpec};
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::transaction;
use dujiang_control_core::controller::{Action, Controller, Event, Queue, SINGLETON};
use dujiang_control_core::error::ApiResult;
use dujiang_control_core::operations::{controller_operation, state_of};
use dujiang_release::build::BuildProgress;
use dujiang_release::dora::{DEPLOYMENTS_MAX, DeliveryMetrics, Deployment};
use dujiang_release::operation::{
    Promote, RollBackRelease, RolloutProgress, RunPipeline, SUPERSEDED, rollout_of,
};
use dujiang_release::pipeline::{Pipeline, PipelineSpec, is_implicit};
use dujiang_release::release::{Release, ReleaseSpec, StageOutcome, StageRecord, pipeline_of};
use dujiang_store::Txn;

use crate::admission::releases_in_use;
use crate::{artifacts, source};

/// How often the delivery metrics are recomputed without an event. Old deployments leave the metrics' time window
/// without raising an event.
const METRICS_INTERVAL: Duration = Duration::from_secs(3_600);
/// A new leader sends the commit statuses of the runs that finished within this time again, because the previous leader
/// may not have sent them.
const RESEND_WINDOW: Duration = Duration::from_secs(600);
const PRUNE_INTERVAL: Duration = Duration::from_secs(600);
/// The number of recent releases kept for each pipeline, in addition to releases that run or that a rollback needs.
const RETAINED: u32 = 50;
/// The number of recent releases kept for an implicit pipeline. Fewer are needed, because no later stage could be
/// waiting for a release.
const RETAINED_IMPLICIT: u32 = 5;
/// The maximum number of older releases that one automatic promotion marks as superseded, which keeps its transaction
/// within the store's limits.
const BATCH: usize = 32;

/// The controller that rolls out the newest eligible release to each automatic stage of a pipeline. It also publishes
/// the delivery metrics, such as lead time.
pub(crate) struct Promotions;

impl Controller for Promotions {
    fn watch(&self, cluster: &Cluster, event: &Event, queue: &mut Queue) {
        if event.is_resync() {
            queue.add_all(
                cluster
                    .unguarded_snapshot()
                    .list::<PipelineSpec>()
                    .map(Pipeline::id),
            );
        }
        queue.add_all(event.changed::<PipelineSpec>());
        queue.add_all(
            event
                .written::<ReleaseSpec>()
                .map(|release| &release.spec.pipeline),
        );

        if event.affects(&[PipelineSpec::PLURAL]) {
            queue.add(SINGLETON);
        }
    }

    async fn reconcile(&self, cluster: &Cluster, key: &str) -> ApiResult<Action> {
        let cache = cluster.unguarded_snapshot();
        if key == SINGLETON {
            publish_metrics(cluster, cache.list::<PipelineSpec>().as_slice());
            return Ok(Action::RequeueAfter(METRICS_INTERVAL));
        }

        if let Some(pipeline) = cache.get::<PipelineSpec>(key)
            && pipeline.metadata.deleted_at.is_none()
        {
            let releases: Vec<Release> = cache
                .list::<ReleaseSpec>()
                .filter(|release| release.spec.pipeline == key)
                .cloned()
                .collect();
            promote_automatically(cluster, pipeline.clone(), &releases).await?;
        }
        Ok(Action::Done)
    }
}

/// The controller that polls the Git repository of each pipeline that has a polling interval, and starts a pipeline run
/// for a new commit.
pub(crate) struct SourcePolling;

impl Controller for SourcePolling {
    fn watch(&self, cluster: &Cluster, event: &Event, queue: &mut Queue) {
        if event.is_resync() {
            queue.add_all(
                cluster
                    .unguarded_snapshot()
                    .list::<PipelineSpec>()
                    .map(Pipeline::id),
            );
        }

        let previous = event.previous::<PipelineSpec>();
        if let Some(pipeline) = event.written::<PipelineSpec>()
            && previous.is_none_or(|previous| previous.spec.source != pipeline.spec.source)
        {
            queue.add(pipeline.id());
        }
    }

    fn partition(&self, cluster: &Cluster, id: &str) -> String {
        scope_of(cluster, PipelineSpec::PLURAL, id)
    }

    async fn reconcile(&self, cluster: &Cluster, id: &str) -> ApiResult<Action> {
        let poll_s = cluster
            .unguarded_snapshot()
            .get::<PipelineSpec>(id)
            .and_then(|pipeline| pipeline.spec.source.as_ref()?.poll_s);
        let Some(poll_s) = poll_s else {
            return Ok(Action::Done);
        };

        // A failure is in the pipeline's status, and the team has chosen how often to try.
        drop(source::poll(cluster, id).await);
        Ok(Action::RequeueAfter(Duration::from_secs(poll_s.into())))
    }
}

/// The controller that handles finished operations. For a pipeline run, it deletes the uploaded source and reports the
/// outcome to the Git server. For a failed rollout, it records the failure in the release.
pub(crate) struct Outcomes;

impl Controller for Outcomes {
    fn watch(&self, cluster: &Cluster, event: &Event, queue: &mut Queue) {
        if event.is_resync() {
            queue.add_all(
                cluster
                    .unguarded_snapshot()
                    .list::<OperationSpec>()
                    .map(Operation::id),
            );
        }

        let written = event.written::<OperationSpec>();
        queue.add_all(
            written
                .filter(|operation| operation.status.state.is_finished())
                .map(Operation::id),
        );
    }

    fn partition(&self, cluster: &Cluster, id: &str) -> String {
        scope_of(cluster, OperationSpec::PLURAL, id)
    }

    async fn reconcile(&self, cluster: &Cluster, id: &str) -> ApiResult<Action> {
        let operation = cluster
            .unguarded_snapshot()
            .get::<OperationSpec>(id)
            .cloned();
        let Some(operation) = operation.filter(|operation| operation.status.state.is_finished())
        else {
            return Ok(Action::Done);
        };

        let finished_at = operation.status.events.last().map(|event| event.at);
        if !operation.spec.is::<RunPipeline>() {
            record_failure(cluster, &operation).await?;
        } else if finished_at > Some(cluster.now() - RESEND_WINDOW) {
            artifacts::store(cluster).remove_source(id)?;
            conclude_run(cluster, operation).await;
        }
        Ok(Action::Done)
    }
}

/// The controller that periodically deletes the releases that are neither recent nor needed by an application, a
/// rollout or a rollback. Each control server then removes their files.
pub(crate) struct Retention;

impl Controller for Retention {
    fn watch(&self, _: &Cluster, event: &Event, queue: &mut Queue) {
        if event.is_resync() {
            queue.add_after(SINGLETON, PRUNE_INTERVAL);
        }
    }

    async fn reconcile(&self, cluster: &Cluster, _: &str) -> ApiResult<Action> {
        transaction(|| prune(cluster)).await?;
        Ok(Action::RequeueAfter(PRUNE_INTERVAL))
    }
}

/// Returns a resource's scope as the name of its queue partition. Work that calls a Git server is partitioned by scope,
/// so that a server that hangs delays no other team.
fn scope_of(cluster: &Cluster, plural: &str, id: &str) -> String {
    let cache = cluster.unguarded_snapshot();
    let scope = cache
        .document(plural, id)
        .map(|document| document.scope().to_string());
    scope.unwrap_or_default()
}

/// Starts the rollout of the newest eligible release in an automatic stage, and marks the older eligible releases as
/// superseded. Each call handles the first stage that has such a release.
async fn promote_automatically(
    cluster: &Cluster,
    mut pipeline: Pipeline,
    releases: &[Release],
) -> ApiResult<()> {
    let mut txn = Txn::new();
    for (index, stage) in pipeline
        .spec
        .stages
        .iter()
        .enumerate()
        .filter(|(_, stage)| stage.automatic)
    {
        let previous = index
            .checked_sub(1)
            .map(|index| &pipeline.spec.stages[index].name);
        let state = pipeline
            .status
            .stages
            .entry(stage.name.clone())
            .or_default();
        let is_eligible = |release: &&Release| {
            release.spec.pipeline == pipeline.metadata.id()
                && release.spec.number > state.considered
                && previous.is_none_or(|name| release.status.is_verified(name))
        };

        let mut eligible: Vec<&Release> = releases.iter().filter(is_eligible).collect();
        eligible.sort_by_key(|release| release.spec.number);

        if state.held_by.is_some() {
            continue;
        }
        let Some(newest) = eligible.pop() else {
            continue;
        };

        state.considered = newest.spec.number;
        let spec = OperationSpec::new(&Promote {
            release: newest.id().to_owned(),
            stage: stage.name.clone(),
        });
        txn.save(&controller_operation(
            spec,
            &format!("promote {} to {} automatically", newest.name(), stage.name),
            &pipeline.metadata.scope,
            cluster.now(),
        ))?;

        for mut skipped in eligible
            .into_iter()
            .rev()
            .filter(|release| !release.status.stages.contains_key(&stage.name))
            .take(BATCH)
            .cloned()
        {
            skipped.status.stages.insert(
                stage.name.clone(),
                StageRecord {
                    outcome: StageOutcome::Superseded,
                    cancelled_by: None,
                    operation: None,
                    at: cluster.now(),
                },
            );
            txn.save(&skipped)?;
        }

        // This write triggers another pass for the later stages.
        break;
    }

    if !txn.writes.is_empty() {
        txn.save(&pipeline)?;
        cluster.commit(txn).await?;
    }

    Ok(())
}

fn last_reason(operation: &Operation) -> &str {
    operation
        .status
        .events
        .last()
        .map_or("", |event| &event.reason)
}

/// Posts the outcome of a finished pipeline run to the Git server, as the commit's status `success` or `failure`. A
/// failure to post is only logged.
async fn conclude_run(cluster: &Cluster, run: Operation) {
    let Ok(BuildProgress { commit, .. }) = state_of(&run) else {
        // The run has failed with that decoding error, and its commit is unknown.
        return;
    };

    let pipeline = &run.spec.target.name;
    let is_failed = run.status.state.is_unsuccessful();

    source::report_status(
        cluster,
        pipeline,
        &commit,
        if is_failed { "failure" } else { "success" },
        last_reason(&run),
    )
    .await;
}

/// Records a rollout that started and failed in the status of its release. A successful rollout is recorded by its own
/// workflow.
async fn record_failure(cluster: &Cluster, operation: &Operation) -> ApiResult<()> {
    if operation.spec.is::<RollBackRelease>() {
        return Ok(());
    }

    let failure = operation
        .status
        .events
        .last()
        .filter(|event| event.name == "failed" || operation.status.cancelled_by.is_some());
    let Some((Promote { release, stage }, failure)) = rollout_of(&operation.spec).zip(failure)
    else {
        return Ok(());
    };

    let pipeline = cluster
        .resources
        .get::<PipelineSpec>(&pipeline_of(&release))
        .await?;
    let stored = cluster.resources.get::<ReleaseSpec>(&release).await?;
    let Some((mut pipeline, mut stored)) = pipeline.zip(stored) else {
        return Ok(());
    };

    if stored
        .status
        .stages
        .get(&stage)
        .is_some_and(|record| record.outcome == StageOutcome::Verified || record.at >= failure.at)
    {
        return Ok(());
    }

    // The operation may have concerned a deleted pipeline's release of the same name.
    if stored.metadata.created_at > Some(failure.at) {
        return Ok(());
    }

    let outcome = if failure.reason.starts_with(SUPERSEDED) {
        StageOutcome::Superseded
    } else {
        StageOutcome::Failed
    };

    // The failure is recorded even if its cause is an undecodable state.
    let exposed = state_of::<RolloutProgress>(operation)
        .into_iter()
        .flat_map(|progress| progress.steps)
        .find(|step| step.canary.requests() > 0);

    let mut txn = Txn::new();
    let is_last = pipeline
        .spec
        .stages
        .last()
        .is_some_and(|last| last.name == stage);

    if is_last
        && outcome == StageOutcome::Failed
        && let Some(step) = exposed
    {
        let at = step.started_at;
        let deployments = &mut pipeline.status.deployments;
        deployments.push(Deployment {
            release,
            at,
            lead_time_s: None,
            recovery_s: Some(failure.at.duration_since(at).as_secs()),
        });
        deployments.drain(..deployments.len().saturating_sub(DEPLOYMENTS_MAX));
        txn.save(&pipeline)?;
    }

    stored.status.stages.insert(
        stage,
        StageRecord {
            outcome,
            operation: Some(operation.name().to_owned()),
            cancelled_by: operation.status.cancelled_by.clone(),
            at: failure.at,
        },
    );
    txn.save(&stored)?;

    cluster.commit(txn).await.map(drop)
}

#[expect(clippy::cast_precision_loss, reason = "counts and seconds are small")]
fn publish_metrics(cluster: &Cluster, pipelines: &[&Pipeline]) {
    type Field = fn(&DeliveryMetrics) -> Option<f64>;
    let gauges: [(&str, &str, Field); 4] = [
        (
            "delivery_deployments",
            "Final rollouts to the last stage in 30 days",
            |metrics| Some(metrics.deployments as f64),
        ),
        (
            "delivery_lead_time_seconds",
            "Median time from commit to final rollout",
            |metrics| Some(metrics.lead_time_s? as f64),
        ),
        (
            "delivery_change_failure_ratio",
            "Share of the changes that were rolled back",
            |metrics| Some(metrics.failure_percent? as f64 / 100.0),
        ),
        (
            "delivery_recovery_seconds",
            "Median time until a failed change was rolled back",
            |metrics| Some(metrics.recovery_s? as f64),
        ),
    ];

    for (name, help, field) in gauges {
        let sample = |candidate: &Pipeline| {
            Some((
                vec![("pipeline", candidate.id().to_owned())],
                field(&DeliveryMetrics::of(
                    &candidate.status.deployments,
                    cluster.now(),
                ))?,
            ))
        };
        cluster.metrics.set_gauge(
            name,
            help,
            pipelines.iter().copied().filter_map(sample).collect(),
        );
    }
}

/// Deletes the releases that are neither recent nor needed by an application, a rollout or a rollback. The transaction
/// conflicts with a rollout that starts concurrently.
async fn prune(cluster: &Cluster) -> ApiResult<()> {
    let pipelines = cluster.resources.list::<PipelineSpec>().await?;
    let mut needed = releases_in_use(&cluster.cache.reader(), &dujiang_types::Scope::PLATFORM);
    needed.extend(
        pipelines
            .iter()
            .flat_map(|pipeline| pipeline.status.stages.values())
            .filter_map(|stage| stage.previous.clone()),
    );
    needed.extend(
        cluster
            .cache
            .reader()
            .unfinished(|operation| rollout_of(&operation.spec).is_some())
            .into_iter()
            .filter_map(|operation| Some(rollout_of(&operation.spec)?.release)),
    );

    for release in cluster.resources.list::<ReleaseSpec>().await? {
        let is_recent = pipelines.iter().any(|pipeline| {
            let retained = if is_implicit(pipeline) {
                RETAINED_IMPLICIT
            } else {
                RETAINED
            };
            pipeline.id() == release.spec.pipeline
                && pipeline.status.releases < release.spec.number + retained
        });
        if !is_recent && needed.iter().all(|id| id != release.id()) {
            cluster
                .commit(
                    Txn::new()
                        .check(release.key(), release.metadata.revision)
                        .delete(release.key()),
                )
                .await?;
        }
    }

    Ok(())
}
