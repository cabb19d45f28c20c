//! Checks and steps that several database workflows share.

use std::time::Duration;

use dujiang_api::backup::BackupRepositorySpec;
use dujiang_api::operation::Operation;
use dujiang_api::unit::{Phase, Unit, UnitSpec};
use dujiang_control_core::Cluster;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::operations::{Context, wait};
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
    match agents::poll(cluster, operation, step, (unit, dc), command).await? {
        Poll::Done(result) => return Ok(Some(result)),
        Poll::Running => {}
        Poll::Unreachable(cause) => {
            wait(operation, cause, cluster.now());
        }
    }

    Ok(None)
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
        Ok(Poll::Done(result)) => return Ok(Some(result)),
        Ok(Poll::Running) => {}
        Ok(Poll::Unreachable(cause)) => {
            wait(operation, cause, cluster.now());
        }
        Err(error) => {
            // A move can have ended the command's session during the poll.
            let status = cluster.require::<UnitSpec>(id.as_str()).await?.status;
            if status.phase == Phase::Serving && status.epoch == unit.status.epoch {
                return Err(error);
            }
        }
    }

    Ok(None)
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
