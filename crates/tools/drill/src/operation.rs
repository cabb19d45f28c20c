//! Runs a drill as an operation: requests it, waits for four-eyes approval if required, and executes it.

use std::path::Path;
use std::time::Duration;

use dujiang_api::operation::drill::Drill;
use dujiang_api::operation::{Operation, OperationSpec, OperationState};
use dujiang_client::Client;
use dujiang_hooks::environment::Environment;
use dujiang_types::Failure;
use jiff::Timestamp;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::context::cancelled_early;
use crate::faults::is_local;
use crate::report::Report;
use crate::scenario::{Options, Scenario};
use crate::workflow;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
pub(crate) const INTERRUPTED: &str = "the drill's process was interrupted";

/// Requests a drill as an operation, waits for four-eyes approval if required, runs the drill in this process, and
/// submits its evidence. The caller must hold the drill lock.
pub async fn request_and_run(
    client: &Client,
    environment: &Environment,
    scenario: &Scenario,
    options: &Options,
    progress: &dyn Fn(&str),
) -> Result<Report, Failure> {
    let mut params = scenario.to_params(options);
    params.attended |= !is_local(&environment.data);
    let requested = request(client, &environment.data, &params).await?;
    let operation = await_approval(client, requested, &options.cancel).await?;

    workflow::execute(
        environment,
        scenario,
        options,
        progress,
        Some(client),
        Some(operation),
    )
    .await
}

/// Runs the pending drill operation `name` and submits its evidence. The caller holds the drill lock.
pub async fn execute(
    client: &Client,
    data: &Path,
    name: &str,
    cancel: &CancellationToken,
    progress: &dyn Fn(&str),
) -> Result<Report, Failure> {
    let operation = client.operation(name).await?;
    let params = if operation.status.state == OperationState::Pending {
        operation.spec.parse::<Drill>()
    } else {
        None
    };
    let params = params.ok_or_else(|| Failure::usage(format!("{name} is not a pending drill")))?;
    let (scenario, load, duration) = Scenario::from_params(&params)?;
    let environment = match scenario.environment(client, data, None).await {
        Ok(environment) => environment,
        Err(failure) => {
            return workflow::roll_back(client, data, name, failure.message())
                .await
                .and(Err(failure));
        }
    };

    let options = Options {
        load,
        duration,
        ..Options::new(data, &environment.application, cancel)
    };
    workflow::execute(
        &environment,
        &scenario,
        &options,
        progress,
        Some(client),
        Some(operation),
    )
    .await
}

/// Requests the operation for a drill, or returns an identical earlier request that awaits approval. First rolls back
/// any earlier drill that is still recorded as running, but whose process is gone or which was cancelled.
async fn request(client: &Client, data: &Path, params: &Drill) -> Result<Operation, Failure> {
    let mut awaiting = None;
    for operation in client.resources::<OperationSpec>().list(None).await? {
        match (operation.spec.parse::<Drill>(), operation.status.state) {
            // The caller's lock proves that no local, unattended drill is really running. Any other running drill is
            // rolled back only if it was cancelled.
            (Some(other), OperationState::Running)
                if is_local(data) && !other.attended || operation.status.abort.is_some() =>
            {
                workflow::roll_back(client, data, operation.name(), INTERRUPTED).await?;
            }
            (Some(other), OperationState::Awaiting) if other == *params => {
                awaiting = Some(operation);
            }
            _ => {}
        }
    }

    match awaiting {
        Some(operation) => Ok(operation),
        None => Ok(client.submit(params).await?),
    }
}

async fn await_approval(
    client: &Client,
    mut operation: Operation,
    cancel: &CancellationToken,
) -> Result<Operation, Failure> {
    let name = operation.metadata.name.clone();
    let Some(expires_at) = operation
        .status
        .approval
        .as_ref()
        .map(|approval| approval.expires_at)
    else {
        return Ok(operation);
    };

    eprintln!(
        "The drill starts when another operator approves it, before {expires_at:.0}:\n  dujiang approve {name}"
    );
    while operation.status.state == OperationState::Awaiting {
        if Timestamp::now() >= expires_at {
            return Err(Failure::rejected(format!(
                "{name} was not approved in time; no fault was injected"
            )));
        }

        if cancel
            .run_until_cancelled(sleep(POLL_INTERVAL))
            .await
            .is_none()
        {
            client.operation_action(&name, "cancel").send().await?;
            return Err(Failure::rejected(cancelled_early().message()));
        }

        operation = client.operation(&name).await?;
    }

    if operation.status.state == OperationState::Pending {
        return Ok(operation);
    }

    let reason = operation
        .status
        .events
        .last()
        .map_or("it has finished", |event| &event.reason);
    Err(Failure::rejected(format!("{name} cannot start: {reason}")))
}
