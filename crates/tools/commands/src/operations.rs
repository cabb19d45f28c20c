//! Starts, controls and follows operations of any workflow type.

use std::time::Duration;

use dujiang_api::operation::upgrade::UpgradeProgress;
use dujiang_api::operation::{
    NOTE_EVENT, Operation, OperationResponse, OperationSpec, OperationState, Params,
};
use dujiang_client::{Client, Request};
use dujiang_release::operation::rollout_of;
use dujiang_service::retry::Retry;
use dujiang_types::Failure;
use serde::de::DeserializeOwned;

use crate::changes;
use crate::context::Context;
use crate::format::parse_duration;
use crate::output::{self, Format, Paint};
use crate::progress::Progress;

/// The shortest interval at which an operation is polled, because the steps of a move are tens of milliseconds apart.
/// The interval grows with the waiting time, up to `POLL_INTERVAL_MAX`.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(50);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// The timeout of a dry run. It is long because preflight checks wait for hosts.
const DRY_RUN_TIMEOUT: Duration = Duration::from_secs(60);
const LEADER_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, clap::Args)]
#[expect(
    missing_docs,
    reason = "clap would show a doc comment as the description of every command that flattens this"
)]
pub struct StartOptions {
    /// Only check the request; an upgrade, split, migration or online import also runs its preflight checks
    #[arg(long)]
    pub dry_run: bool,
    /// Return as soon as the request is accepted
    #[arg(long)]
    pub no_wait: bool,
    #[command(flatten)]
    pub follow: FollowOptions,
}

#[derive(Debug, clap::Args)]
#[expect(
    missing_docs,
    reason = "clap would show a doc comment as the description of every command that flattens this"
)]
pub struct FollowOptions {
    /// How long to wait; the operation continues afterwards
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = parse_duration)]
    pub timeout: Duration,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    pub output: Format,
}

#[derive(Debug, clap::Args)]
pub(crate) struct OperationArgs {
    /// The operation's name; see `dujiang get operations`
    pub(crate) operation: dujiang_types::OperationId,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

impl OperationArgs {
    /// Sends `action` for the operation named on the command line, and prints the result. The action is `approve`,
    /// `reject`, `pause`, `resume` or `cancel`.
    pub(crate) fn send(&self, action: &str, context: &Context) -> Result<(), Failure> {
        self.finish(self.request(action, context)?, context)
    }

    /// Returns the unsent request for `action`, so that the caller can add a body.
    pub(crate) fn request(&self, action: &str, context: &Context) -> Result<Request, Failure> {
        Ok(context
            .client()?
            .operation_action(self.operation.as_str(), action))
    }

    /// Sends a request from [`Self::request`], and prints the result.
    pub(crate) fn finish(&self, request: Request, context: &Context) -> Result<(), Failure> {
        print(&context.call(request.json())?, self.output)
    }
}

/// Requests an operation, and prints its events until it finishes; fails if the operation does not succeed. For a dry
/// run, with `--no-wait`, or if the operation awaits approval, only prints the response.
pub fn start(
    spec: &OperationSpec,
    options: &StartOptions,
    context: &Context,
) -> Result<(), Failure> {
    start_with(&context.client()?, spec, options, context)
}

/// Requests an operation and follows its progress like [`start`], but through `client`, so that names are resolved in
/// that client's scope.
pub(crate) fn start_with(
    client: &Client,
    spec: &OperationSpec,
    options: &StartOptions,
    context: &Context,
) -> Result<(), Failure> {
    let format = options.follow.output;
    let mut request = client.submission(spec);
    if options.dry_run {
        request = request.query("dry_run", "true").timeout(DRY_RUN_TIMEOUT);
    }

    context.block_on(async {
        let response: OperationResponse = request.json().await?;
        let needs_approval = response.operation.status.state == OperationState::Awaiting;
        if options.dry_run && format == Format::Table {
            let outcome = if needs_approval {
                "require approval"
            } else {
                "be accepted"
            };
            output::line(format_args!("{} would {outcome} (dry run)", spec.kind))?;

            let summary = response
                .operation
                .status
                .events
                .first()
                .and_then(|event| event.reason.split_once(": "));
            summary
                .iter()
                .flat_map(|(_, summary)| summary.split("; "))
                .try_for_each(|part| output::line(format_args!("  {part}")))?;

            let events = &response.operation.status.events;
            for note in events.iter().filter(|event| event.name == NOTE_EVENT) {
                output::line(format_args!("  note: {}", note.reason))?;
            }
            print_changes(&response.operation)
        } else if options.dry_run || options.no_wait || needs_approval {
            print(&response, format)
        } else {
            follow(client, response.operation, &options.follow).await
        }
    })
}

/// Waits until the control plane has a leader, by repeating a dry run of `spec` for at most [`LEADER_TIMEOUT`]. Errors
/// are ignored, because the caller's real request reports them.
pub(crate) async fn wait_for_leader(client: &Client, spec: &OperationSpec) {
    let progress = Progress::new();
    let dry_run = || client.submission(spec).query("dry_run", "true").send();
    let is_unavailable = |error: &dujiang_client::Error| {
        let is_unavailable = error.status().is_none_or(|status| status >= 500);
        if is_unavailable {
            progress.update("waiting for the leader of the control plane");
        }
        is_unavailable
    };

    let retry = Retry::every(POLL_INTERVAL_MAX).within(LEADER_TIMEOUT);
    let _ = retry.run(dry_run, is_unavailable).await;
    progress.clear();
}

/// Runs a short workflow that finishes within its API request, such as the drain of a data center. Returns the
/// operation and its decoded `status.result`. Fails if the operation awaits approval instead.
pub async fn run_inline<T: DeserializeOwned>(
    client: &Client,
    params: &impl Params,
) -> Result<(Operation, T), Failure> {
    let operation = client.submit(params).await?;
    if operation.status.state == OperationState::Awaiting {
        let name = operation.name();
        return Err(Failure::rejected(format!("{name} awaits approval"))
            .hint(format!("another user must run `dujiang approve {name}`")));
    }

    let result = serde_json::from_value(operation.status.result.clone().unwrap_or_default());
    Ok((
        operation,
        result.map_err(|error| Failure::because("cannot decode the operation's result", &error))?,
    ))
}

/// Prints an operation's events until it finishes, or until a rollout pauses. Returns an error if the operation failed,
/// was rejected or was cancelled.
pub async fn follow(
    client: &Client,
    operation: Operation,
    options: &FollowOptions,
) -> Result<(), Failure> {
    let operation = wait(client, operation, options).await?;
    if options.output == Format::Json {
        output::json(&operation)?;
    }

    outcome(&operation)
}

/// Waits until an operation finishes or a rollout pauses, and prints its events unless the output is JSON. Unlike
/// [`follow`], returns the operation even if it has failed. Fails after the timeout, while the operation continues.
pub async fn wait(
    client: &Client,
    mut operation: Operation,
    options: &FollowOptions,
) -> Result<Operation, Failure> {
    let name = operation.name().to_owned();
    let progress = Progress::new();
    let mut retry =
        Retry::proportional(50, POLL_INTERVAL_MIN, POLL_INTERVAL_MAX).within(options.timeout);
    let mut printed = 0;
    let mut is_reachable = true;
    loop {
        let status = &operation.status;
        if options.output == Format::Table {
            for event in status.events.iter().skip(printed) {
                progress.clear();
                let offset = event.at.duration_since(status.events[0].at).as_millis();
                let label = Paint::stdout().cyan(format_args!("{}:", event.name));
                output::line(format_args!("{offset:>6} ms  {label} {}", event.reason))?;
            }
        }

        printed = status.events.len();
        let awaits_user =
            status.paused && status.abort.is_none() && rollout_of(&operation.spec).is_some();
        if status.state.is_finished() || awaits_user {
            break;
        }

        let message = progress_message(&operation, is_reachable);
        progress.update(&message);
        if !retry.pause().await {
            let seconds = options.timeout.as_secs();
            let outcome = if is_reachable {
                format!("{name} has not finished after {seconds} s")
            } else {
                message
            };
            return Err(Failure::failed(outcome)
                .hint(format!("continue with `dujiang operation watch {name}`")));
        }

        // An operation survives a restart of the control plane, so keep polling.
        let response = client.operation(&name).await;
        let is_unavailable = response
            .as_ref()
            .is_err_and(|error| error.status() == Some(503));
        match response.map_err(Failure::from) {
            Err(failure) if is_unavailable || failure.is_unreachable() => is_reachable = false,
            response => {
                operation = response?;
                is_reachable = true;
            }
        }
    }

    progress.clear();

    // A step that has waited logs nothing when it finishes, so the last line would say that the operation still waits.
    let status = &operation.status;
    let last = status.events.last();
    let ends_with_waiting = last.is_some_and(|event| event.name == "waiting");
    if options.output == Format::Table
        && status.state == OperationState::Succeeded
        && ends_with_waiting
    {
        output::line(format_args!("{name} succeeded"))?;
    }

    Ok(operation)
}

/// Turns an operation's state into a command's result: an error with the recorded reason if the operation has failed,
/// was rejected or was cancelled. An operation that has succeeded or is still unfinished gives `Ok`.
pub fn outcome(operation: &Operation) -> Result<(), Failure> {
    let verb = match operation.status.state {
        OperationState::Failed => "failed",
        OperationState::Rejected => "was rejected",
        OperationState::Cancelled => "was cancelled",
        _ => return Ok(()),
    };

    let last = operation.status.events.last();
    let reason = last.map_or("no reason was recorded", |event| &event.reason);
    Err(Failure::failed(format!(
        "{} {verb}: {reason}",
        operation.name()
    )))
}

pub(crate) fn progress_message(operation: &Operation, is_reachable: bool) -> String {
    if !is_reachable {
        return state_unknown(operation.name());
    }

    let summary = format!("{} is {}", operation.name(), state(operation));
    match UpgradeProgress::of(operation).and_then(|progress| progress.host.zip(progress.waiting)) {
        Some((host, reason)) => format!("{summary} at {}: {reason}", host.name),
        None => summary,
    }
}

/// The progress message for `name` while the control plane is unreachable. Polling commands show this instead of the
/// last known state.
pub(crate) fn state_unknown(name: &str) -> String {
    format!("the state of {name} is unknown: the control plane is unreachable")
}

fn print_changes(operation: &Operation) -> Result<(), Failure> {
    let Some(approval) = &operation.status.approval else {
        return Ok(());
    };
    changes::lines(&approval.changes, Paint::stdout())
        .iter()
        .try_for_each(output::line)
}

/// Describes an operation's state for display in a word or two, such as `awaiting approval`, `paused` or `rolling
/// back`.
pub fn state(operation: &Operation) -> &'static str {
    match operation.status.state {
        OperationState::Succeeded => "succeeded",
        OperationState::Failed => "failed",
        OperationState::Rejected => "rejected",
        OperationState::Cancelled => "cancelled",
        OperationState::Awaiting => "awaiting approval",
        _ if operation.status.abort.is_some() => "rolling back",
        _ if operation.status.paused => "paused",
        OperationState::Pending => "pending",
        OperationState::Running => "in progress",
    }
}

/// Prints an operation's latest event and the user's next step, such as the command that approves or watches it. Also
/// prints the share of a one-time password, if the response has one.
pub fn print(response: &OperationResponse, format: Format) -> Result<(), Failure> {
    if format == Format::Json {
        return output::json(response);
    }

    let name = response.operation.name();
    let status = &response.operation.status;
    if let Some(event) = status.events.last() {
        output::line(format_args!("{name} {}: {}", event.name, event.reason))?;
    }

    let pending_approval = if status.state == OperationState::Awaiting {
        status.approval.as_ref()
    } else {
        None
    };
    if let Some(expiry) = pending_approval.map(|approval| approval.expires_at) {
        print_changes(&response.operation)?;
        output::line(format_args!(
            "another user must approve it by {expiry:.0}: dujiang approve {name}"
        ))?;
    } else if !status.state.is_finished() {
        output::line(format_args!(
            "follow it with: dujiang operation watch {name}"
        ))?;
    }

    let Some(share) = &response.password_share else {
        return Ok(());
    };

    let position = if pending_approval.is_some() {
        "first"
    } else {
        "second"
    };
    output::line(format_args!(
        "{position} share of the one-time password, shown only once: {share}"
    ))?;

    output::line("the user signs in with both shares, joined by a hyphen")
}
