//! Observes the environment of a recovery drill: where its primaries are, and whether all its parts serve.

use std::sync::Arc;

use dujiang_api::application::{Application, ApplicationSpec};
use dujiang_api::protocol::report::ReplicaState;
use dujiang_api::storage::cache::{DurableCacheSpec, READY, REPLICATED};
use dujiang_api::unit::{Phase, Unit, UnitSpec};
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::cluster::unit_state::ObservedState;
use dujiang_types::{DcId, HostId, Scope};
use dujiang_unit::controller::automatic_target;

/// The reason why an environment does not serve, or is not fit for a drill.
#[derive(Debug, thiserror::Error)]
pub(super) enum Obstacle {
    #[error("an instance of {application} on {host} is not ready")]
    Instance { application: String, host: HostId },
    #[error("the database {unit} has no working replica in {dc}")]
    Replica { unit: String, dc: DcId },
    #[error("the database {unit} cannot fail over: {cause}")]
    NoFailover { unit: String, cause: String },
    #[error("{name} has not failed over")]
    NotFailedOver { name: String },
    #[error("the cache of {application} is not ready")]
    Cache { application: String },
    #[error("the singletons of {application} are not ready")]
    Singleton { application: String },
}

/// Something that runs in one data center at a time: an application's singletons, or the primary of a database or cache.
pub(super) struct Primary {
    /// A name such as `database/orders`.
    pub(super) name: String,
    pub(super) dc: DcId,
}

/// A snapshot of an environment's resources, which is compared with the hosts' latest reports.
pub(super) struct Environment<'a> {
    cluster: &'a Cluster,
    cache: Arc<ResourceCache>,
    scope: &'a Scope,
}

impl<'a> Environment<'a> {
    pub(super) fn observe(cluster: &'a Cluster, scope: &'a Scope) -> Self {
        Self {
            cluster,
            cache: cluster.unguarded_snapshot(),
            scope,
        }
    }

    /// The environment's active applications, including the applications that run its services.
    pub(super) fn applications(&self) -> Vec<&Application> {
        let all = self.cache.list_in::<ApplicationSpec>(self.scope);
        all.filter(|application| application.is_active()).collect()
    }

    fn units(&self, application: &Application) -> Vec<&Unit> {
        self.cache
            .referring::<UnitSpec>(&application.key())
            .collect()
    }

    /// The hosts in `dc` on which the environment has an instance or a replica.
    pub(super) fn hosts_in(&self, dc: &DcId) -> Vec<HostId> {
        let mut hosts = Vec::new();
        for application in self.applications() {
            let placed = application
                .status
                .placement
                .iter()
                .filter(|(_, placement)| placement.dc == *dc);
            hosts.extend(placed.map(|(host, _)| host.clone()));

            let units = self.units(application).into_iter();
            hosts.extend(units.filter_map(|unit| unit.status.host_in(dc)).cloned());
        }

        hosts.sort();
        hosts.dedup();
        hosts
    }

    /// An application's primaries. A singleton comes first, because a singleton is the most likely to have state that
    /// the platform does not replicate.
    pub(super) fn primaries_of(&self, application: &Application) -> Vec<Primary> {
        let on_host = |kind: &str, host: Option<&HostId>| {
            Some(Primary {
                name: format!("{kind}/{}", application.name()),
                dc: self.cache.hosts.get(host?)?.spec.dc.clone(),
            })
        };
        let singleton = application.status.singleton.as_ref();
        let durable = self.cache.get::<DurableCacheSpec>(application.id());

        let mut primaries = Vec::new();
        primaries.extend(singleton.and_then(|status| on_host("singleton", status.host.as_ref())));
        primaries.extend(self.units(application).into_iter().map(|unit| Primary {
            name: format!("database/{}", unit.name()),
            dc: unit.status.home.clone(),
        }));
        primaries.extend(durable.and_then(|cache| on_host("cache", cache.status.primary.as_ref())));
        primaries
    }

    pub(super) fn primaries(&self) -> Vec<Primary> {
        let applications = self.applications().into_iter();
        applications
            .flat_map(|application| self.primaries_of(application))
            .collect()
    }

    /// Checks that the platform's safety rules would let each database whose home is `dc` fail over now.
    pub(super) fn check_can_lose(&self, dc: &DcId) -> Result<(), Obstacle> {
        let applications = self.applications().into_iter();
        let units = applications.flat_map(|application| self.units(application));

        for unit in units.filter(|unit| unit.status.home == *dc) {
            let observed = ObservedState::of(self.cluster, unit);
            automatic_target(&observed.view(unit, None)).map_err(|violation| {
                Obstacle::NoFailover {
                    unit: unit.name().to_owned(),
                    cause: violation.to_string(),
                }
            })?;
        }

        Ok(())
    }

    /// Checks that the whole environment serves without the data center `lost`, or else in all of its data centers.
    pub(super) fn check_serving(&self, lost: Option<&DcId>) -> Result<(), Obstacle> {
        let mut primaries = self.primaries().into_iter();
        if let Some(Primary { name, .. }) = primaries.find(|primary| Some(&primary.dc) == lost) {
            return Err(Obstacle::NotFailedOver { name });
        }

        for application in self.applications() {
            for unit in self.units(application) {
                self.check_replicas(unit, lost)?;
            }

            let name = application.name().to_owned();
            if let Some(cache) = self.cache.get::<DurableCacheSpec>(application.id()) {
                let needs_replica = lost.is_none() && cache.status.members.len() > 1;
                if !cache.status.meets(READY) || needs_replica && !cache.status.meets(REPLICATED) {
                    return Err(Obstacle::Cache { application: name });
                }
            }

            let status = &application.status;
            if status.needs_lease()
                && status
                    .singleton
                    .as_ref()
                    .is_none_or(|singleton| !singleton.ready)
            {
                return Err(Obstacle::Singleton { application: name });
            }

            self.check_instances(application, lost)?;
        }

        Ok(())
    }

    fn check_replicas(&self, unit: &Unit, lost: Option<&DcId>) -> Result<(), Obstacle> {
        let observed = ObservedState::of(self.cluster, unit);
        let status = &unit.status;

        for dc in unit.spec.replicas.iter().filter(|dc| Some(*dc) != lost) {
            let is_working = match observed.fresh_report(dc).map(|report| &report.state) {
                Some(ReplicaState::Primary { epoch, .. }) => {
                    *epoch == status.epoch && status.phase == Phase::Serving
                }
                Some(ReplicaState::Following {
                    epoch, streaming, ..
                }) => *epoch == status.epoch && *streaming,
                _ => false,
            };
            if !is_working {
                return Err(Obstacle::Replica {
                    unit: unit.name().to_owned(),
                    dc: dc.clone(),
                });
            }
        }

        Ok(())
    }

    /// Checks that each host outside `lost` reports the application's instances as ready, in the serving revision.
    fn check_instances(
        &self,
        application: &Application,
        lost: Option<&DcId>,
    ) -> Result<(), Obstacle> {
        let placements = application.status.placement.iter();
        let survivors = placements.filter(|(_, placement)| Some(&placement.dc) != lost);

        for (host, placement) in survivors {
            let revision = application
                .status
                .instances_in(&placement.dc)
                .serving
                .revision;
            let is_ready = |name: &String| {
                let observed = self.cluster.observed();
                let agent = observed.agents.get(host);
                let Some(report) = agent.and_then(|agent| agent.report.instances.get(name)) else {
                    return false;
                };

                // While a member is missing, its peers can serve although they are not fully replicated.
                let serves_degraded = lost.is_some()
                    && report
                        .member
                        .as_ref()
                        .is_some_and(|member| member.health.ready);
                report.revision == revision && (report.ready || serves_degraded)
            };

            if !self.cluster.is_reporting(host)
                || !instance_names(application, host).iter().all(is_ready)
            {
                return Err(Obstacle::Instance {
                    application: application.name().to_owned(),
                    host: host.clone(),
                });
            }
        }

        Ok(())
    }
}

/// The process names of the instances of an application's serving revision on `host`.
pub(super) fn instance_names(application: &Application, host: &HostId) -> Vec<String> {
    let Some(placement) = application.status.placement.get(host) else {
        return Vec::new();
    };

    let serving = application.status.instances_in(&placement.dc).serving;
    let numbers = application.instance_numbers(host, serving).into_iter();
    numbers
        .map(|number| format!("{}-{number}", application.id()))
        .collect()
}
