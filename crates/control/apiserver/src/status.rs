//! Builds the platform status from the cached resources and the latest reports.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dujiang_api::datacenter::DEV_TEST;
use dujiang_api::host::Host;
use dujiang_api::host::etcd_member::MemberReport;
use dujiang_api::protocol::report::ReplicaState;
use dujiang_api::status::summary::Summary;
use dujiang_api::status::{
    AgentView, ApplicationView, GatewayView, HostView, ReplicaView, Status, UnitView,
};
use dujiang_api::unit::Unit;
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::cluster::unit_state::ObservedState;
use dujiang_control_core::controller::{Action, Controller, Event, Queue};
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_types::{AppId, DcId, HostId, UnitId};
use dujiang_unit::controller::verdict;
use dujiang_unit::rpo;
use tokio::sync::watch;

use crate::application_health::{self, Circumstances};
use crate::backup_health::{self, History};
use crate::host_keys;
use crate::store_size::StoreSize;

/// How often the platform status is sent to the clients of `/v1/status/watch`.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(1);

/// The controller name of the status [`Publisher`]. A client that starts to watch the status wakes the controller by
/// this name.
pub(crate) const PUBLISHER: &str = "status";

/// The channel that carries the latest platform status, as JSON, to the clients of `/v1/status/watch`. Every server has
/// its own channel.
#[derive(Clone, Default)]
pub(crate) struct StatusFeed(pub(crate) watch::Sender<Arc<str>>);

/// The controller that serializes the platform status once per second for all clients of `/v1/status/watch`. It is idle
/// while no client watches.
pub(crate) struct Publisher;

impl Controller for Publisher {
    fn watch(&self, _: &Cluster, _: &Event, _: &mut Queue) {}

    async fn reconcile(&self, cluster: &Cluster, _: &str) -> ApiResult<Action> {
        let StatusFeed(feed) = cluster.extension();
        if feed.receiver_count() == 0 {
            return Ok(Action::Done);
        }

        let text = serde_json::to_string(&status(cluster)).map_err(ApiError::internal)?;
        feed.send_replace(Arc::from(text));
        Ok(Action::RequeueAfter(PUBLISH_INTERVAL))
    }
}

/// Builds the status of the whole platform, including units, hosts and unfinished operations, from the cached resources
/// and the latest reports. The result is not filtered by any caller's permissions.
pub(crate) fn status(cluster: &Cluster) -> Status {
    let cache = cluster.unguarded_snapshot();
    let hosts = hosts(cluster, &cache);
    let agents = agents(cluster, &cache);
    let backups = backup_health::histories(&cache);

    let mut units = BTreeMap::new();
    for (id, unit) in &cache.units {
        let mut view = unit_view(cluster, &cache, id, unit, backups.get(id).copied());
        if view.rpo.automatic && view.rpo.obstacle.is_none() {
            view.rpo.obstacle = quorum_obstacle(&hosts, &unit.status.home);
        }
        units.insert(id.clone(), view);
    }

    let mut status = Status {
        at: cluster.now(),
        leader: cluster.leader.name(),
        revision: cache.revision,
        routing: cluster.routing_version(),
        demonstration: cache.settings().demonstration,
        version: cache.platform_version.clone(),
        summary: Summary::default(),
        applications: applications(cluster, &cache, &units, &agents),
        units,
        backup_faults: backup_health::faults(&cache, cluster.now()),
        region_risks: crate::region_risks::of(&cache),
        hosts,
        agents,
        gateways: gateways(cluster, &cache),
        operations: cache.operations.values().cloned().collect(),
        store: cluster.extension::<StoreSize>().0.borrow().clone(),
        drained: cache
            .datacenters
            .iter()
            .filter_map(|(id, dc)| Some((id.clone(), dc.status.drained.clone()?)))
            .collect(),
        restored: cache.restored.clone(),
        unreadable: cache.unreadable.clone(),
    };
    status.summary = Summary::of(&status);
    status
}

/// Why no failover could be decided after the loss of `dc`: the remaining members of the control store would have no
/// majority. The embedded store of a local platform has no members, and belongs to no data center.
fn quorum_obstacle(hosts: &BTreeMap<HostId, HostView>, dc: &DcId) -> Option<String> {
    let members = || {
        let hosts = hosts.values();
        hosts.filter_map(|host| Some((&host.dc, host.member.as_ref()?)))
    };
    let total = members().count();
    let survivors = members().filter(|(place, member)| *place != dc && member.is_voting());

    (total > 0 && survivors.count() <= total / 2)
        .then(|| format!("the control store would lose its quorum with {dc}"))
}

fn applications(
    cluster: &Cluster,
    cache: &ResourceCache,
    units: &BTreeMap<UnitId, UnitView>,
    agents: &BTreeMap<DcId, AgentView>,
) -> BTreeMap<AppId, ApplicationView> {
    let silent = agents.iter().filter(|(_, agents)| !agents.reporting);
    let silent_data_centers: BTreeSet<DcId> = silent.map(|(dc, _)| dc.clone()).collect();
    let closed: BTreeSet<&AppId> = units
        .values()
        .filter(|view| view.health.planned)
        .map(|view| &view.unit.spec.application)
        .collect();

    let now = cluster.now();
    let fresh_ms = cluster.timing().fresh_ms;
    let observed = cluster.observed();
    let fresh_report = |host: &HostId| {
        let seen = observed.agents.get(host)?;
        (cluster.age_ms(seen.at) <= fresh_ms).then_some(&seen.report)
    };

    let views = cache.applications.iter().filter_map(|(id, application)| {
        let circumstances = Circumstances {
            now,
            is_dev_test: cache.is_in_zone(application.scope(), DEV_TEST),
            is_closed: closed.contains(id),
            silent_data_centers: &silent_data_centers,
        };
        let view = application_health::view(application, fresh_report, circumstances)?;
        Some((id.clone(), view))
    });
    views.collect()
}

fn unit_view(
    cluster: &Cluster,
    cache: &ResourceCache,
    id: &UnitId,
    unit: &Unit,
    backups: Option<History>,
) -> UnitView {
    let observed = ObservedState::of(cluster, unit);
    let home = observed.fresh_report(&unit.status.home);
    let standbys = home.and_then(|report| match &report.state {
        ReplicaState::Primary { standbys, .. } => Some(standbys),
        _ => None,
    });
    let lag = |dc: &DcId| {
        standbys
            .and_then(|standbys| standbys.get(dc))
            .map(|standby| standby.lag_bytes)
    };

    let replicas = unit.spec.replicas.iter().map(|dc| {
        let seen = observed.report(dc);
        let age_ms = seen.map(|seen| seen.age_ms);
        let reporting = observed.fresh_report(dc).is_some();
        (
            dc.clone(),
            ReplicaView {
                reporting,
                age_ms,
                report: seen.map(|seen| seen.report.clone()),
                lag_bytes: lag(dc),
            },
        )
    });

    let replicas: BTreeMap<_, _> = replicas.collect();
    let progress = cluster.observed().progress(id);
    let application = cache.applications.get(&unit.spec.application);
    UnitView {
        unit: unit.clone(),
        health: verdict(&observed.view(unit, None)),
        dev_test: cache.is_in_zone(unit.scope(), DEV_TEST),
        suspended: application.is_some_and(|application| !application.is_active()),
        backups: backup_health::view(cache, unit, backups, cluster.now()),
        waiting: cluster.unit(id).waiting(),
        replicas,
        rpo: rpo::current_rpo(&observed.view(unit, None), &progress),
    }
}

fn hosts(cluster: &Cluster, cache: &ResourceCache) -> BTreeMap<HostId, HostView> {
    let observed = cluster.observed();
    let view = |(name, host): (&HostId, &Host)| {
        let seen = observed.agents.get(name);
        let member = seen.and_then(|seen| seen.report.member.as_ref());
        let age_ms = seen.map(|seen| cluster.age_ms(seen.at));
        let reporting = age_ms.is_some_and(|age| age <= cluster.timing().fresh_ms);
        (
            name.clone(),
            HostView {
                dc: host.spec.dc.clone(),
                phase: host.status.phase,
                credential_problem: host_keys::problem(cluster, name, host, age_ms),
                unknown_units: seen.map_or_else(Vec::new, |seen| {
                    unknown_units(cache, &seen.report.unassigned_units)
                }),
                missing_ipv6_address: host.missing_ipv6_address(),
                disk_weights_not_enforced: seen
                    .and_then(|seen| seen.report.disk_weights_not_enforced.clone()),
                version: observed.version_of(name),
                member: MemberReport::of(&host.spec, if reporting { member } else { None }),
                reporting,
                age_ms,
            },
        )
    };

    cache.hosts.iter().map(view).collect()
}

/// Returns the units that a host has data for but the control store does not know, which a restore of the store may
/// have lost. Empty unless the store was restored.
fn unknown_units(cache: &ResourceCache, unassigned: &[UnitId]) -> Vec<UnitId> {
    let is_unknown = |unit: &&UnitId| cache.restored.is_some() && cache.units.get(*unit).is_none();
    unassigned.iter().filter(is_unknown).cloned().collect()
}

/// Returns the reports from a data center's hosts that are at most `fresh_ms` old, newest first, each with its age in
/// milliseconds and its host. If all reports are older, returns only the newest one.
fn current<'a, T>(
    cache: &ResourceCache,
    dc: &DcId,
    observations: &'a BTreeMap<HostId, T>,
    age_ms: impl Fn(&T) -> u64,
    fresh_ms: u64,
) -> Vec<(u64, &'a HostId, &'a T)> {
    let local = observations.iter().filter(|(name, _)| {
        cache
            .hosts
            .get(*name)
            .is_some_and(|host| host.spec.dc == *dc)
    });
    let mut all: Vec<_> = local
        .map(|(name, seen)| (age_ms(seen), name, seen))
        .collect();
    all.sort_by_key(|(age_ms, ..)| *age_ms);
    all.truncate(
        all.partition_point(|(age_ms, ..)| *age_ms <= fresh_ms)
            .max(1),
    );

    all
}

fn agents(cluster: &Cluster, cache: &ResourceCache) -> BTreeMap<DcId, AgentView> {
    let observed = cluster.observed();
    let fresh_ms = cluster.timing().fresh_ms;
    let view = |dc: &DcId| {
        let agents = current(
            cache,
            dc,
            &observed.agents,
            |seen| cluster.age_ms(seen.at),
            fresh_ms,
        );
        let has_several = cache
            .hosts
            .values()
            .filter(|host| host.spec.dc == *dc)
            .nth(1)
            .is_some();

        let mut instances = BTreeMap::new();
        for (_, host, seen) in &agents {
            let qualify = |name: &String| {
                if has_several {
                    format!("{name}@{host}")
                } else {
                    name.clone()
                }
            };
            instances.extend(
                seen.report
                    .instances
                    .iter()
                    .map(|(name, report)| (qualify(name), report.clone())),
            );
        }

        let age_ms = agents.first().map(|(age_ms, ..)| *age_ms);
        AgentView {
            reporting: age_ms.is_some_and(|age| age <= fresh_ms),
            age_ms,
            instances,
            host: agents
                .iter()
                .filter_map(|(.., seen)| seen.report.host)
                .min_by_key(|host| host.disk_free_bytes),
            versions: agents
                .first()
                .map_or_default(|(.., seen)| seen.report.versions.clone()),
        }
    };

    cache
        .datacenters
        .keys()
        .map(|dc| (dc.clone(), view(dc)))
        .collect()
}

fn gateways(cluster: &Cluster, cache: &ResourceCache) -> BTreeMap<DcId, GatewayView> {
    let fresh_ms = cluster.timing().gateway_alive_ms();
    let observed = cluster.observed();
    let view = |dc: &DcId| {
        let gateways = current(
            cache,
            dc,
            &observed.gateways,
            |seen| cluster.age_ms(seen.at),
            fresh_ms,
        );
        let age_ms = gateways.first().map(|(age_ms, ..)| *age_ms);
        let report = gateways
            .iter()
            .map(|(.., seen)| seen.report.clone())
            .reduce(|mut sum, other| {
                sum.merge(&other);
                sum
            });

        GatewayView {
            reporting: age_ms.is_some_and(|age| age <= fresh_ms),
            age_ms,
            report,
        }
    };

    cache
        .datacenters
        .keys()
        .map(|dc| (dc.clone(), view(dc)))
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn no_failover_is_promised_without_a_surviving_quorum() {
        let obstacle = |members: &[(&str, &str)]| {
            let hosts = members.iter().enumerate().map(|(index, (dc, state))| {
                let member = json!({"state": state, "generation": 1, "message": ""});
                let host =
                    json!({"dc": dc, "phase": "active", "reporting": true, "member": member});
                let name = format!("host-{index}").parse().unwrap();
                (name, serde_json::from_value(host).unwrap())
            });
            quorum_obstacle(&hosts.collect(), &"a".parse().unwrap()).is_some()
        };

        assert!(!obstacle(&[]), "an embedded store");
        assert!(!obstacle(&[
            ("a", "voting"),
            ("b", "voting"),
            ("c", "voting")
        ]));
        assert!(obstacle(&[("a", "voting")]));
        assert!(obstacle(&[
            ("a", "voting"),
            ("b", "voting"),
            ("c", "unknown")
        ]));
    }
}
