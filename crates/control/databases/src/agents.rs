//! Reads what the hosts of a unit's replicas report, and runs database commands on those hosts as tasks.

use std::collections::BTreeMap;
use std::future::pending;

use dujiang_api::backup::BackupRepositorySpec;
use dujiang_api::operation::Operation;
use dujiang_api::unit::import::{DatabaseImport, DatabaseImportStage};
use dujiang_api::unit::{Phase, Unit, UnitSpec};
use dujiang_assignment::{TaskState, Work};
use dujiang_control_core::Cluster;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_database::command::Command;
use dujiang_database::replication::{LinkStatus, ReplicationReport, ReplicationState};
use dujiang_database::report::{DatabaseReport, DatabaseView};
use dujiang_database::schema::SchemaState;
use dujiang_hosts::{tasks, work_report};
use dujiang_types::{Code, DcId, HostId, UnitId};
use futures_util::{StreamExt as _, stream};
use serde::de::DeserializeOwned;

const CONCURRENT_REQUESTS: usize = 128;

/// The state of a database command that was sent to a replica's host: done with its result, still running, or waiting
/// for an unreachable replica.
pub(crate) enum Poll<T> {
    Done(T),
    Running,
    /// The replica is unreachable, and the value gives the cause. The command continues or restarts once the agent and
    /// its replica are back.
    Unreachable(String),
}

/// Creates the 409 error for a replica that does not respond. The error invites a retry, because the host may only be busy.
pub(crate) fn unresponsive(detail: String) -> ApiError {
    ApiError::retry_after(1, Code::Rejected, detail)
}

/// Whether `error` is a rejection that invites a retry, as [`unresponsive`] creates.
pub(crate) fn is_unresponsive(error: &ApiError) -> bool {
    error.0.code == Code::Rejected && error.0.retry_after.is_some()
}

/// Returns the host of the unit's replica in `dc`, and the work that makes that host's agent run `command`. Fails if
/// the unit has no replica there.
fn task_for<'a>(unit: &'a Unit, dc: &DcId, command: Command) -> ApiResult<(&'a HostId, Work)> {
    let host = unit
        .status
        .host_in(dc)
        .ok_or_else(|| rejected(format!("{} has no replica in {dc}", unit.name())))?;
    let unit = UnitId::new(unit.id()).map_err(ApiError::internal)?;

    Ok((host, Work::Database { unit, command }))
}

fn interpret<T: DeserializeOwned>(unit: &Unit, dc: &DcId, state: TaskState) -> ApiResult<Poll<T>> {
    let name = unit.name();
    match state {
        TaskState::Succeeded(result) => serde_json::from_value(result)
            .map(Poll::Done)
            .map_err(ApiError::internal),
        TaskState::Running(_) => Ok(Poll::Running),
        TaskState::Blocked(cause) => Ok(Poll::Unreachable(format!("{name} in {dc}: {cause}"))),
        TaskState::Failed(cause) => Err(rejected(format!("{name} in {dc}: {cause}"))),
    }
}

/// Starts or polls an operation's command at the replica in `dc`; see [`tasks::poll`]. Fails with the command's error.
pub(crate) async fn poll<T: DeserializeOwned>(
    cluster: &Cluster,
    operation: &Operation,
    label: &str,
    (unit, dc): (&Unit, &DcId),
    command: Command,
) -> ApiResult<Poll<T>> {
    let (host, work) = task_for(unit, dc, command)?;
    interpret(
        unit,
        dc,
        Box::pin(tasks::poll(cluster, operation, label, host, work)).await?,
    )
}

/// Runs a short command that is safe to repeat on the unit's replica in `dc`; see [`tasks::call`]. Fails with the
/// command's error. A timeout is no error, and returns `Running`. An unreachable replica returns `Unreachable`.
pub(crate) async fn try_call<T: DeserializeOwned>(
    cluster: &Cluster,
    unit: &Unit,
    dc: &DcId,
    command: Command,
) -> ApiResult<Poll<T>> {
    let (host, work) = task_for(unit, dc, command)?;
    interpret(
        unit,
        dc,
        Box::pin(tasks::call(cluster, &unit.key(), host, work)).await?,
    )
}

/// Runs a short command on a replica like [`try_call`], but also fails if the command is still running or the replica
/// is unreachable.
pub(crate) async fn call<T: DeserializeOwned>(
    cluster: &Cluster,
    unit: &Unit,
    dc: &DcId,
    command: Command,
) -> ApiResult<T> {
    match try_call(cluster, unit, dc, command).await? {
        Poll::Done(result) => Ok(result),
        Poll::Running => Err(unresponsive(format!(
            "{} in {dc} did not respond in time",
            unit.name()
        ))),
        Poll::Unreachable(cause) => Err(unresponsive(cause)),
    }
}

/// Assembles the state of a unit's database, such as versions, backups and copies, from the latest reports of its
/// replicas. The replicas of hosts that do not report are missing.
pub(crate) fn view(cluster: &Cluster, unit: &Unit) -> DatabaseView {
    let id = UnitId::new(unit.id()).ok();
    let replicas = unit.status.placement.iter().filter_map(|(dc, placement)| {
        let report = work_report(cluster, &placement.host)?;
        Some((dc.clone(), report.databases.get(id.as_ref()?)?.clone()))
    });

    let repository = unit.spec.repository();
    let has_repository = cluster
        .unguarded_snapshot()
        .get::<BackupRepositorySpec>(repository)
        .is_some();

    DatabaseView {
        application: unit.spec.application.clone(),
        home: unit.status.home.clone(),
        slots: unit.spec.slots.clone(),
        peer: unit.status.link().map(|link| link.peer.clone()),
        replication: link_status(cluster, unit),
        repository: has_repository.then(|| repository.to_owned()),
        replicas: replicas.collect(),
    }
}

/// What the unit's primary has last reported about its logical replication, which upgrades, splits and imports use.
/// `None` if there is no such report.
fn replication_report(cluster: &Cluster, unit: &Unit) -> Option<ReplicationReport> {
    let id = UnitId::new(unit.id()).ok()?;
    let report = work_report(cluster, unit.status.host_in(&unit.status.home)?)?;
    report.databases.get(&id)?.replication
}

/// Returns the state of the logical replication between a unit and the source of its import, as the unit's primary
/// reports it. `None` after a rollback.
fn import_status(cluster: &Cluster, unit: &Unit, import: &DatabaseImport) -> Option<LinkStatus> {
    if import.stage == DatabaseImportStage::RolledBack {
        return None;
    }
    if import.stage == DatabaseImportStage::Abandoned || import.epoch != unit.status.epoch {
        return Some(LinkStatus::FAILED);
    }

    let reported = replication_report(cluster, unit).and_then(|report| report.slot);
    Some(reported.unwrap_or(LinkStatus {
        state: ReplicationState::Unknown,
        lag_bytes: None,
    }))
}

/// Returns the state of the logical replication between a unit and its peer or import source, or `None` if the unit has
/// neither. Of two linked units, the unit with slots is the publisher.
pub(crate) fn link_status(cluster: &Cluster, unit: &Unit) -> Option<LinkStatus> {
    if let Some(import) = unit.status.import() {
        return import_status(cluster, unit, import);
    }

    let link = unit.status.link()?;
    let cache = cluster.unguarded_snapshot();
    let peer = cache.get::<UnitSpec>(link.peer.as_str());
    let is_current =
        |end: &Unit| end.status.link().and_then(|link| link.epoch) == Some(end.status.epoch);
    let Some(peer) = peer.filter(|peer| is_current(unit) && is_current(peer)) else {
        return Some(LinkStatus::FAILED);
    };

    let own = replication_report(cluster, unit).unwrap_or_default();
    let other = replication_report(cluster, peer).unwrap_or_default();
    Some(if unit.spec.slots.is_empty() {
        LinkStatus::between(other, own)
    } else {
        LinkStatus::between(own, other)
    })
}

/// Returns the database report of the unit's primary, or `None` if there is no report from after the primary saw the
/// unit's current revision. An earlier report may describe a database that has been replaced.
pub(crate) fn current_report(cluster: &Cluster, unit: &Unit) -> Option<DatabaseReport> {
    view(cluster, unit)
        .replicas
        .remove(&unit.status.home)
        .filter(|report| report.revision >= unit.metadata.revision)
}

/// The PostgreSQL version that the unit's primary runs.
pub(crate) fn running_version(cluster: &Cluster, unit: &Unit) -> ApiResult<String> {
    let mut view = view(cluster, unit);
    let version = view
        .replicas
        .remove(&view.home)
        .and_then(|report| report.version);
    version.ok_or_else(|| unresponsive(format!("the primary of {} does not respond", unit.name())))
}

/// Names a serving unit whose agent has not inspected its database since an upgrade exchanged the two databases. The
/// next upgrade or rollback needs both versions, and would be refused.
pub(crate) fn missing_version(cluster: &Cluster, units: [&Unit; 2]) -> Option<String> {
    let unit = units.into_iter().find(|unit| {
        unit.status.phase == Phase::Serving && running_version(cluster, unit).is_err()
    })?;

    let name = unit.name();
    Some(format!(
        "{name} has not reported its PostgreSQL version yet"
    ))
}

/// Chooses the data center for work that should not load the primary: a reachable standby, preferably in the home's
/// region, or else the home.
pub(crate) fn worker(unit: &Unit, view: &DatabaseView) -> ApiResult<DcId> {
    let region = |dc: &DcId| {
        unit.status
            .placement
            .get(dc)
            .map(|placement| &placement.region)
    };
    let dc = view
        .replicas
        .keys()
        .filter(|dc| !unit.status.is_stand_in(dc))
        .min_by_key(|dc| (**dc == view.home, region(dc) != region(&view.home)));

    dc.cloned().ok_or_else(|| {
        rejected(format!(
            "no agent of {} is reachable; see `dujiang status`",
            unit.name()
        ))
    })
}

/// Asks the primary of each of an application's units for its schema and applied migrations. A unit whose primary does
/// not answer gets an error instead. Units without slots are skipped.
pub async fn schema_states(
    cluster: &Cluster,
    application: &str,
) -> BTreeMap<UnitId, ApiResult<SchemaState>> {
    let cache = cluster.unguarded_snapshot();
    let mut units = BTreeMap::<&UnitId, &Unit>::new();
    for (id, unit) in &cache.units {
        if unit.spec.application.as_str() == application && !unit.spec.slots.is_empty() {
            units.insert(id, unit);
        }
    }

    call_primaries(cluster, &units, &Command::InspectSchema, pending::<()>()).await
}

/// Runs a short command on the primaries of `units` concurrently, like [`call`]. The result lacks the units that have
/// not answered when `deadline` completes.
pub(crate) async fn call_primaries<T: DeserializeOwned + Send>(
    cluster: &Cluster,
    units: &BTreeMap<&UnitId, &Unit>,
    command: &Command,
    deadline: impl Future<Output = ()> + Send,
) -> BTreeMap<UnitId, ApiResult<T>> {
    let ask = async |id: &UnitId, unit: &Unit| {
        let answer = call::<T>(cluster, unit, &unit.status.home, command.clone()).await;
        (id.clone(), answer)
    };

    let requests: Vec<_> = units.iter().map(|(id, unit)| ask(id, unit)).collect();
    stream::iter(requests)
        .buffer_unordered(CONCURRENT_REQUESTS)
        .take_until(deadline)
        .collect()
        .await
}
