//! `dujiang rollout`: watches and controls the rollout of a release to a stage.

use dujiang_api::application::canary::{HEADER_PREVIEW, TrackSample};
use dujiang_api::operation::{Operation, OperationSpec, OperationState};
use dujiang_client::Client;
use dujiang_release::operation::{LiftHold, RollBackRelease, RolloutProgress, rollout_of};
use dujiang_release::pipeline::PipelineSpec;
use dujiang_types::scope::name_of;
use dujiang_types::{AppId, Failure};

use crate::context::Context;
use crate::delivery::{control, operations_of};
use crate::operations::{self, FollowOptions};
use crate::output::{self, Format};
use crate::table::Table;

/// Watch, pause, continue or undo a rollout
#[derive(Debug, clap::Args)]
#[command(after_help = "\
`dujiang release promote` starts one.

Examples:
  dujiang rollout status hello
  dujiang rollout undo hello --stage production")]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Compare the canary with the stable version, step by step
    #[command(after_help = "Example:\n  dujiang rollout status hello --watch")]
    Status {
        #[command(flatten)]
        target: Target,
        /// Wait until the rollout finishes or pauses; exits with 1 if it fails
        #[arg(short, long)]
        watch: bool,
    },
    /// Stay at the current step; the analysis continues, and can still roll back
    #[command(after_help = "Example:\n  dujiang rollout pause hello")]
    Pause(Target),
    /// Continue a paused rollout, or resume automatic promotion after a rollback
    #[command(after_help = "Example:\n  dujiang rollout resume hello")]
    Resume(Target),
    /// Continue past a step that has passed and waits for you; no analysis is skipped
    #[command(after_help = "Example:\n  dujiang rollout promote hello")]
    Promote(Target),
    /// Abort the rollout in progress, or else return to the stage's previous release
    #[command(after_help = "Example:\n  dujiang rollout undo hello --stage production")]
    Undo {
        #[command(flatten)]
        target: Target,
        /// Roll back although a primary does not confirm that the earlier version can use its data
        #[arg(long)]
        force: bool,
    },
}

#[derive(Debug, clap::Args)]
struct Target {
    /// The pipeline
    pipeline: AppId,
    /// The stage [default: the stage of the rollout in progress; for status, of the latest rollout]
    #[arg(long)]
    stage: Option<String>,
    #[command(flatten)]
    options: FollowOptions,
}

/// Shows the rollout of a pipeline's release, or pauses, resumes, promotes or undoes that rollout.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let (Command::Status { target, .. }
    | Command::Pause(target)
    | Command::Resume(target)
    | Command::Promote(target)
    | Command::Undo { target, .. }) = &args.command;
    let Target {
        pipeline,
        stage,
        options,
    } = target;

    let client = &context.client()?;
    context.block_on(async {
        let is_selected = |spec: &OperationSpec| {
            rollout_of(spec)
                .is_some_and(|rollout| stage.as_ref().is_none_or(|stage| rollout.stage == *stage))
        };
        let all = operations_of(client, pipeline.as_str(), is_selected).await?;
        let active: Vec<&Operation> = all
            .iter()
            .filter(|operation| {
                matches!(
                    operation.status.state,
                    OperationState::Pending | OperationState::Running
                )
            })
            .collect();

        let stage_of =
            |operation: &Operation| rollout_of(&operation.spec).map(|rollout| rollout.stage);
        let current = active.last().copied();
        if active
            .iter()
            .any(|operation| stage_of(operation) != current.and_then(stage_of))
        {
            return Err(
                Failure::usage(format!("{pipeline} has rollouts in several stages"))
                    .hint("pass --stage"),
            );
        }

        let none = || Failure::rejected(format!("{pipeline} has no rollout in progress"));
        let named_stage = || {
            stage
                .clone()
                .ok_or_else(|| none().hint("pass --stage to name the stage"))
        };
        let start = async |spec: OperationSpec| {
            operations::follow(client, client.submit_spec(&spec).await?, options).await
        };

        match (&args.command, current) {
            (Command::Status { watch, .. }, _) => {
                let latest = current.or(all.last()).ok_or_else(none)?;
                if *watch {
                    operations::follow(client, latest.clone(), options).await
                } else {
                    print(latest, options.output)
                }
            }
            (Command::Pause(_), Some(current)) => {
                print(&control(client, current, "pause").await?, options.output)
            }
            (Command::Promote(_), Some(current))
                if !current.status.paused
                    || progress(current)
                        .steps
                        .last()
                        .is_none_or(|step| !step.is_passed) =>
            {
                Err(Failure::rejected(format!(
                    "the current step of {} has not passed its analysis, or has no pause",
                    current.name()
                ))
                .hint("see `dujiang rollout status`"))
            }
            (Command::Resume(_) | Command::Promote(_), Some(current)) => {
                operations::follow(client, control(client, current, "resume").await?, options).await
            }
            (Command::Resume(_), None) => {
                start(OperationSpec::new(&LiftHold {
                    pipeline: pipeline.to_string(),
                    stage: named_stage()?,
                }))
                .await
            }
            (Command::Undo { .. }, Some(_)) => abort(client, &active, options).await,
            (Command::Undo { force, .. }, None) => {
                let stage = named_stage()?;
                let release = previous_release(client, pipeline.as_str(), &stage).await?;
                start(OperationSpec::new(&RollBackRelease {
                    release,
                    stage,
                    force: *force,
                }))
                .await
            }
            (Command::Pause(_) | Command::Promote(_), None) => Err(none()),
        }
    })
}

async fn previous_release(client: &Client, pipeline: &str, stage: &str) -> Result<String, Failure> {
    let mut status = client
        .resources::<PipelineSpec>()
        .get(pipeline)
        .await?
        .status;
    let previous = status.stages.remove(stage).and_then(|state| state.previous);

    previous.ok_or_else(|| {
        Failure::rejected(format!("{stage} has no previous release")).hint("promote an earlier one")
    })
}

/// Cancels the rollouts in `active`, newest first, and waits until each is undone, for `dujiang rollout undo`. A
/// rollout that ends as cancelled is not an error.
async fn abort(
    client: &Client,
    active: &[&Operation],
    options: &FollowOptions,
) -> Result<(), Failure> {
    for operation in active.iter().rev() {
        let result =
            operations::follow(client, control(client, operation, "cancel").await?, options).await;
        if !client
            .resources::<OperationSpec>()
            .get(operation.name())
            .await?
            .status
            .state
            .is_finished()
        {
            return result;
        }
    }
    Ok(())
}

fn progress(operation: &Operation) -> RolloutProgress {
    operation
        .status
        .result
        .clone()
        .and_then(|result| serde_json::from_value(result).ok())
        .unwrap_or_default()
}

fn print(operation: &Operation, format: Format) -> Result<(), Failure> {
    if format != Format::Table {
        return output::json(operation);
    }
    let Some(rollout) = rollout_of(&operation.spec) else {
        return output::json(operation);
    };

    output::line(format_args!(
        "{} to {}: {} ({})",
        name_of(&rollout.release),
        rollout.stage,
        operations::state(operation),
        operation.name()
    ))?;
    operation
        .status
        .events
        .last()
        .iter()
        .try_for_each(|event| output::line(format_args!("{}: {}", event.name, event.reason)))?;

    let steps = progress(operation).steps;
    let mut table = Table::new(&["STEP", "CUSTOMERS", "CANARY", "STABLE", "ANALYSIS"]);
    let sample = |sample: &TrackSample| {
        format!(
            "{}/{} failed (others: {}), p95 ≤ {} ms",
            sample.errors,
            sample.requests(),
            sample.describe_status_classes(),
            sample.p95_ms()
        )
    };

    for (number, step) in (1..).zip(&steps) {
        let analysis = if step.note.is_empty() && step.is_passed {
            "passed"
        } else if step.note.is_empty() {
            "healthy so far"
        } else {
            &step.note
        };
        table.row(
            [
                format!("{number}"),
                step.description.clone(),
                sample(&step.canary),
                sample(&step.stable),
                analysis.to_owned(),
            ]
            .map(Into::into),
        );
    }

    if !steps.is_empty() {
        table.print()?;
    }

    let preview =
        (operation.status.state == OperationState::Running).then_some(&operation.metadata.uid);
    preview.iter().try_for_each(|uid| {
        output::line(format_args!(
            "To reach the canary, send the header {HEADER_PREVIEW}: {uid}"
        ))
    })
}
