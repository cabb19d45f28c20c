//! `dujiang db rebuild`: replaces a standby by a copy of the primary.

use std::time::Duration;

use dujiang_api::operation::RequestRebuild;
use dujiang_api::postgres::health::{Quarantine, RebuildRequest};
use dujiang_api::protocol::report::ReplicaState;
use dujiang_client::Client;
use dujiang_commands::context::Context;
use dujiang_commands::operations::run_inline;
use dujiang_commands::output::{self, Format};
use dujiang_commands::progress::Progress;
use dujiang_commands::scopes;
use dujiang_types::{DcId, Failure, UnitId};
use serde_json::json;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Replace a standby by a copy of the primary
///
/// The old files are set aside until the standby's next rebuild. Rejected with exit code 3 for the primary, for a replica
/// that may hold the only copy of a commit, and for the last synchronous standby.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  dujiang db rebuild unit-1 --dc guiyang-1
  dujiang db rebuild unit-1 --dc guiyang-1 --no-wait -o json")]
pub(super) struct Args {
    /// The unit
    unit: UnitId,
    /// The standby's data center
    #[arg(long)]
    dc: DcId,
    /// Return as soon as the request is accepted
    #[arg(long)]
    no_wait: bool,
    /// How long to wait; the rebuild continues afterwards
    #[arg(long, value_name = "SECONDS", default_value_t = 3600)]
    timeout: u32,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

pub(super) fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let Args {
        unit,
        dc,
        no_wait,
        timeout,
        output,
    } = args;
    let client = context.client()?;
    let id = scopes::qualify(client.scope(), unit)?;
    let (state, quarantine) = context.block_on(async {
        let (_, request) = run_inline(
            &client,
            &RequestRebuild {
                unit: unit.clone(),
                dc: dc.clone(),
            },
        )
        .await?;
        if *no_wait {
            return Ok(("requested", None));
        }

        let limit = Duration::from_secs((*timeout).into());
        let finished = tokio::time::timeout(limit, wait(&client, &id, &request))
            .await
            .map_err(|_| {
                Failure::failed(format!("the rebuild has not finished after {timeout} s"))
                    .hint("follow it with `dujiang status --watch`")
            })?;

        Ok(("succeeded", finished?))
    })?;

    if *output == Format::Json {
        return output::json(
            &json!({"unit": unit, "dc": dc, "state": state, "quarantine": quarantine}),
        );
    }

    let files = quarantine.map_or_default(|old| format!("; the old files are in {}", old.path));
    output::line(format_args!("rebuild of {unit} in {dc} {state}{files}"))
}

/// Polls the platform's status and shows progress until the rebuilt standby streams from the primary. Returns the
/// record of the standby's old files, if they were set aside.
async fn wait(
    client: &Client,
    unit: &UnitId,
    request: &RebuildRequest,
) -> Result<Option<Quarantine>, Failure> {
    let progress = Progress::new();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let status = match client.platform_status().await.map_err(Failure::from) {
            Err(failure) if failure.is_unreachable() => {
                progress.update(failure.message());
                continue;
            }
            response => response?,
        };
        let view = status
            .units
            .get(unit)
            .ok_or_else(|| Failure::failed(format!("{unit} was deleted")))?;

        let replica = view
            .replicas
            .get(&request.dc)
            .filter(|replica| replica.reporting);
        let Some(report) = replica.and_then(|replica| replica.report.as_ref()) else {
            progress.update(format_args!("waiting for the agent in {}", request.dc));
            continue;
        };

        match (
            report.health.outcome(request).map(|outcome| &outcome.error),
            &report.state,
        ) {
            (Some(Some(error)), _) => {
                return Err(Failure::failed(format!(
                    "the copy failed, and the standby keeps its files: {error}"
                )));
            }
            (
                Some(None),
                ReplicaState::Following {
                    streaming: true, ..
                }
                | ReplicaState::Primary { .. },
            ) => {
                return Ok(report.health.quarantine.clone());
            }
            (Some(None), _) => {
                progress.update(format_args!("step 2 of 2: catching up ({})", report.note));
            }
            (None, _) if view.unit.status.epoch != request.epoch => {
                return Err(Failure::failed("a move or failover cancelled the rebuild")
                    .hint("run the command again when the unit is serving"));
            }
            (None, _) => progress.update(format_args!(
                "step 1 of 2: copying from {}",
                view.unit.status.home
            )),
        }
    }
}
