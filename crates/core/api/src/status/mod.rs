//! The response of `GET /v1/status`: stored resources combined with the latest reports.

pub mod controller;
pub mod diagnosis;
mod problems;
pub mod regions;
pub mod summary;
pub mod verdict;

use std::collections::BTreeMap;
use std::net::Ipv6Addr;

use dujiang_types::version::PlatformVersion;
use dujiang_types::{AppId, DcId, HostId, Revision, Scope, UnitId};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::datacenter::Drained;
use crate::host::HostPhase;
use crate::host::etcd_member::MemberReport;
use crate::operation::Operation;
use crate::protocol::report::{GatewayReport, InstanceReport, ReplicaReport};
use crate::status::summary::Summary;
use crate::status::verdict::Verdict;
use crate::unit::rpo::{CurrentRpo, HostStats, ReplicationLag};
use crate::unit::{FailureDomain, Unit};

/// The state of the whole platform.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Status {
    /// When the status was built.
    #[schema(value_type = String, format = DateTime)]
    pub at: Timestamp,
    /// Name of the leading control server; empty if there is none.
    pub leader: String,
    /// The revision of the control store at which the resources in this status were read.
    pub revision: Revision,
    /// Version of the routing table.
    pub routing: Revision,
    /// Whether the settings mark the platform as a demonstration, whose data and traffic are made up.
    #[serde(default)]
    pub demonstration: bool,
    /// The versions of Dujiang that hosts may run: the current version and, during an upgrade, the target version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<PlatformVersion>,
    /// The worst verdict of the applications, units and backups in this status, and the problems behind that verdict.
    #[serde(default)]
    pub summary: Summary,
    /// The state of every application that should serve, by application id.
    #[serde(default)]
    pub applications: BTreeMap<AppId, ApplicationView>,
    /// The status of every unit, with its health and its replicas, by unit id.
    pub units: BTreeMap<UnitId, UnitView>,
    /// The services, members, durable caches, volumes and buckets whose backups fail or are overdue.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub backup_faults: Vec<BackupFault>,
    /// Everything that would not continue by itself after the loss of a region.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub region_risks: Vec<regions::RegionRisk>,
    /// The status of every host, such as whether its agent reports, by name.
    #[serde(default)]
    pub hosts: BTreeMap<HostId, HostView>,
    /// The agents of each data center, combined; every data center has an entry.
    pub agents: BTreeMap<DcId, AgentView>,
    /// The gateways of each data center, combined; every data center has an entry.
    pub gateways: BTreeMap<DcId, GatewayView>,
    /// The operations that await approval, are pending or are running.
    pub operations: Vec<Operation>,
    /// Disk usage of the responding server's store; `None` until measured.
    #[serde(default)]
    pub store: Option<StoreView>,
    /// The data centers that receive no new clients, each with who drained it and when.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub drained: BTreeMap<DcId, Drained>,
    /// The last restore of the control store, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored: Option<Restored>,
    /// The error of each store record that cannot be decoded, by store key. While there are any, nothing is removed,
    /// and most controllers are suspended.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub unreadable: BTreeMap<String, String>,
}

impl Status {
    /// The hosts of a data center whose agents report that a process of theirs, such as `gateway`, is not ready.
    pub fn hosts_without_ready<'a>(
        &'a self,
        process: &'a str,
        dc: &'a DcId,
    ) -> impl Iterator<Item = &'a str> {
        let agents = self.agents.get(dc).filter(|agents| agents.reporting);
        let instances = agents.into_iter().flat_map(|agents| &agents.instances);

        instances.filter_map(move |(key, instance)| {
            // The keys name no host if the data center has only one.
            let only_host = || {
                let mut local = self.hosts.iter().filter(|(_, host)| host.dc == *dc);
                local.next().map_or(dc.as_str(), |(name, _)| name.as_str())
            };
            let (name, host) = key.split_once('@').unwrap_or_else(|| (key, only_host()));

            (name == process && !instance.ready).then_some(host)
        })
    }
}

/// Disk usage of the control store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StoreView {
    /// The space that the control store currently takes on disk, in bytes.
    pub bytes: u64,
    /// The size of the control store, in bytes, beyond which etcd accepts only deletions.
    pub quota_bytes: u64,
    /// The message of the alarm about the control store's size, with its remedy; `None` unless the alarm is raised.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alarm: Option<String>,
}

/// Status of one application.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ApplicationView {
    /// The application's name within its scope.
    pub name: String,
    /// The application's environment.
    #[schema(value_type = String)]
    pub scope: Scope,
    /// Whether the application is in the zone `dev-test`, where an outage pages nobody.
    pub dev_test: bool,
    /// Whether the application has instances for its requests.
    pub state: ApplicationState,
    /// The number of ready instances, including workers.
    pub ready: usize,
    /// The number of instances that the application should have.
    pub desired: usize,
    /// Why the application is not `ready`. The text may quote the application.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub detail: String,
}

/// Whether an application has instances for its requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ApplicationState {
    /// The application serves, and none of its instances has failed.
    Ready,
    /// No instance is ready yet, but none has failed, and the rollout is within its start timeout.
    Starting,
    /// The application serves, but some instances have failed or do not report.
    Reduced,
    /// The application serves, but its last rollout has failed.
    RolloutFailed,
    /// The application was deployed and is suspended, as after a failed first rollout.
    Suspended,
    /// No instance is ready while a planned operation keeps a unit of the application closed.
    Closed,
    /// No instance is ready.
    Unavailable,
    /// No host of the application reports.
    Unknown,
}

/// The state of a unit's backups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BackupView {
    /// Whether the unit's backup repository is declared.
    pub has_repository: bool,
    /// Why archiving or backups fail, or what is damaged in the repository.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<String>,
    /// When the newest intact backup of the unit's database finished.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub last_at: Option<Timestamp>,
    /// Whether the schedule should have produced a newer backup, or a first one, long ago.
    pub overdue: bool,
}

/// Data outside the units whose last backup has failed, or whose next backup is overdue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BackupFault {
    /// What the backups protect.
    pub data: BackedUpData,
    /// The id of the service, application, machine or volume that has the data.
    pub id: String,
    /// The name of that resource within its scope.
    pub name: String,
    /// The environment of that resource.
    #[schema(value_type = String)]
    pub scope: Scope,
    /// Why the last backup or restore has failed. Absent if a backup is only overdue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
}

/// A kind of data outside the units that has scheduled backups.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum BackedUpData {
    /// A service of the catalog.
    Service,
    /// An application's own members.
    Members,
    /// An application's durable cache.
    Cache,
    /// An application's volume.
    Volume,
    /// An application's bucket.
    Bucket,
    /// A machine's root disk.
    Machine,
    /// A volume for machines.
    Disk,
}

/// Status of one unit.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct UnitView {
    /// The stored `Unit` resource, with its spec and status.
    pub unit: Unit,
    /// Whether requests can commit, and the part that fails.
    #[serde(default)]
    pub health: Verdict,
    /// Whether the unit is in the zone `dev-test`, where an outage is only a warning and does not page the person on
    /// call.
    #[serde(default)]
    pub dev_test: bool,
    /// Whether the unit's application is suspended, so that the unit gets no requests whatever its health.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub suspended: bool,
    /// The state of the unit's backups. Absent for a unit that only receives a copy of another unit's data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backups: Option<BackupView>,
    /// What the unit's controller is currently waiting for before it can take its next step, as a message for
    /// operators.
    pub waiting: String,
    /// Replicas by data center, one for each in the spec.
    pub replicas: BTreeMap<DcId, ReplicaView>,
    /// The data that would be at risk if the unit's home failed now, and whether the unit could fail over
    /// automatically.
    pub rpo: CurrentRpo,
}

impl UnitView {
    /// Whether the unit should have each commit in two regions, but acknowledges commits that are in only one.
    pub fn commits_in_one_region(&self) -> bool {
        let status = &self.unit.status;
        let region = |dc| status.placement.get(dc).map(|placement| &placement.region);

        status.failure_domain == Some(FailureDomain::Region)
            && status.claims.iter().any(|claim| {
                let is_near = |dc| region(dc).is_some() && region(dc) == region(&claim.primary);
                claim.set.required_acks == 0 || claim.set.members.iter().any(is_near)
            })
    }

    /// Whether the agent of the replica in the unit's home data center has reported recently. If not, the primary's
    /// state is unknown.
    pub fn is_home_reporting(&self) -> bool {
        self.replicas
            .get(&self.unit.status.home)
            .is_some_and(|replica| replica.reporting)
    }
}

/// Status of one replica.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ReplicaView {
    /// Whether the report is fresh. If not, the state is unknown.
    pub reporting: bool,
    /// Milliseconds since the replica's agent reported; `None` if the agent has never reported.
    pub age_ms: Option<u64>,
    /// The last report of the replica's agent about this replica, which is outdated unless `reporting` is true.
    pub report: Option<ReplicaReport>,
    /// Replication lag in bytes according to the primary; `None` for the primary or if unknown.
    pub lag_bytes: Option<u64>,
}

/// Status of one host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HostView {
    /// The host's data center.
    pub dc: DcId,
    /// The host's maintenance phase.
    pub phase: HostPhase,
    /// The version of Dujiang that the host's agent last reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// The etcd member of a control host or a witness.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<MemberReport>,
    /// Whether the last report of the host's agent is fresh. If not, the host's state is unknown.
    pub reporting: bool,
    /// Milliseconds since the host's agent reported; `None` if the agent has never reported.
    pub age_ms: Option<u64>,
    /// The reason why the host cannot obtain certificates, with the remedy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credential_problem: Option<String>,
    /// The units that have files on the host, but no record in the control store. Such units can appear after a restore
    /// of the control store.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unknown_units: Vec<UnitId>,
    /// The host's `spec.ipv6_address`, if the agent has not found that address on the host. DNS does not announce it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub missing_ipv6_address: Option<Ipv6Addr>,
    /// Why a tenant's database on the host can slow down the other databases: the kernel does not divide the disk by weights.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_weights_not_enforced: Option<String>,
}

/// The combined status of the agents of a data center. The agents count as reporting if at least one agent reports.
/// `Status::hosts` lists each host separately.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AgentView {
    /// Whether the report is fresh. If not, the state is unknown.
    pub reporting: bool,
    /// Milliseconds since an agent of the data center reported; `None` if no agent has ever reported.
    pub age_ms: Option<u64>,
    /// Application instances and gateways, as last reported. With several hosts the keys are `NAME@HOST`.
    pub instances: BTreeMap<String, InstanceReport>,
    /// Statistics of the host with the least free disk space; `None` if unavailable.
    #[serde(default)]
    pub host: Option<HostStats>,
    /// Versions of `postgresql` and `dujiang`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub versions: BTreeMap<String, String>,
}

/// Status of the gateways of a data center: the sum of their counters, and their oldest routing table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct GatewayView {
    /// Whether the report is fresh. If not, the state is unknown.
    pub reporting: bool,
    /// Milliseconds since a gateway of the data center reported; `None` if no gateway has ever reported.
    pub age_ms: Option<u64>,
    /// The latest reports of the data center's gateways, merged into one; `None` if there is no report.
    pub report: Option<GatewayReport>,
}

/// The last restore or recovery of the control store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Restored {
    /// Time of the restore.
    #[schema(value_type = String, format = DateTime)]
    pub at: Timestamp,
    /// Time of the backup, or of the recovery from the last member.
    #[schema(value_type = String, format = DateTime)]
    pub taken_at: Timestamp,
    /// The revision of the control store that the restored backup or the surviving member had.
    pub revision: Revision,
    /// The user who requested the restore or the recovery of the control store.
    pub requested_by: String,
    /// The second person who approved the restore or recovery of the control store, if an approval was required.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub approved_by: Option<String>,
    /// The last known replication lag before the control plane failed, shown for a forced promotion.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub lag: BTreeMap<UnitId, BTreeMap<DcId, ReplicationLag>>,
}

impl Restored {
    /// The shift that turns Unix seconds into the first revision of a restored store. No store commits 2^20 revisions
    /// per second, so such a revision exceeds all earlier revisions.
    const REVISIONS_PER_SECOND_BITS: u32 = 20;
    /// The minimum increase over the backup's revision, in case the clock is wrong. Heartbeats would need years to use
    /// up this many revisions.
    const REVISION_GAP_MIN: u64 = 1 << 32;

    /// The first revision of the new store, which identifies the store generation. This revision exceeds every revision
    /// of the replaced store, so clients do not treat new data as old.
    pub fn generation(&self) -> Revision {
        let seconds = u64::try_from(self.at.as_second()).unwrap_or_default();
        let by_clock = seconds << Self::REVISIONS_PER_SECOND_BITS;

        Revision(by_clock.max(self.revision.0.saturating_add(Self::REVISION_GAP_MIN)))
    }
}
