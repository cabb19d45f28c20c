//! Checks and steps that several database workflows share.

use std::time::Duration;

use dujiang_api::backup::BackupRepositorySpec;
use dujiang_api::operation::Operation;
use dujiang_api::unit::{Phase, Unit, UnitSpec};
use dujiang_control_core::Cluster;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::operations::{Context, WAITING_EVENT, wait};
use dujiang_database::command::{Command, TransferCommand};
use dujiang_hosts::tasks;
use dujiang_types::{DcId, UnitId};
use dujiang_workflow::Progress;
use serde::de::DeserializeOwned;

use crate::agents::{self, Poll};
use crate::recorder;

/// How long a database operation waits for approval: long enough to find an approver, and short enough that the request
/// still describes the situation.
pub(super) const APPROVAL_TTL: Duration = Duration::from_secs(15 * 60);
/// The timeout, in seconds, of a workflow step that copies or otherwise processes a whole database: one day.
pub(super) const COPY_TIMEOUT_S: u64 = 24 * 3600;
/// The delay between attempts at a step that calls a host each time.
pub(super) const CALL_INTERVAL: Duration = Duration::from_millis(250);
/// How long an update waits for a replica that does not respond to its checks.
const UNRESPONSIVE_MAX: Duration = Duration::from_secs(300);
const UNRESPONSIVE_RETRY: Duration = Duration::from_secs(1);

/// Makes the step wait if `error` says that a replica does not respond, because a busy host can miss a report. Returns
/// any other error, and every error once the operation has recorded no progress for [`UNRESPONSIVE_MAX`].
pub(super) fn wait_if_unresponsive(
    ctx: &mut Context,
    operation: &mut Operation,
    error: ApiError,
) -> ApiResult<Progress> {
    let now = ctx.cluster.now();
    let status = &operation.status;
    let last_event = status
        .events
        .iter()
        .rfind(|event| event.name != WAITING_EVENT);
    let started_at = status.step.as_ref().map(|step| step.since);
    let progressed_at = started_at.max(last_event.map(|event| event.at));

    let is_overdue = progressed_at.is_none_or(|at| now >= at + UNRESPONSIVE_MAX);
    if is_overdue || !agents::is_unresponsive(&error) {
        return Err(error);
    }

    ctx.retry_after = Some(UNRESPONSIVE_RETRY);
    Ok(wait(operation, error.0.detail, now))
}

/// Returns how long a change of a serving database may wait for approval, or `None` if the setting `approve_moves` is
/// off. Such changes follow the same policy as moves.
pub(super) fn change_approval(cluster: &Cluster) -> Option<Duration> {
    cluster
        .unguarded_snapshot()
        .settings()
        .approve_moves
        .then_some(APPROVAL_TTL)
}

/// Fails if the unit is in logical replication with another unit, because of an unfinished split or upgrade, or with
/// the source of an online import. The error names the remedy.
pub(super) fn check_unlinked(unit: &Unit) -> ApiResult<()> {
    unit.check_no_import().map_err(ApiError)?;

    let name = unit.id();
    let Some(link) = unit.status.link() else {
        return Ok(());
    };

    let remedy = if link.is_upgrade {
        format!("run `dujiang db upgrade finalize {name}`")
    } else {
        "wait for the operation".to_owned()
    };
    Err(rejected(format!(
        "{name} replicates with {}; {remedy} first",
        link.peer
    )))
}

/// Builds the command that makes the unit's primary run one `step` of a transfer or restore, such as sealing. The
/// command carries the unit's current revision and epoch, so that the agent can tell which state of the unit is meant.
pub(super) fn on_primary(unit: &Unit, step: TransferCommand) -> Command {
    Command::Transfer {
        revision: unit.metadata.revision,
        epoch: unit.status.epoch,
        step,
    }
}

/// Starts or polls a command that must eventually succeed, on whichever replica is the unit's primary. Returns `Done`
/// on success. A failure does not fail the workflow: it is logged in the operation, and the command is repeated.
pub(super) async fn retry_on_primary(
    cluster: &Cluster,
    operation: &mut Operation,
    id: &UnitId,
    step: TransferCommand,
) -> ApiResult<Progress> {
    let unit = cluster.require::<UnitSpec>(id.as_str()).await?;
    let done: Option<()> = retry_for_result(cluster, operation, &unit, step).await?;
    Ok(done.map_or(Progress::Waiting, |()| Progress::Done))
}

/// Starts or polls a command on the unit's primary, and repeats it after each failure, like [`retry_on_primary`].
/// Returns the command's result, or `None` while the step must wait.
pub(super) async fn retry_for_result<T: DeserializeOwned + Send>(
    cluster: &Cluster,
    operation: &mut Operation,
    unit: &Unit,
    step: TransferCommand,
) -> ApiResult<Option<T>> {
    match run_job(
        cluster,
        operation,
        (unit, &unit.status.home),
        on_primary(unit, step),
    )
    .await
    {
        Err(error) if error.0.status < 500 => {
            tasks::repeat(cluster, operation).await?;
            wait(operation, error.0.detail, cluster.now());
            Ok(None)
        }
        result => result,
    }
}

/// Starts or polls a database `command` for the operation's current step, as a task on the host of the unit's replica
/// in `dc`. Returns the command's result, or `None` while the command runs or the replica is unreachable. Fails if the
/// command fails.
pub(super) async fn run_job<T: DeserializeOwned>(
    cluster: &Cluster,
    operation: &mut Operation,
    (unit, dc): (&Unit, &DcId),
    command: Command,
) -> ApiResult<Option<T>> {
    let step = operation.status.step.as_ref().map_or("", |step| &step.name);
    let state = agents::poll(cluster, operation, step, (unit, dc), command).await?;
    Ok(result_or_wait(cluster, operation, state))
}

/// Returns the result of a finished command. If the replica is unreachable, logs the cause in the operation.
fn result_or_wait<T>(cluster: &Cluster, operation: &mut Operation, state: Poll<T>) -> Option<T> {
    match state {
        Poll::Done(result) => Some(result),
        Poll::Running => None,
        Poll::Unreachable(cause) => {
            wait(operation, cause, cluster.now());
            None
        }
    }
}

/// Starts or polls a long command on the unit's primary, like [`run_job`]. After a move or a failover, the command starts
/// over on the new primary.
pub(super) async fn run_on_serving_primary<T: DeserializeOwned + Send>(
    cluster: &Cluster,
    operation: &mut Operation,
    id: &UnitId,
    command: Command,
) -> ApiResult<Option<T>> {
    let unit = cluster.require::<UnitSpec>(id.as_str()).await?;
    if unit.status.phase != Phase::Serving {
        wait(operation, format!("{id} is not serving"), cluster.now());
        return Ok(None);
    }

    let label = format!("epoch {}", unit.status.epoch);
    match agents::poll(
        cluster,
        operation,
        &label,
        (&unit, &unit.status.home),
        command,
    )
    .await
    {
        Ok(state) => Ok(result_or_wait(cluster, operation, state)),
        Err(error) => {
            // A move can have ended the command's session during the poll.
            let status = cluster.require::<UnitSpec>(id.as_str()).await?.status;
            if status.phase == Phase::Serving && status.epoch == unit.status.epoch {
                return Err(error);
            }
            Ok(None)
        }
    }
}

/// Returns the unit, or fails if the unit's `BackupRepository` does not exist.
pub(super) async fn require_repository(cluster: &Cluster, id: &UnitId) -> ApiResult<Unit> {
    let unit = cluster.require::<UnitSpec>(id.as_str()).await?;
    let name = unit.spec.repository();
    if cluster
        .resources
        .get::<BackupRepositorySpec>(name)
        .await?
        .is_none()
    {
        return Err(rejected(format!(
            "{id} has no backups: create the BackupRepository {name}"
        )));
    }

    Ok(unit)
}

/// Deletes a copy from every replica of the unit whose agent is reachable. Returns the data centers of the unreachable
/// replicas, where the copy may remain.
pub(super) async fn delete_everywhere(
    cluster: &Cluster,
    id: &UnitId,
    copy: &str,
    only_incomplete: bool,
) -> ApiResult<Vec<DcId>> {
    let Some(unit) = cluster.resources.get::<UnitSpec>(id.as_str()).await? else {
        return Ok(Vec::new());
    };

    let view = agents::view(cluster, &unit);
    for dc in view.replicas.keys() {
        agents::call::<()>(
            cluster,
            &unit,
            dc,
            Command::DeleteCopy {
                copy: copy.to_owned(),
                only_incomplete,
            },
        )
        .await?;
    }

    Ok(unit
        .spec
        .replicas
        .into_iter()
        .filter(|dc| !view.replicas.contains_key(dc))
        .collect())
}

/// Waits until the repository's lineage includes the backups of the unit's current database, so that a restore of the
/// whole platform would find them.
pub(super) async fn await_lineage(
    ctx: &mut Context,
    operation: &mut Operation,
    unit: &Unit,
) -> Progress {
    match Box::pin(recorder::pending(&ctx.cluster, unit)).await {
        None => Progress::Done,
        Some(reason) => {
            ctx.retry_after = Some(CALL_INTERVAL);
            wait(operation, reason, ctx.cluster.now())
        }
    }
}
