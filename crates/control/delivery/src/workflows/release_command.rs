//! The step of a rollout that runs the release command, before any instance of the release starts.

use dujiang_api::application::ApplicationSpec;
use dujiang_api::application::process::RELEASE;
use dujiang_api::operation::Operation;
use dujiang_applications::commands::Command;
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_control_core::operations::Context;
use dujiang_release::operation::RolloutProgress;
use dujiang_workflow::Progress;

use super::canary;
use super::plan::{Plan, Records, put};

/// The number of bytes at the end of the release command's output that the operation quotes. The application's log has
/// the whole output.
const QUOTED_BYTES_MAX: usize = 4 << 10;

/// Runs the release command, a command that a release may declare to run once before its instances start, and then lets
/// the instances start. Fails the rollout if the command exits with a status other than 0.
pub(super) async fn run(
    ctx: &mut Context,
    records: &Records,
    progress: &mut RolloutProgress,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let cluster = &ctx.cluster.clone();
    let application = records.application()?;

    let rollout = records
        .rollout
        .as_ref()
        .filter(|rollout| rollout.spec.operation_uid == operation.metadata.uid);
    let template = match rollout {
        Some(rollout) => rollout.spec.template.clone(),
        None if progress.is_first => application.spec.template(),
        None => Plan::new(cluster, records).await?.spec.template(),
    };

    if let Some(process) = template.processes.get(RELEASE) {
        // A held canary makes the hosts fetch the release, and creates a bucket that it is the first to declare.
        if !progress.is_first && canary::canary_of(application, &operation.metadata.uid).is_none() {
            if records.rollout.is_none() {
                canary::request(ctx, records, true, operation).await?;
            }
            return Ok(Progress::Waiting);
        }

        let command = Command {
            application,
            template: &template,
            process,
            is_logged: true,
        };
        let Some(output) = command
            .poll(cluster, operation, &mut progress.command_host)
            .await?
        else {
            return Ok(Progress::Waiting);
        };

        let code = output.exit_code.unwrap_or(1);
        let report = format!(
            "the release command exited with status {code}\n{}",
            output.tail(QUOTED_BYTES_MAX)
        );
        if code != 0 {
            return Err(rejected(report.trim_end()));
        }
        operation
            .status
            .log("release", report.trim_end(), cluster.now());
    }

    if application.spec.held_by.is_some() {
        let spec = ApplicationSpec {
            held_by: None,
            ..application.spec.clone()
        };
        ctx.txn = put(cluster, application.id(), &spec).await?;
    }
    if let Some(mut rollout) = rollout.cloned() {
        rollout.spec.is_held = false;
        rollout.metadata.generation += 1;
        ctx.txn.save(&rollout)?;
    }

    Ok(Progress::Done)
}
