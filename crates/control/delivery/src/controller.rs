//! The delivery controller: polls repositories, promotes automatically, records failed operations and prunes releases.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::{Duration, Instant};

use axum::http::Method;
use dujiang_api::operation::{Operation, OperationSpec};
use dujiang_api::{Kind as _, OperationId};
use dujiang_apiserver::App;
use dujiang_apiserver::error::ApiResult;
use dujiang_apiserver::mirror::Mirror;
use dujiang_apiserver::operations::controller_operation;
use dujiang_release::build::BuildProgress;
use dujiang_release::dora::{DEPLOYMENTS_MAX, DeliveryMetrics, Deployment};
use dujiang_release::operation::{
    Promote, RollBackRelease, RolloutProgress, RunPipeline, SUPERSEDED, rollout_of,
};
use dujiang_release::pipeline::{Pipeline, PipelineSpec};
use dujiang_release::release::{Release, ReleaseSpec, StageOutcome, StageRecord, pipeline_of};
use dujiang_store::Txn;
use jiff::Timestamp;
use tokio::task::{AbortHandle, JoinSet};

use crate::admission::releases_in_use;
use crate::support::result_of;
use crate::{artifacts, source};

const INTERVAL: Duration = Duration::from_millis(500);
const PRUNE_INTERVAL: Duration = Duration::from_secs(600);
/// Releases kept for each pipeline, besides those that run or that a rollback needs.
const RETAINED: u32 = 50;
/// Releases marked as superseded in one transaction.
const BATCH: usize = 32;

pub(crate) async fn run(app: App) -> ApiResult<Infallible> {
    let (mut mirror, _) = Mirror::open(&app, &[PipelineSpec::PLURAL, ReleaseSpec::PLURAL]).await?;
    let mut pipelines = Vec::new();
    let mut has_changed = true;
    let mut pruned_at = Instant::now();
    let mut recorded = BTreeSet::<OperationId>::new();
    let mut tasks = JoinSet::new();
    let mut polls = BTreeMap::<String, (Instant, AbortHandle)>::new();

    loop {
        if has_changed {
            pipelines = app.resources.list::<PipelineSpec>().await?;
            let releases = app.resources.list::<ReleaseSpec>().await?;
            for pipeline in &pipelines {
                promote_automatically(&app, pipeline.clone(), &releases).await?;
            }
            publish_metrics(&app, &pipelines);
        }

        while tasks.try_join_next().is_some() {}
        polls.retain(|name, _| pipelines.iter().any(|pipeline| pipeline.name() == name));
        for (name, seconds) in pipelines.iter().filter_map(|pipeline| {
            Some((
                pipeline.metadata.name.clone(),
                pipeline.spec.source.as_ref()?.poll_s?,
            ))
        }) {
            if polls.get(&name).is_none_or(|(at, task)| {
                task.is_finished() && at.elapsed().as_secs() >= seconds.into()
            }) {
                let app = app.clone();
                let pipeline = name.clone();

                // A failure is in the pipeline's status.
                polls.insert(
                    name,
                    (
                        Instant::now(),
                        tasks.spawn(async move { drop(source::poll(&app, &pipeline).await) }),
                    ),
                );
            }
        }

        let finished = app.cache().finished.clone();
        recorded.retain(|id| finished.contains(id));
        for id in finished
            .into_iter()
            .filter(|id| !pipelines.is_empty() && recorded.insert(id.clone()))
            .collect::<Vec<_>>()
        {
            match app.resources.get::<OperationSpec>(id.as_str()).await? {
                Some(run) if run.spec.is::<RunPipeline>() => {
                    drop(tasks.spawn(conclude_run(app.clone(), run)));
                }
                Some(operation) => record_failure(&app, &operation).await?,
                None => {}
            }
        }

        if pruned_at.elapsed() > PRUNE_INTERVAL {
            pruned_at = Instant::now();
            prune(&app, &pipelines).await?;
        }

        has_changed = tokio::time::timeout(INTERVAL, mirror.next())
            .await
            .ok()
            .transpose()?
            .is_some();
    }
}

/// Starts the rollout of the newest eligible release in each automatic stage, and marks those that it passes over.
async fn promote_automatically(
    app: &App,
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
            release.spec.pipeline == pipeline.metadata.name
                && release.spec.number > state.considered
                && previous.is_none_or(|name| release.status.is_verified(name))
        };

        let mut eligible: Vec<&Release> = releases.iter().filter(is_eligible).collect();
        eligible.sort_by_key(|release| release.spec.number);

        let Some(newest) = eligible.pop().filter(|_| state.held_by.is_none()) else {
            continue;
        };

        state.considered = newest.spec.number;
        let spec = OperationSpec::new(&Promote {
            release: newest.name().to_owned(),
            stage: stage.name.clone(),
        });
        txn.save(&controller_operation(
            spec,
            &format!("promote {} to {} automatically", newest.name(), stage.name),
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
                    operation: None,
                    at: Timestamp::now(),
                },
            );
            txn.save(&skipped)?;
        }

        // This write triggers another pass for the later stages.
        break;
    }

    if !txn.writes.is_empty() {
        txn.save(&pipeline)?;
        app.commit(txn).await?;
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

/// Reports a run's outcome to the Git server, and stops its runner if it was cancelled.
async fn conclude_run(app: App, run: Operation) {
    let BuildProgress { host, commit, .. } = result_of(&run);
    let pipeline = &run.spec.target.name;
    let is_failed = run.status.state.is_unsuccessful();
    if is_failed && !host.is_empty() {
        // An unreachable host's runner ends with its steps' timeouts.
        let _ = source::send(
            &app,
            &host,
            Method::DELETE,
            &format!("{pipeline}/{}", run.name()),
            None,
        )
        .await;
    }

    source::report_status(
        &app,
        pipeline,
        &commit,
        if is_failed { "failure" } else { "success" },
        last_reason(&run),
    )
    .await;
}

/// Records a rollout that started and failed. Its workflow records one that succeeds.
async fn record_failure(app: &App, operation: &Operation) -> ApiResult<()> {
    let failure = operation
        .status
        .events
        .last()
        .filter(|event| event.name == "failed" || operation.status.cancelled_by.is_some())
        .filter(|_| !operation.spec.is::<RollBackRelease>());
    let Some((Promote { release, stage }, failure)) = rollout_of(&operation.spec).zip(failure)
    else {
        return Ok(());
    };

    let pipeline = app
        .resources
        .get::<PipelineSpec>(pipeline_of(&release))
        .await?;
    let stored = app.resources.get::<ReleaseSpec>(&release).await?;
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

    let outcome = if failure.reason.starts_with(SUPERSEDED) {
        StageOutcome::Superseded
    } else {
        StageOutcome::Failed
    };
    let exposed = result_of::<RolloutProgress>(operation)
        .steps
        .into_iter()
        .find(|step| step.canary.requests() > 0);

    let mut txn = Txn::new();
    let is_last = pipeline
        .spec
        .stages
        .last()
        .is_some_and(|last| last.name == stage);

    if let Some(step) = exposed.filter(|_| is_last && outcome == StageOutcome::Failed) {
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
            at: failure.at,
        },
    );
    txn.save(&stored)?;

    app.commit(txn).await.map(drop)
}

#[expect(clippy::cast_precision_loss, reason = "counts and seconds are small")]
fn publish_metrics(app: &App, pipelines: &[Pipeline]) {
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
                vec![("pipeline", candidate.name().to_owned())],
                field(&DeliveryMetrics::of(
                    &candidate.status.deployments,
                    Timestamp::now(),
                ))?,
            ))
        };
        app.metrics
            .set_gauge(name, help, pipelines.iter().filter_map(sample).collect());
    }
}

async fn prune(app: &App, pipelines: &[Pipeline]) -> ApiResult<()> {
    let mut needed = releases_in_use(app);
    let mut digests = Vec::new();
    needed.extend(
        pipelines
            .iter()
            .flat_map(|pipeline| pipeline.status.stages.values())
            .filter_map(|stage| stage.previous.clone()),
    );
    needed.extend(
        app.cache()
            .operations
            .values()
            .filter_map(|operation| Some(rollout_of(&operation.spec)?.release)),
    );

    for release in app.resources.list::<ReleaseSpec>().await? {
        let is_recent = pipelines.iter().any(|pipeline| {
            pipeline.name() == release.spec.pipeline
                && pipeline.status.releases < release.spec.number + RETAINED
        });
        if is_recent || needed.contains(&release.metadata.name) {
            digests.push(release.spec.digest);
        } else {
            app.commit(
                Txn::new()
                    .check(release.key(), release.metadata.revision)
                    .delete(release.key()),
            )
            .await?;
        }
    }

    artifacts::retain(app, digests).await
}
