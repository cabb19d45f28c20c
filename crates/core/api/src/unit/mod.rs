//! Spec and status of a unit: a shard of an application's data with one home data center at a time.
//!
//! Agents, gateways and applications all derive their behavior from this one resource, so a single
//! compare-and-set changes the unit everywhere.

pub mod change_feed;
pub mod import;
pub mod migration;
pub mod ownership;
pub mod readiness;
pub mod rpo;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use dujiang_types::error::{Code, Problem};
use dujiang_types::{AppId, DcId, Epoch, HostId, OperationId, RegionId, Slot, SlotRange};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::datacenter::TimingProfile;
pub use crate::postgres::durability::Durability;
use crate::postgres::health::RebuildRequest;
use crate::unit::import::DatabaseImport;
use crate::unit::ownership::{Exchange, Handover, Ownership, ReplicationLink};
use crate::{Condition, Resource};

/// A `Unit` resource: a shard of an application's data, with its own replicated database.
pub type Unit = Resource<UnitSpec, UnitStatus>;

/// The unit condition that is `False` while no host can be found for one of the unit's replicas.
pub const PLACED: &str = "Placed";
/// The unit condition that is `False` while the unit [awaits a restore](UnitStatus::awaits_restore) from a backup
/// repository, as on a platform that replaces a lost platform. The condition is absent otherwise, and never `True`.
pub const RESTORED: &str = "Restored";
/// The unit condition that is `False` while the backup repository lacks the current lineage of the unit's application.
pub const LINEAGE_RECORDED: &str = "LineageRecorded";
/// The unit condition that is `False` while the application's imports from a legacy system differ from the records of
/// their migration waves.
pub const WAVES_MATCH: &str = "WavesMatch";
/// The unit condition that is `False` while the primary's fence admits other slots than the unit's record has.
pub const FENCE_MATCHES: &str = "FenceMatches";
/// The unit condition that is `False` while a promotion without proof awaits its reconciliation, or the application has
/// discrepancies to correct.
pub const RECONCILED: &str = "Reconciled";
/// The unit condition that is `False` while the database is at its size limit or the primary's disk is full.
pub const SPACE_AVAILABLE: &str = "SpaceAvailable";
/// The unit condition that is `False` while the unit's logical replication is not known to work.
pub const LOGICAL_REPLICATION: &str = "LogicalReplication";
/// The unit condition that is `False` while a replica provides another version of a collation or an extension than the
/// data was written with.
pub const VERSIONS_MATCH: &str = "VersionsMatch";
/// The unit condition that is `False` if the last test restore found a corrupt table or index.
pub const DATA_INTACT: &str = "DataIntact";

/// The largest outage that a synchronous unit survives without losing an acknowledged commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum FailureDomain {
    /// A standby in any other data center acknowledges commits.
    DataCenter,
    /// A standby in another region acknowledges commits, which therefore wait for the round trip to that region. While
    /// the other region is lost, commits continue within the home's region.
    Region,
}

/// Conditions for automatic failover, in addition to proof that no commit is lost and that the old primary
/// has stopped.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum FailoverPolicy {
    /// Fails over even to a busy host, because degraded service is better than none.
    #[default]
    Automatic,
    /// Requires the same capacity as a planned move, and no other failover within the flap window.
    Strict,
}

/// A shard of an application's data, with its own replicated database.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UnitSpec {
    /// The application whose database this is.
    pub application: AppId,
    /// The data center in which the database is first created, and to which the unit fails back. A move changes
    /// `status.home`, and not this field.
    pub home: DcId,
    /// Data centers that hold a replica, the home among them.
    pub replicas: BTreeSet<DcId>,
    /// The ranges of slots, or groups of routing keys, that the unit serves. Only the target of a transfer, or the
    /// shadow of an upgraded unit, has none.
    pub slots: Vec<SlotRange>,
    /// Whether a commit waits for a standby before it is acknowledged (`synchronous`), or not (`asynchronous`).
    pub durability: Durability,
    /// The largest outage, of one data center or of a whole region, that the unit must survive without losing an
    /// acknowledged commit. Default: `region` if the platform has a witness and the unit has replicas in both regions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure_domain: Option<FailureDomain>,
    /// Whether the unit fails over whenever that is safe (`automatic`), or only with enough capacity and no recent
    /// failover (`strict`).
    #[serde(default)]
    pub failover: FailoverPolicy,
    /// TCP port of the unit's PostgreSQL, the same on every host. If absent, one is allocated for each replica.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// PostgreSQL's `shared_buffers` in MiB. A change takes effect when a replica restarts.
    #[serde(default = "default_buffers_mb")]
    pub buffers_mb: u16,
    /// The memory budget of each replica in MiB, including its page cache. Raises `shared_buffers` to a quarter of the
    /// budget. A change takes effect when a replica restarts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_mib: Option<u32>,
    /// PostgreSQL's version at creation, such as `18.4`; upgrades change `status.version`. Default: the newest on the host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// PostgreSQL parameters. A parameter that needs a restart takes effect with `dujiang db restart`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub parameters: BTreeMap<String, String>,
    /// The `BackupRepository` that stores the unit's backups and archived WAL. Default: the one named `default`, if it
    /// exists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup_repository: Option<String>,
}

/// Default `shared_buffers` in MiB: small, because many replicas share a host.
pub const BUFFERS_MB_DEFAULT: u16 = 64;
/// Minimum `shared_buffers` in MiB. With less, the catalogs evict application data.
pub const BUFFERS_MB_MIN: u16 = 16;
/// The smallest memory budget of a replica in MiB. With less, the sessions of an idle database could exceed the budget.
pub const MEMORY_MIB_MIN: u32 = 256;
/// The largest memory budget of a replica in MiB, which is 4 TiB.
pub const MEMORY_MIB_MAX: u32 = 4 << 20;

fn default_buffers_mb() -> u16 {
    BUFFERS_MB_DEFAULT
}

impl UnitSpec {
    /// The `shared_buffers` of each replica in MiB: a quarter of the memory budget, as PostgreSQL's manual recommends,
    /// but at least `buffers_mb` and less than 64 GiB.
    pub fn shared_buffers_mb(&self) -> u16 {
        let quarter = self.memory_mib.unwrap_or(0) / 4;
        u16::try_from(quarter)
            .unwrap_or(u16::MAX)
            .max(self.buffers_mb)
    }

    /// True if `slot` lies in one of the unit's slot ranges, so that the unit serves the routing keys of that slot.
    pub fn owns(&self, slot: Slot) -> bool {
        self.slots.iter().any(|range| range.contains(slot))
    }

    /// The name of the unit's backup repository. If the unit names none, the result is `default`, which need not exist.
    pub fn repository(&self) -> &str {
        self.backup_repository
            .as_deref()
            .unwrap_or(crate::backup::DEFAULT_REPOSITORY)
    }
}

impl Unit {
    /// The PostgreSQL version that the unit's replicas start with: the version of the last upgrade, or else the version
    /// in the spec. `None` means the newest version on the host.
    pub fn version(&self) -> Option<&str> {
        self.status
            .version
            .as_deref()
            .or(self.spec.version.as_deref())
    }

    /// The failure domain in effect.
    pub fn failure_domain(&self) -> FailureDomain {
        let chosen = self.spec.failure_domain.or(self.status.failure_domain);
        chosen.unwrap_or(FailureDomain::DataCenter)
    }

    /// Whether the loss of `region` could lose acknowledged commits of this unit, or stop the unit until operators act.
    pub fn depends_on_region(&self, region: &str) -> bool {
        let mut placements = self.status.placement.values();
        self.failure_domain() != FailureDomain::Region
            && placements.any(|placement| placement.region.as_str() == region)
    }

    /// Whether the unit's primary is on `host`, and the unit has another replica to which the primary could move.
    pub fn has_movable_primary_on(&self, host: &HostId) -> bool {
        self.status.is_home(host) && self.spec.replicas.len() > 1
    }

    /// Whether the unit only receives a copy of another unit's data, and therefore has no commit of its own to lose.
    pub fn is_transfer_target(&self) -> bool {
        self.spec.slots.is_empty() && self.status.link().is_none_or(|link| !link.is_upgrade)
    }

    /// The generation and the slots that the primary's fence should have. The slots are empty while the unit is closed
    /// or fenced for a handover. `None` until the unit has been closed or has taken part in a transfer.
    pub fn fenced_slots(&self) -> Option<(u64, &[SlotRange])> {
        let generation = self.metadata.generation + self.status.ownership.as_ref()?.generation;
        Some((
            generation,
            if self.status.is_fenced() || self.status.closed.is_some() {
                &[]
            } else {
                &self.spec.slots
            },
        ))
    }

    /// Fails with status 409 while the unit has an online import that is not finalized, because the import's source
    /// depends on the unit.
    pub fn check_no_import(&self) -> Result<(), Problem> {
        let Some(import) = self.status.import() else {
            return Ok(());
        };

        let name = self.name();
        let detail = format!(
            "{name} has an import from {}; run `dujiang db import finalize {name}` first",
            import.source.database
        );
        Err(Problem::new(Code::Rejected, detail))
    }
}

/// Lifecycle phase of a unit. Only `dujiang-unit` decides transitions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "name", rename_all = "lowercase")]
pub enum Phase {
    /// The home creates the database or installs an activated copy; no client is served.
    Initializing,
    /// The primary runs in the unit's home data center, and no move or failover is in progress.
    Serving,
    /// A planned move has started: gateways hold requests while the primary still runs. An abort returns to
    /// `Serving`.
    Holding {
        /// The data center to which the unit's primary is moving.
        to: DcId,
    },
    /// The primary closes its sessions and stops; its last position becomes known. If a transaction through a sidecar
    /// stays open, the unit returns to `Serving`.
    Sealing {
        /// The data center to which the unit's primary is moving.
        to: DcId,
    },
    /// Standbys detach and report their WAL positions in the new epoch.
    Electing,
    /// `home` (already set to the winner) becomes primary under the record's epoch.
    Promoting {
        /// The data center that ran the unit's primary before this promotion.
        from: DcId,
    },
}

impl Phase {
    /// True if gateways must queue the unit's requests instead of forwarding them, which applies in every phase except
    /// `Serving`.
    pub fn holds(&self) -> bool {
        !matches!(self, Self::Serving)
    }
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Initializing => f.write_str("initializing"),
            Self::Serving => f.write_str("serving"),
            Self::Holding { to } => write!(f, "holding for {to}"),
            Self::Sealing { to } => write!(f, "sealing for {to}"),
            Self::Electing => f.write_str("electing"),
            Self::Promoting { from } => write!(f, "promoting (from {from})"),
        }
    }
}

/// Which replicas PostgreSQL waits for, and how many of them.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct SyncSet {
    /// The data centers whose standbys may confirm a commit.
    pub members: BTreeSet<DcId>,
    /// Members that must flush a commit: 1 if synchronous, 0 if asynchronous. With fewer members, commits
    /// block.
    pub required_acks: u8,
}

/// Asserts that every commit acknowledged in `epoch` is on `primary` and on `set.required_acks` of
/// `set.members`. A promotion must satisfy all of a unit's claims.
///
/// While the sync set changes, both sets are recorded, so that the claims never exceed what PostgreSQL
/// enforces. The previous epoch's claims remain during a promotion.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Claim {
    /// The epoch whose acknowledged commits this claim covers.
    pub epoch: Epoch,
    /// The primary of that epoch: its own data holds all of its commits.
    pub primary: DcId,
    /// The sync set under which the commits were acknowledged.
    pub set: SyncSet,
}

/// A failover that changed a unit's home.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LastFailover {
    /// Time of the failover.
    #[schema(value_type = String, format = DateTime)]
    pub at: Timestamp,
    /// The data center that ran the unit's primary before the failover.
    pub from: DcId,
    /// Number of failovers in quick succession. Two or more indicate flapping.
    pub consecutive: u32,
}

/// A period in which a primary may have acknowledged commits that no other replica holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UnverifiedInterval {
    /// The primary's data center.
    pub dc: DcId,
    /// The primary's epoch.
    pub epoch: Epoch,
    /// The last successful verification (wall clock). `None`: the interval covers the whole epoch.
    #[schema(value_type = Option<String>, format = DateTime)]
    pub since: Option<Timestamp>,
    /// When another replica replaced the primary. `None`: the primary can still replicate these commits.
    #[schema(value_type = Option<String>, format = DateTime)]
    pub until: Option<Timestamp>,
    /// Why the commits of this period cannot be proven to have reached another replica.
    pub reason: String,
    /// The operation with which an operator has declared the interval's losses corrected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub acknowledged_by: Option<OperationId>,
}

impl UnverifiedInterval {
    /// Whether a promotion may have lost the interval's commits, and no operator has acknowledged that yet.
    pub fn is_unacknowledged_loss(&self) -> bool {
        self.until.is_some() && self.acknowledged_by.is_none()
    }
}

impl fmt::Display for UnverifiedInterval {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "commits in {} under epoch {}", self.dc, self.epoch)?;
        if let Some(since) = self.since {
            write!(f, " from {since:.0}")?;
        }
        if let Some(until) = self.until {
            write!(f, " until {until:.0}")?;
        }

        write!(f, " are not proven to be replicated: {}", self.reason)
    }
}

/// The commits that a unit's promotions without proof may have lost. Every replica keeps a copy of this history, from
/// which a restored control store learns it again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LossHistory {
    /// The epoch of the unit's last promotion of a replica that was not proven to have every acknowledged commit.
    pub epoch: Epoch,
    /// The unverified intervals that promotions without proof have ended, oldest first.
    pub intervals: Vec<UnverifiedInterval>,
}

/// The host and port of a replica. The placement changes only while no claim names the replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Placement {
    /// The host that runs the replica.
    pub host: HostId,
    /// TCP port of PostgreSQL on that host.
    pub port: u16,
    /// The host's region.
    pub region: RegionId,
    /// Whether the replica must leave the sync set and then the host.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub evicting: bool,
    /// The host's data center, if the replica is a stand-in: it runs in the surviving region, under the name of a lost data center.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stands_in_at: Option<DcId>,
}

/// The replacement of a unit's database by a copy. A replica that has seen only earlier epochs holds the replaced data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Activation {
    /// The first epoch in which the unit runs on the copy's data.
    pub epoch: Epoch,
    /// The name of the copy that has replaced the unit's database.
    pub copy: String,
    /// The copy's data center.
    pub dc: DcId,
    /// When the copy replaced the unit's database.
    #[schema(value_type = String, format = DateTime)]
    pub at: Timestamp,
}

/// The state of a closed unit, with the reason. A closed unit serves no client and its fence admits no slot, but its
/// database runs and fails over as usual.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Closure {
    /// The cause of the closure, and the event that will end it.
    pub reason: String,
    /// The operation that reopens the unit when it ends, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operation: Option<OperationId>,
    /// When the unit was closed.
    #[schema(value_type = String, format = DateTime)]
    pub since: Timestamp,
}

/// The state of a unit as the control plane has decided it, such as its epoch, its home, its phase and the placement of
/// its replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UnitStatus {
    /// The unit's epoch: a counter that rises with every election and every move, so that requests for an earlier
    /// primary can be rejected.
    pub epoch: Epoch,
    /// Data center of the primary, or of the replica being promoted.
    pub home: DcId,
    /// Whether the unit is initializing, serving, or in a stage of a move or a failover.
    pub phase: Phase,
    /// The timing profile in effect for this unit. The unit follows the platform's profile: at once if the lease
    /// becomes longer, and at the next promotion if the lease becomes shorter.
    #[serde(default)]
    pub timing: TimingProfile,
    /// The failure domain in effect: that of the spec, or else the default. Absent in a record of version 0.1 or 0.2.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure_domain: Option<FailureDomain>,
    /// Claims about acknowledged commits, oldest first. The primary enforces the last one.
    pub claims: Vec<Claim>,
    /// The location of each replica, by data center. A replica without one is waiting for a host.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub placement: BTreeMap<DcId, Placement>,
    /// The last epoch whose primary was promoted without proof. Older data may hold commits that the primary lacks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unproven_epoch: Option<Epoch>,
    /// An operator's last request to rebuild a standby, which replaces the standby's data with a fresh copy from the
    /// primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rebuild: Option<RebuildRequest>,
    /// The operation in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operation: Option<OperationId>,
    /// Target of an approved forced promotion; cleared by the promotion.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forced: Option<DcId>,
    /// The last failover that changed the home, until an operator resets the flap counter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_failover: Option<LastFailover>,
    /// One sentence: why the unit is in this phase.
    pub reason: String,
    /// When the unit entered its current phase.
    #[schema(value_type = String, format = DateTime)]
    pub since: Timestamp,
    /// Conditions such as `Ready` and `FullyReplicated`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
    /// The most recent periods whose commits are not proven to be replicated, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unverified: Vec<UnverifiedInterval>,
    /// The PostgreSQL version of the last upgrade.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// Whether the unit's data may be in a repository, so that its home must not create an empty database.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_restore: bool,
    /// The record of the last restore that replaced the unit's database by a copy, with the copy's name and first
    /// epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub activation: Option<Activation>,
    /// Why and since when the unit refuses its application's requests, for example during a restore or an import.
    /// Absent while the unit is open.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub closed: Option<Closure>,
    /// The state of the transfers of the unit's data in a major upgrade, a split or an online import.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ownership: Option<Ownership>,
    /// How often the passwords of the roles that can write were rotated.
    #[serde(default)]
    pub password_generation: u32,
}

impl UnitStatus {
    /// The logical replication with another unit, if any.
    pub fn link(&self) -> Option<&ReplicationLink> {
        self.ownership.as_ref()?.link.as_ref()
    }

    /// The cutover of slots that is in progress, if any.
    pub fn handover(&self) -> Option<&Handover> {
        self.ownership.as_ref()?.handover.as_ref()
    }

    /// Whether the cutover of an upgrade or a split has reached the point at which the database's fence must reject all
    /// of the application's transactions.
    pub fn is_fenced(&self) -> bool {
        self.handover().is_some_and(|handover| handover.is_fenced)
    }

    /// Whether gateways must hold the unit's requests, or reject them because it is closed.
    pub fn holds(&self) -> bool {
        self.phase.holds() || self.handover().is_some() || self.closed.is_some()
    }

    /// The online import that is not finalized, if any.
    pub fn import(&self) -> Option<&DatabaseImport> {
        self.ownership.as_ref()?.import.as_deref()
    }

    /// The last exchange of databases with another unit, if any.
    pub fn exchange(&self) -> Option<&Exchange> {
        self.ownership.as_ref()?.exchange.as_ref()
    }

    /// The exchange of databases that a replica has yet to carry out, if `epoch_seen` is the highest epoch that the
    /// replica has seen.
    pub fn exchange_after(&self, epoch_seen: Epoch) -> Option<&Exchange> {
        self.exchange()
            .filter(|exchange| epoch_seen < exchange.epoch)
    }

    /// Whether the unit is promoting its primary as the last step of an exchange: the cutover of a major upgrade, in
    /// which the unit and its shadow trade databases.
    pub fn is_exchanging(&self) -> bool {
        matches!(self.phase, Phase::Promoting { .. })
            && self
                .exchange()
                .is_some_and(|exchange| exchange.epoch == self.epoch)
    }

    /// Whether a replica whose highest seen epoch is `epoch_seen` may still hold a database that the unit no longer
    /// uses, because a restore or a major upgrade has replaced that database in a later epoch.
    pub fn supersedes(&self, epoch_seen: Epoch) -> bool {
        self.activation
            .as_ref()
            .is_some_and(|activation| epoch_seen < activation.epoch)
            || self.exchange_after(epoch_seen).is_some()
    }

    /// The host of the replica in a data center.
    pub fn host_in(&self, dc: &DcId) -> Option<&HostId> {
        self.placement.get(dc).map(|placement| &placement.host)
    }

    /// The placement of the replica on a host, if there is one.
    pub fn placement_on(&self, host: &HostId) -> Option<&Placement> {
        self.placement
            .values()
            .find(|placement| placement.host == *host)
    }

    /// The name of the replica on a host, which is the host's data center unless the replica is a stand-in.
    pub fn replica_on(&self, host: &HostId) -> Option<&DcId> {
        let mut placements = self.placement.iter();
        placements.find_map(|(dc, placement)| (placement.host == *host).then_some(dc))
    }

    /// Whether `host` has the replica that is the primary, or is being promoted.
    pub fn is_home(&self, host: &HostId) -> bool {
        self.host_in(&self.home) == Some(host)
    }

    /// The data center in which the replica with this name runs.
    pub fn location_of<'a>(&'a self, replica: &'a DcId) -> &'a DcId {
        let placement = self.placement.get(replica);
        let elsewhere = placement.and_then(|placement| placement.stands_in_at.as_ref());
        elsewhere.unwrap_or(replica)
    }

    /// Whether the replica with this name runs outside the data center of that name.
    pub fn is_stand_in(&self, replica: &DcId) -> bool {
        self.location_of(replica) != replica
    }

    /// Whether the replica in a data center is in the same region as the home.
    pub fn is_in_home_region(&self, dc: &DcId) -> bool {
        let region = |dc| self.placement.get(dc).map(|placement| &placement.region);
        region(dc).is_some() && region(dc) == region(&self.home)
    }

    /// Whether one of the unit's claims names the replica in `dc` as primary or as a member of the sync set. An
    /// election may then need that replica to prove that no acknowledged commit is lost.
    pub fn is_claimed(&self, dc: &DcId) -> bool {
        self.claims
            .iter()
            .any(|claim| claim.primary == *dc || claim.set.members.contains(dc))
    }

    /// The period in which the primary may have acknowledged commits that no other replica holds, provided that no
    /// promotion has ended the period. The primary can still replicate these commits. `None` if there is no such
    /// period.
    pub fn open_unverified(&self) -> Option<&UnverifiedInterval> {
        self.unverified
            .iter()
            .find(|interval| interval.until.is_none())
    }

    /// The periods whose commits may have been lost because a replica was promoted without proof that it had every
    /// commit. `None` if the unit has had no such promotion.
    pub fn loss_history(&self) -> Option<LossHistory> {
        let epoch = self.unproven_epoch?;
        let mut intervals = self.unverified.clone();
        intervals.retain(|interval| interval.until.is_some());

        Some(LossHistory { epoch, intervals })
    }

    /// The sync set that the current primary must enforce: the standbys that may confirm a commit, and how many must.
    /// `None` until the current epoch has a claim.
    pub fn desired_set(&self) -> Option<&SyncSet> {
        self.claims
            .last()
            .filter(|claim| claim.epoch == self.epoch)
            .map(|claim| &claim.set)
    }
}
