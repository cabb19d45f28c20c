//! The rollout controller: feeds the reports of agents and gateways to the rollout state machine, and stores the
//! result.
//!
//! Only this controller decides which revisions of an application run and serve. Its inputs are the application's spec
//! and its `Rollout`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use dujiang_api::application::instances::{ApplicationStatus, UPDATED};
use dujiang_api::application::{Application, ApplicationSpec};
use dujiang_api::operation::OperationSpec;
use dujiang_api::unit::UnitSpec;
use dujiang_api::{Condition, ConditionStatus, Kind as _};
use dujiang_control_core::cache::transaction;
use dujiang_control_core::conditions;
use dujiang_control_core::controller::{Action, Controller, Event, Queue};
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::initial_unit::initial_unit;
use dujiang_control_core::{Cluster, admission, deletion};
use dujiang_release::rollout::RolloutSpec;
use dujiang_service::lock;
use dujiang_types::DcId;
use dujiang_types::shadow::is_shadow;
use jiff::Timestamp;

use crate::rollout::{self, HostState};
use crate::{canary, instance_faults};

/// The delay between a host's report and the next rollout pass, so that one pass handles all reports within this time.
const REPORT_DELAY: Duration = Duration::from_millis(100);
/// Without reports, a rollout is checked at this interval for its readiness timeout and for hosts that have fallen silent.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Rollouts {
    /// The ids of the applications whose rollout waits for hosts. The next report of any agent or gateway queues them
    /// for another pass.
    waiting: Mutex<BTreeSet<String>>,
}

impl Rollouts {
    async fn next_status(
        &self,
        cluster: &Cluster,
        application: &Application,
        hosts: &BTreeMap<DcId, Vec<HostState>>,
    ) -> ApiResult<ApplicationStatus> {
        if is_settled(application, hosts) {
            return Ok(application.status.clone());
        }

        let has_unit = cluster
            .unguarded_snapshot()
            .referring::<UnitSpec>(&application.key())
            .next()
            .is_some();
        if application.spec.database && !has_unit && application.is_active() {
            match create_unit(cluster, application).await {
                Ok(()) => {}
                Err(error) if error.0.status >= 500 => return Err(error),
                Err(error) => {
                    return Ok(without_database(
                        application,
                        &error.0.detail,
                        cluster.now(),
                    ));
                }
            }
        }

        Ok(rollout::advance(application, hosts, cluster.now()))
    }
}

impl Controller for Rollouts {
    fn watch(&self, cluster: &Cluster, event: &Event, queue: &mut Queue) {
        if let Event::AgentReport(host) = event
            && let Some(agent) = cluster.observed().agents.get(host)
        {
            for (instance, report) in &agent.report.instances {
                if (report.settings_failure.is_some() || instance_faults::is_faulty(report))
                    && let Some((application, _)) = instance.rsplit_once('-')
                {
                    lock(&self.waiting).insert(application.to_owned());
                }
            }
        }

        let changed = event.changed::<ApplicationSpec>().and_then(|id| {
            let cache = cluster.unguarded_snapshot();
            cache
                .get::<ApplicationSpec>(id)
                .map(instance_faults::has_crash_loop)
        });
        let previous = event.previous::<ApplicationSpec>();
        if event.is_resync()
            || changed == Some(true)
            || previous.is_some_and(instance_faults::has_crash_loop)
        {
            instance_faults::publish(cluster);
        }

        match event {
            Event::Resync => queue.add_all(cluster.unguarded_snapshot().applications.keys()),
            Event::Changed(_) => {
                queue.add_all(event.changed::<ApplicationSpec>());
                queue.add_all(event.changed::<RolloutSpec>());
            }
            Event::AgentReport(_) | Event::GatewayReport(_) => {
                let waiting = std::mem::take(&mut *lock(&self.waiting));
                for id in waiting {
                    queue.add_after(id, REPORT_DELAY);
                }
            }
        }
    }

    async fn reconcile(&self, cluster: &Cluster, id: &str) -> ApiResult<Action> {
        let cache = cluster.unguarded_snapshot();
        let Some(stored) = cache.get::<ApplicationSpec>(id) else {
            return Ok(Action::Done);
        };

        let wanted = cache.get::<RolloutSpec>(id);
        if let Some(wanted) = wanted {
            // An operation can end without its undo, as when the store is restored.
            let operation = cache.get::<OperationSpec>(&wanted.spec.operation);
            if operation.is_none_or(|operation| operation.status.state.is_finished()) {
                let _ = cluster
                    .store()
                    .delete_if(&wanted.key(), wanted.metadata.revision)
                    .await?;
                return Ok(Action::Done);
            }
        }

        let hosts = observe(cluster, stored);

        // The endpoints of Pods also change outside a rollout.
        let has_canary = wanted.is_some() || stored.status.canary.is_some();
        let faults = instance_faults::of(stored, &hosts, cluster.now());
        let has_faults = !faults.is_empty()
            || stored
                .status
                .conditions
                .iter()
                .any(instance_faults::is_fault);
        if is_settled(stored, &hosts) && !has_canary && !has_faults && stored.spec.image.is_none() {
            return Ok(Action::Done);
        }

        let action = if !stored.is_active() && !has_canary {
            Action::Done
        } else {
            lock(&self.waiting).insert(id.to_owned());
            Action::RequeueAfter(RECHECK_INTERVAL)
        };

        let mut application = stored.clone();
        canary::apply(&mut application, wanted.map(|wanted| &wanted.spec), |dc| {
            hosts.contains_key(dc)
        });
        application.status = self.next_status(cluster, &application, &hosts).await?;
        let all = &mut application.status.conditions;
        all.retain(|condition| !instance_faults::is_fault(condition));
        all.extend(faults);
        rollout::update_endpoints(&mut application.status, &hosts);
        if application.spec.image.is_some() {
            rollout::update_member_addresses(&mut application.status, &hosts);
        }

        if application.status != stored.status {
            let reason = conditions::find(&application.status.conditions, UPDATED)
                .map(|condition| condition.reason.as_str());
            tracing::info!(application = id, reason, "rollout changed");
            cluster.save(application).await?;
        }
        Ok(action)
    }
}

/// Whether the rollout is complete, and every instance has its current settings.
fn is_settled(application: &Application, hosts: &BTreeMap<DcId, Vec<HostState>>) -> bool {
    application.is_active()
        && rollout::is_complete(application)
        && rollout::outdated_settings(hosts).is_none()
}

/// Returns the status for an application whose database could not be created, for example because of the quota. The
/// status has one failed condition, which gives `cause`.
fn without_database(application: &Application, cause: &str, now: Timestamp) -> ApplicationStatus {
    let mut status = application.status.clone();
    let reason = format!("cannot create the database: {cause}");
    let since = conditions::find(&status.conditions, UPDATED)
        .filter(|condition| condition.reason == reason)
        .map_or(now, |condition| condition.since);

    status.conditions = vec![Condition {
        kind: UPDATED.to_owned(),
        status: ConditionStatus::False,
        reason,
        since,
    }];
    status.observed_generation = application.metadata.generation;
    status
}

/// Creates the database for an application that asks for one and has no unit yet: a single unit with all slots, and a
/// replica in each of the application's data centers. The unit passes admission like any other resource.
async fn create_unit(cluster: &Cluster, application: &Application) -> ApiResult<()> {
    let spec = initial_unit(application)
        .ok_or_else(|| ApiError::invalid("spec.data_centers: must not be empty"))?;
    let options = &application.spec.database_options;
    options
        .check_data_centers(spec.replicas.len())
        .map_err(rejected)?;

    transaction(|| async {
        let has_unit = cluster
            .cache
            .reader()
            .referring::<UnitSpec>(&application.key())
            .next()
            .is_some();
        if has_unit {
            return Ok(());
        }

        let id = unused_unit_id(cluster, application);
        admission::create(cluster, application.scope(), &id, &spec).await
    })
    .await
}

/// Chooses the id of an application's new unit: the first of `NAME`, `NAME-2`, `NAME-3` and so on that no unit has ever
/// had.
fn unused_unit_id(cluster: &Cluster, application: &Application) -> String {
    let resources = cluster.cache.reader();
    let is_used = |id: &str| {
        let key = UnitSpec::key(id);
        resources.record(&key).is_some() || deletion::is_reserved(cluster, &key)
    };

    let mut id = application.id().to_owned();
    let mut number = 1_u64;
    while is_used(&id) || is_shadow(&id) {
        number += 1;
        id = application
            .scope()
            .id_of(&format!("{}-{number}", application.name()));
    }

    id
}

/// Collects the input of the rollout state machine: by data center, what each of the application's hosts last reported
/// about its instances. Hosts without a fresh report are left out.
fn observe(cluster: &Cluster, application: &Application) -> BTreeMap<DcId, Vec<HostState>> {
    let table = cluster.routing_version();
    let observed = cluster.observed();
    let mut hosts = BTreeMap::<_, Vec<_>>::new();
    for (name, agent) in observed.agents.iter().filter(|(name, seen)| {
        application.runs_on(name) && cluster.age_ms(seen.at) <= cluster.timing().fresh_ms
    }) {
        let gateway = observed
            .gateways
            .get(name)
            .filter(|seen| cluster.age_ms(seen.at) <= cluster.timing().gateway_alive_ms());
        let instances = agent
            .report
            .instances
            .iter()
            .filter_map(|(instance, report)| {
                let number = instance
                    .strip_prefix(application.id())?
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
