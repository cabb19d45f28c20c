//! The leader's background task that writes a report for each finished operation.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use dujiang_api::operation::{Failover, Operation, OperationSpec};
use dujiang_api::unit::UnitSpec;
use dujiang_api::{Code, DcId, Kind as _, OperationId, Revision};
use dujiang_apiserver::error::{ApiError, ApiResult, chain};
use dujiang_apiserver::operations::Workflows;
use dujiang_apiserver::state::App;
use dujiang_store::resources;
use jiff::Timestamp;

use super::{archive, compose};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Delay after an operation finishes, during which gateways report their cutover statistics.
const SETTLE_DELAY: Duration = Duration::from_secs(4);

/// The recorder's state within one leader term.
#[derive(Default)]
struct Recorder {
    term: Option<Revision>,
    /// Unfinished operations, with the old home's last report before each.
    active: BTreeMap<OperationId, Option<Timestamp>>,
    /// Finished operations without a report, with the time they were queued.
    queue: BTreeMap<OperationId, (Instant, Option<Timestamp>)>,
    /// Recently finished operations that need no further work.
    recorded: BTreeSet<OperationId>,
}

/// Runs until the server stops.
pub(crate) async fn run(app: App) {
    let mut recorder = Recorder::default();
    loop {
        match app.leader.term() {
            None => recorder = Recorder::default(),
            term if term == recorder.term => {
                recorder.scan(&app);
                recorder.flush(&app).await;
            }
            term => match Recorder::load(&app).await {
                Ok(loaded) => recorder = Recorder { term, ..loaded },
                Err(error) => tracing::warn!(error = chain(&error), "cannot list operations"),
            },
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

impl Recorder {
    /// Queues the finished operations for which the previous leader wrote no report.
    async fn load(app: &App) -> dujiang_store::Result<Self> {
        let mut recorder = Self {
            recorded: app.cache().finished.iter().cloned().collect(),
            ..Self::default()
        };
        let reports = app.store().list(archive::PREFIX).await?.entries;
        let reports: BTreeSet<&str> = reports
            .iter()
            .map(|entry| &entry.key[archive::PREFIX.len()..])
            .collect();

        for entry in app.store().list(&OperationSpec::key("")).await?.entries {
            if let Ok(operation) = resources::decode::<OperationSpec>(&entry)
                && operation.status.state.is_finished()
                && !reports.contains(operation.name())
                && let Ok(id) = OperationId::new(operation.name())
            {
                recorder.queue.insert(id, (Instant::now(), None));
            }
        }

        recorder.scan(app);
        Ok(recorder)
    }

    fn scan(&mut self, app: &App) {
        let cache = app.cache();
        for (id, operation) in &cache.operations {
            self.active
                .entry(id.clone())
                .or_insert_with(|| last_home_report(app, operation));
        }

        for id in cache
            .finished
            .iter()
            .filter(|id| !self.recorded.contains(*id))
        {
            self.queue
                .entry(id.clone())
                .or_insert((Instant::now(), self.active.remove(id).flatten()));
        }

        self.active
            .retain(|id, _| cache.operations.contains_key(id));
        self.recorded.retain(|id| cache.finished.contains(id));
    }

    async fn flush(&mut self, app: &App) {
        for (id, (queued, last_report)) in self.queue.clone() {
            if queued.elapsed() < SETTLE_DELAY {
                continue;
            }

            if let Err(ApiError(problem)) = record(app, &id, last_report).await
                && problem.code != Code::AlreadyExists
            {
                tracing::error!(operation = %id, error = problem.detail, "cannot write evidence");
                if problem.code != Code::Internal {
                    continue;
                }
            }

            self.queue.remove(&id);
            self.recorded.insert(id);
        }
    }
}

/// When the old home last reported before a failover. Unknown once it has reported again.
fn last_home_report(app: &App, operation: &Operation) -> Option<Timestamp> {
    let Failover { unit, from } = operation.spec.parse()?;
    let host = app.cache().units.get(&unit)?.status.host_in(&from)?.clone();
    let at = Timestamp::now() - app.observed().agents.get(&host)?.at.elapsed();
    (at <= operation.status.events.first()?.at).then_some(at)
}

async fn record(app: &App, id: &OperationId, last_report: Option<Timestamp>) -> ApiResult<()> {
    let Some(operation) = app.resources.get::<OperationSpec>(id.as_str()).await? else {
        return Ok(());
    };

    if !operation.status.state.is_finished()
        || !app
            .extension::<Workflows>()
            .yields_evidence(&operation.spec.kind)
    {
        return Ok(());
    }

    let mut facts = compose::Observations::default();
    if let Some(id) = operation.spec.unit() {
        let epoch = operation.status.events.last().map(|event| event.epoch);
        let unit = app.resources.get::<UnitSpec>(id.as_str()).await?;
        facts.from = former_home(&operation);
        facts.to = unit
            .filter(|unit| Some(unit.status.epoch) == epoch)
            .map(|unit| unit.status.home);
        facts.last_home_report = last_report.or_else(|| last_home_report(app, &operation));

        let observed = app.observed();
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

    archive::append(app, compose::report(&operation, facts, Timestamp::now())).await?;
    tracing::info!(operation = %id, "evidence written");
    Ok(())
}

fn former_home(operation: &Operation) -> Option<DcId> {
    if let Some(Failover { from, .. }) = operation.spec.parse() {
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
