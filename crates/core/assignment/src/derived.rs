//! Summaries of workloads on other hosts. An assignment contains these summaries in place of the full records.

use std::net::SocketAddr;

use dujiang_api::application::Application;
use dujiang_api::host::{Host, instance_addresses};
use dujiang_api::unit::{Phase, Unit};
use dujiang_types::{AppId, DcId, Scope, SlotRange};
use serde::{Deserialize, Serialize};

/// The facts about a unit that an application's instances need. A move or a failover does not change the summary.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnitSummary {
    /// The unit's application.
    pub application: AppId,
    /// The slots that the unit owns.
    pub slots: Vec<SlotRange>,
    /// Whether the unit's database exists.
    pub is_initialized: bool,
    /// The number of times that the application's database password for this unit has been rotated.
    pub password_generation: u32,
}

impl From<&Unit> for UnitSummary {
    fn from(unit: &Unit) -> Self {
        Self {
            application: unit.spec.application.clone(),
            slots: unit.spec.slots.clone(),
            is_initialized: unit.status.phase != Phase::Initializing,
            password_generation: unit.status.password_generation,
        }
    }
}

/// The instances of one application in one data center, from which that data center's telemetry collector scrapes
/// metrics.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ScrapeJob {
    /// The application's environment.
    pub scope: Scope,
    /// The application's UID.
    pub uid: String,
    /// Whether any instance is a Pod. A Pod's certificate does not list the Pod's address.
    pub has_pods: bool,
    /// The instances whose metrics are scraped: first the instances of the canary, then the serving instances.
    pub targets: Vec<ScrapeTarget>,
}

/// One application instance from which the telemetry collector scrapes metrics, as a part of a [`ScrapeJob`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScrapeTarget {
    /// The address at which the instance serves its metrics.
    pub address: SocketAddr,
    /// The revision of the application that the instance runs.
    pub revision: u64,
}

impl ScrapeJob {
    /// Lists the application's canary and serving instances on `hosts`, which are in `dc`, as targets from which to
    /// scrape metrics. `None` if there are no such instances.
    pub fn of(application: &Application, dc: &DcId, hosts: &[&Host]) -> Option<Self> {
        let serving = application.routed_set(dc);
        let canary = application
            .status
            .canary_in(dc)
            .filter(|set| *set != serving);

        let mut targets = Vec::new();
        for set in canary.into_iter().chain([serving]) {
            for host in hosts {
                for address in instance_addresses(application, set, host) {
                    targets.push(ScrapeTarget {
                        address,
                        revision: set.revision,
                    });
                }
            }
        }

        (!targets.is_empty()).then(|| Self {
            scope: application.scope().clone(),
            uid: application.metadata.uid.clone(),
            has_pods: !application.status.endpoints.is_empty(),
            targets,
        })
    }
}

/// What admission has granted to the Pods of one environment, on all hosts together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodQuota {
    /// The number of Pods that the environment's applications may run at once.
    pub pods: u64,
    /// The sum of the memory limits of the Pods' programs, in MiB; `None` if any program has no limit.
    pub memory_mib: Option<u64>,
}

impl PodQuota {
    /// Computes the Kubernetes quota of an environment from its applications: the number of Pods that they may run at
    /// once, and the sum of their memory limits. Applications without Pods do not count.
    pub fn of<'a>(applications: impl Iterator<Item = &'a Application>) -> Self {
        let mut quota = Self {
            pods: 0,
            memory_mib: Some(0),
        };

        for application in applications.filter(|application| application.status.has_pods()) {
            let status = &application.status;
            let pods = application
                .spec
                .process_count(status.placement.len() as u64);

            // The serving revision may have a higher limit than the spec.
            let limit = status.revisions.iter().try_fold(0, |highest, revision| {
                Some(revision.template.memory_mib?.max(highest))
            });

            quota.pods += pods;
            quota.memory_mib = quota
                .memory_mib
                .zip(limit)
                .map(|(sum, limit)| sum + pods * u64::from(limit));
        }

        quota
    }
}
