//! `dujiang pipeline`: runs pipelines, and shows their logs, stages and delivery metrics.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use dujiang_api::application::ApplicationSpec;
use dujiang_api::operation::{Operation, OperationSpec};
use dujiang_client::Client;
use dujiang_release::build::BuildLog;
use dujiang_release::dora::DeliveryMetrics;
use dujiang_release::operation::{RunPipeline, rollout_of};
use dujiang_release::pipeline::{PipelineSecretSpec, PipelineSpec};
use dujiang_types::scope::name_of;
use dujiang_types::{AppId, Failure};
use jiff::SignedDuration;
use serde_json::json;

use super::secret::read_value;
use crate::context::Context;
use crate::delivery::{control, operations_of};
use crate::edit::{self, edit};
use crate::operations::{self, FollowOptions};
use crate::output::{self, Format};
use crate::progress::Progress;
use crate::table::Table;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Run a pipeline, and see which release is where
#[derive(Debug, clap::Args)]
#[command(after_help = "\
`dujiang apply -f` creates a pipeline, and `dujiang get pipelines` lists them.

Examples:
  dujiang pipeline run hello
  dujiang pipeline status hello")]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Build the head of the pipeline's branch, and show the log
    #[command(after_help = "Example:\n  dujiang pipeline run hello")]
    Run(Target),
    /// Show the log of the latest run, until it ends
    #[command(after_help = "Example:\n  dujiang pipeline logs hello")]
    Logs {
        #[command(flatten)]
        target: Target,
        /// An earlier run; see `dujiang get operations`
        #[arg(long, value_name = "NAME")]
        run: Option<String>,
    },
    /// Cancel all unfinished runs
    #[command(after_help = "Example:\n  dujiang pipeline cancel hello")]
    Cancel(Target),
    /// Show each stage's release, and the four DORA metrics
    #[command(after_help = "Example:\n  dujiang pipeline status hello")]
    Status(Target),
    /// Set a secret to the content of standard input
    ///
    /// Steps get it as an environment variable, except for `GIT_TOKEN` and `WEBHOOK_SECRET`.
    #[command(after_help = "Example:\n  dujiang pipeline secret hello WEBHOOK_SECRET")]
    Secret {
        /// The pipeline
        pipeline: AppId,
        /// The secret's name
        key: String,
        /// Remove the secret instead
        #[arg(long)]
        unset: bool,
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
}

#[derive(Debug, clap::Args)]
struct Target {
    /// The pipeline
    pipeline: AppId,
    #[command(flatten)]
    options: FollowOptions,
}

/// Runs a pipeline, shows its log or status, cancels its runs, or sets one of its secrets.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let client = &context.client()?;
    let runs = async |pipeline: &AppId| {
        operations_of(client, pipeline.as_str(), OperationSpec::is::<RunPipeline>).await
    };
    context.block_on(async {
        match &args.command {
            Command::Run(Target { pipeline, options }) => {
                let spec = OperationSpec::new(&RunPipeline {
                    pipeline: pipeline.to_string(),
                    commit: None,
                    trusted_upload: false,
                    shares_workspace: false,
                });
                follow(client, client.submit_spec(&spec).await?, options).await
            }
            Command::Logs {
                target: Target { pipeline, options },
                run,
            } => {
                let found = runs(pipeline)
                    .await?
                    .into_iter()
                    .rfind(|operation| run.as_ref().is_none_or(|name| operation.name() == name));
                follow(
                    client,
                    found.ok_or_else(|| Failure::failed(format!("{pipeline} has no such run")))?,
                    options,
                )
                .await
            }
            Command::Cancel(Target { pipeline, options }) => {
                let mut cancelled = Vec::new();
                for run in runs(pipeline)
                    .await?
                    .iter()
                    .filter(|run| !run.status.state.is_finished())
                {
                    cancelled.push(control(client, run, "cancel").await?);
                }

                if options.output == Format::Json {
                    output::json(&cancelled)
                } else {
                    output::line(format_args!("{} runs cancelled", cancelled.len()))
                }
            }
            Command::Status(Target { pipeline, options }) => {
                status(client, pipeline.as_str(), options.output).await
            }
            Command::Secret {
                pipeline,
                key,
                unset,
                output,
            } => {
                let value = (!unset)
                    .then(read_value)
                    .transpose()
                    .map_err(|error| Failure::because("cannot read the value", &error))?;
                let response = edit::<PipelineSecretSpec>(client, pipeline.as_str(), |old| {
                    let mut spec = old.map_or_default(|old| old.spec);
                    spec.secrets.remove(key);
                    spec.secrets
                        .extend(value.clone().map(|value| (key.clone(), value)));
                    Ok(spec)
                });

                edit::print::<PipelineSecretSpec>(response.await?, *output)
            }
        }
    })
}

/// Prints the build log of a pipeline run as it grows, until the run finishes. With JSON output, prints only the
/// finished operation. Fails if the run does not succeed, or has not finished within the timeout.
pub(super) async fn follow(
    client: &Client,
    mut run: Operation,
    options: &FollowOptions,
) -> Result<(), Failure> {
    let name = run.name().to_owned();
    let started = Instant::now();
    let progress = Progress::new();
    let mut offset = 0;
    while options.output == Format::Table && started.elapsed() < options.timeout {
        let path = format!(
            "/v1/pipelines/{}/operations/{name}/log?offset={offset}",
            run.spec.target.name
        );
        let log = match client.get::<BuildLog>(&path).await {
            Ok(log) => log,
            // The run fails by itself if its host does not return.
            Err(error) if error.status().is_none_or(|status| status >= 500) => BuildLog {
                text: String::new(),
                next: offset,
            },
            Err(error) => return Err(error.into()),
        };

        if log.next > offset {
            progress.clear();
            output::text(&log.text)?;
            offset = log.next;
        } else if run.status.state.is_finished()
            && let Some(last) = run.status.events.last()
        {
            progress.clear();
            operations::outcome(&run)?;
            return output::line(&last.reason);
        } else {
            tokio::time::sleep(POLL_INTERVAL).await;
            match client.operation(&name).await.map_err(Failure::from) {
                Err(failure) if failure.is_unreachable() => {
                    progress.update(operations::state_unknown(&name));
                }
                response => {
                    run = response?;
                    progress.update(run.status.events.last().map_or("", |event| &event.reason));
                }
            }
        }
    }

    operations::follow(
        client,
        run,
        &FollowOptions {
            timeout: options.timeout.saturating_sub(started.elapsed()),
            output: options.output,
        },
    )
    .await
}

async fn status(client: &Client, name: &str, format: Format) -> Result<(), Failure> {
    let pipeline = client.resources::<PipelineSpec>().get(name).await?;
    let metrics: DeliveryMetrics = client.get(&format!("/v1/pipelines/{name}/metrics")).await?;
    let rollouts = operations_of(client, name, |spec| rollout_of(spec).is_some()).await?;
    let mut table = Table::new(&[
        "STAGE",
        "APPLICATION",
        "RELEASE",
        "PREVIOUS",
        "LAST ROLLOUT",
        "HELD BY",
    ]);

    let mut stages = BTreeMap::new();
    for stage in &pipeline.spec.stages {
        // The stage may lie in another environment than the selected one.
        let application = client
            .unscoped()
            .resources::<ApplicationSpec>()
            .get_opt(stage.application.as_str())
            .await?;
        let release = application
            .and_then(|application| Some(name_of(&application.spec.release?.name).to_owned()));
        let state = pipeline
            .status
            .stages
            .get(&stage.name)
            .cloned()
            .unwrap_or_default();

        let last = rollouts.iter().rev().find_map(|operation| {
            rollout_of(&operation.spec)
                .filter(|rollout| rollout.stage == stage.name)
                .map(|rollout| {
                    format!(
                        "{}: {}",
                        name_of(&rollout.release),
                        operations::state(operation)
                    )
                })
        });
        stages.insert(&stage.name, json!({"application": stage.application, "release": release, "previous": state.previous, "rollout": last, "held_by": state.held_by}));

        let cells = [
            Some(stage.name.clone()),
            Some(name_of(stage.application.as_str()).to_owned()),
            release,
            state.previous.map(|id| name_of(&id).to_owned()),
            last,
            state.held_by,
        ];
        table.row(cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned()).into()));
    }

    if format == Format::Json {
        return output::json(
            &json!({"stages": stages, "metrics": metrics, "poll_error": pipeline.status.poll_error}),
        );
    }

    table.print()?;
    let time = |seconds: Option<i64>| {
        seconds.map_or_else(
            || "-".to_owned(),
            |seconds| format!("{:#}", SignedDuration::from_secs(seconds)),
        )
    };
    let deployments = metrics.deployments;
    let failures = metrics
        .failure_percent
        .map_or_else(|| "-".to_owned(), |percent| format!("{percent} %"));
    let lead_time = time(metrics.lead_time_s);
    let recovery = time(metrics.recovery_s);

    output::line(format_args!(
        "\nLast 30 days: {deployments} deployments, lead time {lead_time}, change failure rate {failures}, recovery time {recovery}"
    ))?;
    pipeline
        .status
        .poll_error
        .iter()
        .try_for_each(|error| output::line(format_args!("The last poll failed: {error}")))
}
