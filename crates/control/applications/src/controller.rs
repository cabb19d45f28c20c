//! The rollout controller: feeds the reports of agents and gateways to the state machine, and stores its result.
//!
//! It alone decides which revisions of an application run and serve, from the spec and the `Rollout`.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use dujiang_api::instances::{ApplicationStatus, UPDATED};
use dujiang_api::operation::OperationSpec;
use dujiang_api::platform::{Application, ApplicationSpec};
use dujiang_api::rollout::RolloutSpec;
use dujiang_api::unit::UnitSpec;
use dujiang_api::{Condition, ConditionStatus, DcId, Kind as _};
use dujiang_apiserver::error::ApiResult;
use dujiang_apiserver::{App, admission};
use dujiang_cache::transaction;
use jiff::Timestamp;
use serde_json::json;

use crate::canary;
use crate::rollout::{self, HostState};

const INTERVAL: Duration = Duration::from_millis(200);

pub(crate) async fn run(app: App) -> ApiResult<Infallible> {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let cache = app.cache();
        for id in cache.applications.keys() {
            match reconcile(&app, id.as_str()).await {
                Err(error) if error.0.code == dujiang_api::Code::RevisionConflict => {}
                result => result?,
            }
        }
    }
}

async fn reconcile(app: &App, id: &str) -> ApiResult<()> {
    let cache = app.cache();
    let Some(stored) = cache.get::<ApplicationSpec>(id) else {
        return Ok(());
    };

    let wanted = cache.get::<RolloutSpec>(id);
    if let Some(wanted) = wanted {
        // An operation can end without its undo, as when the store is restored.
        let operation = cache.get::<OperationSpec>(&wanted.spec.operation);
        if operation.is_none_or(|operation| operation.status.state.is_finished()) {
            let _ = app
                .store()
                .delete_if(&wanted.key(), wanted.metadata.revision)
                .await?;
            return Ok(());
        }
    }

    let has_canary = wanted.is_some() || stored.status.canary.is_some();
    if rollout::is_complete(stored) && !has_canary && stored.spec.image.is_none() {
        return Ok(());
    }

    let hosts = observe(app, stored);
    let mut application = stored.clone();
    canary::apply(&mut application, wanted.map(|wanted| &wanted.spec), |dc| {
        hosts.contains_key(dc)
    });
    if !rollout::is_complete(&application) {
        application.status = next_status(app, &application, &hosts).await?;
    }
    rollout::update_endpoints(&mut application.status, &hosts);

    if application.status != stored.status {
        let reason = application
            .status
            .conditions
            .first()
            .map(|condition| condition.reason.as_str());
        tracing::info!(application = id, reason, "rollout changed");
        app.save(application).await?;
    }
    Ok(())
}

/// Advances the rollout by one step, unless the application lacks a database that cannot be created.
async fn next_status(
    app: &App,
    application: &Application,
    hosts: &BTreeMap<DcId, Vec<HostState>>,
) -> ApiResult<ApplicationStatus> {
    let has_unit = app
        .cache()
        .units
        .values()
        .any(|unit| unit.spec.application.as_str() == application.id());
    let created = if application.spec.database && !has_unit && !application.spec.suspended {
        create_unit(app, application).await
    } else {
        Ok(())
    };

    let now = Timestamp::now();
    let reason = match created {
        Ok(()) => return Ok(rollout::advance(application, hosts, now)),
        Err(error) if error.0.status >= 500 => return Err(error),
        Err(error) => format!("cannot create the database: {}", error.0.detail),
    };

    let mut status = application.status.clone();
    let previous = status
        .conditions
        .first()
        .filter(|condition| condition.reason == reason);
    let since = previous.map_or(now, |condition| condition.since);
    status.conditions = vec![Condition {
        kind: UPDATED.to_owned(),
        status: ConditionStatus::False,
        reason,
        since,
    }];
    status.observed_generation = application.metadata.generation;

    Ok(status)
}

/// Creates the application's only unit, unless the cache is outdated and it has one.
async fn create_unit(app: &App, application: &Application) -> ApiResult<()> {
    let name = application.name();
    let replicas = &application.spec.data_centers;
    transaction(|| async {
    if app
        .resources
        .list::<UnitSpec>()
        .await?
        .iter()
        .any(|unit| unit.spec.application.as_str() == name)
    {
        return Ok(());
    }

    let spec = json!({"application": name, "home": replicas.first(), "replicas": replicas, "slots": ["0-16383"], "durability": "synchronous"});
    admission::create(app, UnitSpec::PLURAL, name, &json!({"spec": spec})).await
    })
    .await
}

/// The reporting hosts by data center, each with the application's instances.
fn observe(app: &App, application: &Application) -> BTreeMap<DcId, Vec<HostState>> {
    let table = app.routing_version();
    let observed = app.observed();
    let mut hosts = BTreeMap::<_, Vec<_>>::new();
    for (name, agent) in observed
        .agents
        .iter()
        .filter(|(_, it)| app.age_ms(it.at) <= app.timing().fresh_ms)
    {
        let gateway = observed
            .gateways
            .get(name)
            .filter(|seen| app.age_ms(seen.at) <= app.timing().gateway_alive_ms());
        let instances = agent
            .report
            .instances
            .iter()
            .filter_map(|(instance, report)| {
                let number = instance
                    .strip_prefix(application.name())?
                    .strip_prefix('-')?
                    .parse()
                    .ok()?;
                Some((number, report.clone()))
            });

        hosts
            .entry(agent.report.dc.clone())
            .or_default()
            .push(HostState {
                name: name.clone(),
                instances: instances.collect(),
                has_current_routes: gateway.is_none_or(|seen| seen.report.table >= table),
            });
    }

    hosts
}
