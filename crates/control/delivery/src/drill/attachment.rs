//! The controller that attaches the signed report of each recovery drill to its release, and exports the drills' metrics.

use std::collections::BTreeMap;
use std::time::Duration;

use dujiang_api::Kind as _;
use dujiang_api::operation::command::RecoveryDrill;
use dujiang_api::operation::{Operation, OperationSpec, OperationState};
use dujiang_control_core::Cluster;
use dujiang_control_core::controller::{Action, Controller, Event, Queue, SINGLETON};
use dujiang_control_core::error::ApiResult;
use dujiang_control_core::operations::state_of;
use dujiang_release::drill::DrillRecord;
use dujiang_release::release::ReleaseSpec;

use super::plan::DrillState;

/// The collection of signed reports. A report stays in the control store for as long as its operation does.
const EVIDENCE: &str = "evidence";
const REPORT_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The controller's queue keys are the ids of operations, and [`SINGLETON`] for the metrics.
pub(super) struct Attachments;

/// Whether an operation is a drill that has passed or failed. A cancelled drill says nothing about its release.
fn has_result(operation: &Operation) -> bool {
    operation.spec.is::<RecoveryDrill>()
        && matches!(
            operation.status.state,
            OperationState::Succeeded | OperationState::Failed
        )
}

impl Controller for Attachments {
    fn watch(&self, cluster: &Cluster, event: &Event, queue: &mut Queue) {
        if event.is_resync() {
            let cache = cluster.unguarded_snapshot();
            let drills = cache
                .list::<OperationSpec>()
                .filter(|operation| has_result(operation));
            queue.add_all(drills.map(Operation::id));
        }

        let written = event.written::<OperationSpec>();
        queue.add_all(
            written
                .filter(|operation| has_result(operation))
                .map(Operation::id),
        );
        if event.affects(&[ReleaseSpec::PLURAL]) {
            queue.add(SINGLETON);
        }
    }

    async fn reconcile(&self, cluster: &Cluster, id: &str) -> ApiResult<Action> {
        if id == SINGLETON {
            export_metrics(cluster);
            return Ok(Action::Done);
        }

        match cluster.unguarded_snapshot().get::<OperationSpec>(id) {
            Some(operation) => attach(cluster, operation).await,
            None => Ok(Action::Done),
        }
    }
}

/// Records a finished drill in its release once the drill's report is signed, unless a later drill is recorded there.
async fn attach(cluster: &Cluster, operation: &Operation) -> ApiResult<Action> {
    let state: DrillState = state_of(operation)?;
    let Some((plan, last)) = state.plan.zip(operation.status.events.last()) else {
        return Ok(Action::Done);
    };

    let stored = cluster.resources.get::<ReleaseSpec>(&plan.release).await?;
    let Some(mut release) = stored.filter(|release| release.metadata.uid == plan.release_uid)
    else {
        return Ok(Action::Done);
    };
    let drills = &mut release.status.drills;
    if drills
        .get(&plan.stage)
        .is_some_and(|recorded| recorded.at >= last.at)
    {
        return Ok(Action::Done);
    }

    if cluster.entry(EVIDENCE, operation.name()).await?.is_none() {
        return Ok(Action::RequeueAfter(REPORT_POLL_INTERVAL));
    }

    let record = DrillRecord {
        passed: operation.status.state == OperationState::Succeeded,
        report: operation.name().to_owned(),
        digest: plan.digest,
        data_center: plan.data_center,
        commands: plan.commands,
        checked_writes: state.checked_writes,
        at: last.at,
    };
    drills.insert(plan.stage, record);
    cluster.save(release).await?;
    Ok(Action::Done)
}

fn export_metrics(cluster: &Cluster) {
    let cache = cluster.unguarded_snapshot();
    let mut latest = BTreeMap::new();
    for release in cache.list::<ReleaseSpec>() {
        for (stage, record) in &release.status.drills {
            let newest = latest
                .entry((&release.spec.pipeline, stage))
                .or_insert(record);
            if record.at > newest.at {
                *newest = record;
            }
        }
    }

    let mut results = Vec::new();
    let mut times = Vec::new();
    for ((pipeline, stage), record) in latest {
        let labels = vec![("pipeline", pipeline.clone()), ("stage", stage.clone())];
        results.push((labels.clone(), f64::from(record.passed)));
        times.push((labels, record.at.as_duration().as_secs_f64()));
    }

    let metrics = &cluster.metrics;
    metrics.set_gauge(
        "delivery_recovery_drill_passed",
        "Whether the stage's latest recovery drill has passed",
        results,
    );
    metrics.set_gauge(
        "delivery_recovery_drill_timestamp_seconds",
        "When the stage's latest recovery drill ended",
        times,
    );
}
