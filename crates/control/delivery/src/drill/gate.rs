//! The release gate: a rollout runs its stage's recovery drill, and later stages and standards demand the result.

use dujiang_api::operation::command::RecoveryDrill;
use dujiang_api::operation::{Operation, OperationSpec};
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_control_core::operations::{Context, child_operation};
use dujiang_release::drill::DrillRecord;
use dujiang_release::operation::RolloutProgress;
use dujiang_release::pipeline::{Pipeline, Stage};
use dujiang_release::release::Release;
use dujiang_workflow::Progress;

/// The record which proves that `release` has passed the drill that `stage` currently requires.
fn proof<'a>(release: &'a Release, stage: &Stage) -> Option<&'a DrillRecord> {
    let commands = stage.recovery_drill.as_ref()?;
    let record = release.status.drills.get(&stage.name)?;

    record
        .proves(&release.spec.digest, commands)
        .then_some(record)
}

/// Whether `stage` requires a drill that `release` has not passed.
pub(crate) fn is_due(release: &Release, stage: &Stage) -> bool {
    stage.recovery_drill.is_some() && proof(release, stage).is_none()
}

/// The drills that the pipeline requires, and that the release has passed.
pub(crate) fn passed<'a>(release: &'a Release, pipeline: &Pipeline) -> Vec<&'a DrillRecord> {
    let stages = pipeline.spec.stages.iter();
    stages.filter_map(|stage| proof(release, stage)).collect()
}

/// Fails unless the release has passed the drills of all stages before `target`.
///
/// Being verified in those stages is not enough. A drill may have been added or changed since, or have failed when it
/// was repeated.
pub(crate) fn check_earlier_stages(
    release: &Release,
    pipeline: &Pipeline,
    target: &Stage,
) -> ApiResult<()> {
    let stages = pipeline.spec.stages.iter();
    match stages
        .take_while(|stage| stage.name != target.name)
        .find(|stage| is_due(release, stage))
    {
        Some(stage) => Err(rejected(format!(
            "{} has not passed the recovery drill of the stage {}; promote the release to that stage, which runs the drill",
            release.name(),
            stage.name
        ))),
        None => Ok(()),
    }
}

/// Starts the drill that is due in a rollout's stage, and waits. The rollout continues when the drill is no longer due,
/// because its signed report has been attached to the release. Fails if the drill does not pass.
pub(crate) async fn run(
    ctx: &mut Context,
    release: &Release,
    stage: &Stage,
    progress: &mut RolloutProgress,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let now = ctx.cluster.now();
    let Some(name) = &progress.drill else {
        let spec = OperationSpec::new(&RecoveryDrill {
            application: stage.application.clone(),
            commands: None,
        });
        let summary = format!(
            "test whether {} survives the loss of a data center",
            release.name()
        );
        let mut drill = child_operation(operation, spec, &summary, now);
        drill.metadata.scope = stage.scope(release.scope());
        ctx.txn.save(&drill)?;

        let started = format!(
            "{} tests whether the release survives the loss of a data center",
            drill.name()
        );
        operation.status.log("drill", started, now);
        progress.drill = Some(drill.metadata.name);
        return Ok(Progress::Waiting);
    };

    let drill = ctx.cluster.require::<OperationSpec>(name).await?.status;
    let Some(last) = drill.events.last() else {
        return Ok(Progress::Waiting);
    };
    if drill.state.is_unsuccessful() {
        return Err(rejected(format!("{name} failed: {}", last.reason)));
    }

    let attached = release.status.drills.get(&stage.name);
    if attached.is_some_and(|record| record.report == *name) {
        return Err(rejected(format!(
            "the stage {} has changed during the rollout; promote the release again",
            stage.name
        )));
    }
    Ok(Progress::Waiting)
}
