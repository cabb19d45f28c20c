//! The rollout controller: feeds the reports of agents and gateways to the state machine, and stores its result.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use dujiang_api::instances::UPDATED;
use dujiang_api::platform::{Application, ApplicationSpec};
use dujiang_api::unit::UnitSpec;
use dujiang_api::{Condition, ConditionStatus, DcId, Kind as _};
use dujiang_apiserver::error::ApiResult;
use dujiang_apiserver::{App, admission};
use dujiang_cache::transaction;
use jiff::Timestamp;
use serde_json::json;

use crate::rollout::{self, HostState};

const INTERVAL: Duration = Duration::from_millis(200);

pub(crate) async fn run(app: App) -> ApiResult<Infallible> {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let cache = app.cache();
        for cached in cache.applications.values().filter(|application| {
            !rollout::is_complete(application) || application.spec.image.is_some()
        }) {
            let hosts = observe(&app, cached);
            let mut status = cached.status.clone();
            if !rollout::is_complete(cached) {
                let has_unit = cache
                    .units
                    .values()
                    .any(|unit| unit.spec.application.as_str() == cached.name());
                let created = if cached.spec.database && !has_unit && !cached.spec.suspended {
                    create_unit(&app, cached).await
                } else {
                    Ok(())
                };

                match created {
                    Ok(()) => status = rollout::advance(cached, &hosts, Timestamp::now()),
                    Err(error) if error.0.status >= 500 => return Err(error),
                    Err(error) => {
                        let reason = format!("cannot create the database: {}", error.0.detail);
                        let since = status
                            .conditions
                            .first()
                            .filter(|condition| condition.reason == reason)
                            .map_or_else(Timestamp::now, |condition| condition.since);
                        status.conditions = vec![Condition {
                            kind: UPDATED.to_owned(),
                            status: ConditionStatus::False,
                            reason,
                            since,
                        }];
                        status.observed_generation = cached.metadata.generation;
                    }
                }
            }

            rollout::update_endpoints(&mut status, &hosts);
            if status == cached.status {
                continue;
            }

            let stored = app.resources.get::<ApplicationSpec>(cached.name()).await?;
            if let Some(stored) =
                stored.filter(|stored| stored.metadata.revision == cached.metadata.revision)
            {
                let reason = status
                    .conditions
                    .first()
                    .map(|condition| condition.reason.as_str());
                tracing::info!(application = stored.name(), reason, "rollout changed");
                match app.save(Application { status, ..stored }).await {
                    Err(error) if error.0.code == dujiang_api::Code::RevisionConflict => {}
                    result => drop(result?),
                }
            }
        }
    }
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
