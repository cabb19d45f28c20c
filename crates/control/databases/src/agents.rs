//! Requests to the agents of a unit's replicas: their reports, and jobs.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::time::Duration;

use axum::http::Method;
use dujiang_api::backup::BackupRepositorySpec;
use dujiang_api::unit::Unit;
use dujiang_api::{Code, DcId, HostId, UnitId};
use dujiang_apiserver::error::{ApiError, ApiResult};
use dujiang_apiserver::proxy;
use dujiang_apiserver::state::App;
use dujiang_database::command::{Command, JobRequest, JobState};
use dujiang_database::report::{DatabaseReport, DatabaseView};
use dujiang_database::schema::SchemaState;
use futures_util::{StreamExt as _, stream};
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::time::timeout;

/// Reports come from an agent's memory.
const REPORT_TIMEOUT: Duration = Duration::from_millis(1_500);
pub(crate) const CONCURRENT_REQUESTS: usize = 32;
/// For a command that a request or one attempt at a step waits for.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);

/// The state of a job after one poll.
pub(crate) enum Poll<T> {
    Done(T),
    Running,
    /// The job continues or restarts once the agent is back.
    Unreachable(String),
}

pub(crate) fn rejected(detail: impl Display) -> ApiError {
    ApiError::new(Code::Rejected, detail.to_string())
}

/// Starts or polls a job at the replica in `dc`. Fails with the job's error.
pub(crate) async fn poll<T: DeserializeOwned>(
    app: &App,
    unit: &Unit,
    dc: &DcId,
    request: &JobRequest,
) -> ApiResult<Poll<T>> {
    let name = unit.id();
    let host = unit
        .status
        .host_in(dc)
        .and_then(|host| app.cache().hosts.get(host).cloned());
    let host = host.ok_or_else(|| rejected(format!("{name} has no replica in {dc}")))?;
    let path = format!("/v1/units/{name}/jobs");
    let body = json!(request);
    let state = match proxy::to_agent(app, &host.spec, Method::POST, &path, Some(&body)).await {
        Ok(response) => response.json().await.map_err(|error| error.to_string()),
        Err(cause) => Err(cause),
    };

    match state {
        Ok(JobState::Succeeded(result)) => serde_json::from_value(result)
            .map(Poll::Done)
            .map_err(ApiError::internal),
        Ok(JobState::Running) => Ok(Poll::Running),
        Ok(JobState::Failed(cause)) => Err(rejected(format!("{name} in {dc}: {cause}"))),
        Err(cause) => Ok(Poll::Unreachable(format!("{name} in {dc}: {cause}"))),
    }
}

/// Runs a short command to its end.
pub(crate) async fn call<T: DeserializeOwned>(
    app: &App,
    unit: &Unit,
    dc: &DcId,
    command: Command,
) -> ApiResult<T> {
    let request = JobRequest {
        id: uuid::Uuid::new_v4().to_string(),
        command,
    };
    let outcome = async {
        loop {
            match poll(app, unit, dc, &request).await? {
                Poll::Done(result) => return Ok(result),
                Poll::Running => {}
                Poll::Unreachable(cause) => return Err(rejected(cause)),
            }
        }
    };

    let late = |_| {
        rejected(format!(
            "{} in {dc} did not respond within {CALL_TIMEOUT:?}",
            unit.name()
        ))
    };
    timeout(CALL_TIMEOUT, outcome).await.map_err(late)?
}

/// The databases of these units, as far as their agents respond.
pub(crate) async fn views(app: &App, units: &[Unit]) -> ApiResult<BTreeMap<UnitId, DatabaseView>> {
    let repositories = app.resources.list::<BackupRepositorySpec>().await?;
    let hosts: BTreeSet<HostId> = units
        .iter()
        .flat_map(|unit| {
            unit.status
                .placement
                .values()
                .map(|placement| placement.host.clone())
        })
        .collect();

    let requests: Vec<_> = hosts
        .into_iter()
        .map(|host| read_reports(app, host))
        .collect();
    let responses = stream::iter(requests)
        .buffer_unordered(CONCURRENT_REQUESTS)
        .collect::<Vec<_>>()
        .await;
    let reports: BTreeMap<_, _> = responses.into_iter().flatten().collect();

    let view = |unit: &Unit| {
        let id = UnitId::new(unit.id()).ok()?;
        let placements = unit.status.placement.iter();
        let replicas = placements
            .filter_map(|(dc, it)| Some((dc.clone(), reports.get(&it.host)?.get(&id)?.clone())));
        let view = DatabaseView {
            application: unit.spec.application.clone(),
            home: unit.status.home.clone(),
            slots: unit.spec.slots.clone(),
            peer: unit.status.link().map(|link| link.peer.clone()),
            repository: repositories
                .iter()
                .map(|repository| repository.name().to_owned())
                .find(|name| name == unit.spec.repository()),
            replicas: replicas.collect(),
        };

        Some((id, view))
    };

    Ok(units.iter().filter_map(view).collect())
}

/// The database of one unit.
pub(crate) async fn view(app: &App, unit: &Unit) -> ApiResult<DatabaseView> {
    let view = views(app, std::slice::from_ref(unit))
        .await?
        .into_values()
        .next();
    view.ok_or_else(|| ApiError::not_found("Unit", unit.id()))
}

/// The PostgreSQL version that the unit's primary runs.
pub(crate) async fn running_version(app: &App, unit: &Unit) -> ApiResult<String> {
    let mut view = view(app, unit).await?;
    let version = view
        .replicas
        .remove(&view.home)
        .and_then(|report| report.version);
    version.ok_or_else(|| rejected(format!("the primary of {} does not respond", unit.name())))
}

async fn read_reports(
    app: &App,
    name: HostId,
) -> Option<(HostId, BTreeMap<UnitId, DatabaseReport>)> {
    let host = app
        .cache()
        .hosts
        .get(&name)
        .filter(|_| app.is_reporting(&name))?
        .spec
        .clone();
    let read = async {
        proxy::to_agent(app, &host, Method::GET, "/v1/databases", None)
            .await
            .ok()?
            .json()
            .await
            .ok()
    };

    Some((name, timeout(REPORT_TIMEOUT, read).await.ok()??))
}

/// The data center for work that should not load the primary: that of a reachable standby, or else the home.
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
        .min_by_key(|dc| (**dc == view.home, region(dc) != region(&view.home)));

    dc.cloned().ok_or_else(|| {
        rejected(format!(
            "no agent of {} is reachable; see `dujiang status`",
            unit.name()
        ))
    })
}

/// The schema of each of an application's units, or why it is unknown.
pub async fn schema_states(
    app: &App,
    application: &str,
) -> BTreeMap<UnitId, Result<SchemaState, String>> {
    let inspect = async |id: &UnitId, unit: &Unit| {
        let state = call(app, unit, &unit.status.home, Command::InspectSchema).await;
        (id.clone(), state.map_err(|error| error.0.detail))
    };
    let cache = app.cache();
    let units = cache
        .units
        .iter()
        .filter(|(_, it)| it.spec.application.as_str() == application && !it.spec.slots.is_empty());

    let requests: Vec<_> = units.map(|(id, unit)| inspect(id, unit)).collect();
    stream::iter(requests)
        .buffer_unordered(CONCURRENT_REQUESTS)
        .collect()
        .await
}
