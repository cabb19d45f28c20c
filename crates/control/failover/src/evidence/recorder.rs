//! The evidence controller: writes a report for each finished operation.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use dujiang_api::operation::{Failover, Operation, OperationSpec, RestartPrimary};
use dujiang_api::unit::UnitSpec;
use dujiang_control_core::Cluster;
use dujiang_control_core::controller::{Action, Controller, Event, Queue, SINGLETON, Settings};
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::operations::Workflows;
use dujiang_service::lock;
use dujiang_types::{Code, DcId, OperationId, Revision, UnitId};
use jiff::Timestamp;

use super::{compose, reports};

/// The delay between the end of an operation and the writing of its report, so that gateways can first send their
/// cutover statistics.
const SETTLE_DELAY: Duration = Duration::from_secs(4);

const NAME: &str = "evidence";
/// The settings of the evidence controller, which writes one report at a time. All reports form one hash chain, so
/// concurrent writes would only conflict.
pub(crate) const SETTINGS: Settings = Settings::new(NAME).tolerating_unreadable().concurrency(1);

pub(crate) struct Recorder {
    /// The store revision at which this controller started. Operations that finish later cause an event; earlier
    /// operations are found by `queue_backlog`.
    started: Revision,
    /// The time of the old home's last report before each election, keyed by operation id. The time is saved here
    /// because the observed state overwrites it when the old home reports again.
    last_home_reports: Mutex<BTreeMap<String, Timestamp>>,
}

impl Recorder {
    pub(crate) fn new(cluster: &Cluster) -> Self {
        Self {
            started: cluster.unguarded_snapshot().revision,
            last_home_reports: Mutex::default(),
        }
    }
}

impl Controller for Recorder {
    fn watch(&self, cluster: &Cluster, event: &Event, queue: &mut Queue) {
        if event.is_resync() {
            queue.add_after(SINGLETON, SETTLE_DELAY);
        }

        let Some(operation) = event.written::<OperationSpec>() else {
            return;
        };
        if let Some(at) = last_home_report(cluster, operation) {
            lock(&self.last_home_reports).insert(operation.id().to_owned(), at);
        }
        if operation.status.state.is_finished() {
            queue.add_after(operation.id(), SETTLE_DELAY);
        }
    }

    async fn reconcile(&self, cluster: &Cluster, key: &str) -> ApiResult<Action> {
        if key == SINGLETON {
            return queue_backlog(cluster, self.started).await;
        }

        let id = OperationId::new(key).map_err(ApiError::internal)?;
        let last_report = lock(&self.last_home_reports).get(key).copied();
        if let Err(error) = record(cluster, &id, last_report).await
            && error.0.code != Code::AlreadyExists
        {
            return Err(error);
        }

        lock(&self.last_home_reports).remove(key);
        Ok(Action::Done)
    }
}

/// Queues for the evidence controller the operations that had finished by the store `revision`, but have no signed
/// report. A new leader thus writes the reports that an earlier leader has missed.
async fn queue_backlog(cluster: &Cluster, revision: Revision) -> ApiResult<Action> {
    let reports = cluster.store().list(reports::PREFIX).await?.entries;
    let reported: BTreeSet<&str> = reports
        .iter()
        .map(|entry| &entry.key[reports::PREFIX.len()..])
        .collect();

    let workflows = cluster.extension::<Workflows>();
    for operation in cluster.unguarded_snapshot().list::<OperationSpec>() {
        if operation.status.state.is_finished()
            && workflows.yields_evidence(&operation.spec.kind)
            && operation.metadata.revision <= revision
            && !reported.contains(operation.id())
        {
            cluster.events.trigger(NAME, operation.id());
        }
    }

    Ok(Action::Done)
}

/// The unit and its previous home, if `operation` records an election.
fn election_of(operation: &Operation) -> Option<(UnitId, DcId)> {
    if let Some(Failover { unit, from }) = operation.spec.parse() {
        return Some((unit, from));
    }

    let RestartPrimary { unit, dc } = operation.spec.parse()?;
    Some((unit, dc))
}

/// The time at which the old home last reported before an election. Returns `None` for other operations, and once the
/// old home has reported again.
fn last_home_report(cluster: &Cluster, operation: &Operation) -> Option<Timestamp> {
    let (unit, from) = election_of(operation)?;
    let host = cluster
        .unguarded_snapshot()
        .units
        .get(&unit)?
        .status
        .host_in(&from)?
        .clone();
    let at = cluster.now()
        - cluster
            .clock
            .since(cluster.observed().agents.get(&host)?.at);
    (at <= operation.status.events.first()?.at).then_some(at)
}

async fn record(
    cluster: &Cluster,
    id: &OperationId,
    last_report: Option<Timestamp>,
) -> ApiResult<()> {
    let Some(operation) = cluster.resources.get::<OperationSpec>(id.as_str()).await? else {
        return Ok(());
    };

    if !operation.status.state.is_finished()
        || !cluster
            .extension::<Workflows>()
            .yields_evidence(&operation.spec.kind)
    {
        return Ok(());
    }

    let mut facts = compose::Observations::default();
    if let Some(id) = operation.spec.unit() {
        let epoch = operation.status.events.last().map(|event| event.epoch);
        let unit = cluster.resources.get::<UnitSpec>(id.as_str()).await?;
        facts.from = former_home(&operation);
        facts.to = unit
            .filter(|unit| Some(unit.status.epoch) == epoch)
            .map(|unit| unit.status.home);
        facts.last_home_report = last_report.or_else(|| last_home_report(cluster, &operation));

        let observed = cluster.observed();
        facts.transitions = observed.transitions.of(&id);
        for (host, gateway) in &observed.gateways {
            let stats = gateway
                .report
                .cutovers
                .get(&id)
                .filter(|stats| Some(stats.epoch) == epoch);
            facts
                .cutovers
                .extend(stats.map(|stats| (host.clone(), stats.clone())));
        }
    }

    reports::append(cluster, compose::report(&operation, facts, cluster.now())).await?;
    tracing::info!(operation = %id, "evidence written");
    Ok(())
}

fn former_home(operation: &Operation) -> Option<DcId> {
    if let Some((_, from)) = election_of(operation) {
        return Some(from);
    }

    let mut events = operation.status.events.iter();
    DcId::new(events.find_map(|event| {
        event
            .name
            .strip_prefix("promoting (from ")?
            .strip_suffix(')')
    })?)
    .ok()
}
