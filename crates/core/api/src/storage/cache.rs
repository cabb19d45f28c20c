//! The `Cache` kind, which records the primary and the replicas of a durable cache, and what agents report about them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use dujiang_types::error::{Code, Problem};
use dujiang_types::{AppId, DcId, Epoch, HostId, ScopeLevel};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::application::ApplicationSpec;
use crate::backup::file_backup::FileBackup;
use crate::host::HostSpec;
use crate::operation::Target;
use crate::{AccessClass, Condition, ConditionStatus, Kind, Object, Reference, params};

/// The condition that is true while the primary accepts commands.
pub const READY: &str = "Ready";
/// The condition that is true while a replica in another data center has every acknowledged write.
pub const REPLICATED: &str = "Replicated";

/// A `Cache` resource, which records the primary and the replicas of an application's durable cache.
pub type Cache = Object<DurableCacheSpec>;

/// The replicated Redis or Valkey servers of the application of the same name, which declares a durable cache.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DurableCacheSpec {
    /// The application's UID, which names the data directory on each host.
    pub application_uid: String,
}

/// The status of a durable (replicated and persisted) cache: its epoch, its primary, its servers and its conditions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct CacheStatus {
    /// The cache's epoch, which increases with each election of a primary. It is 0 before the first election.
    pub epoch: Epoch,
    /// The last epoch whose primary was seen to accept commands.
    pub confirmed_epoch: Epoch,
    /// The host that runs the cache's primary server.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub primary: Option<HostId>,
    /// The Redis `run_id` of the elected server process. A restarted server has a different `run_id`, and must be
    /// elected again.
    pub run_id: String,
    /// Whether the primary has been asked to end its epoch, for a planned switchover.
    pub sealing: bool,
    /// The servers by host, including the primary.
    pub members: BTreeMap<HostId, CacheMember>,
    /// The replicas for which each write waits.
    pub sync: CacheSyncSet,
    /// The last time that a server's damaged data was replaced by the data of another server.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_repair: Option<CacheRepair>,
    /// Whether a running restore keeps applications out.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_closed: bool,
    /// Whether a restore has begun to replace the keys, and has not completed. Applications stay out until one completes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_incomplete: bool,
    /// The backups, oldest first. Each has passed a test restore.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub backups: Vec<FileBackup>,
    /// Why the last backup or test restore failed. The listed backups may be damaged until a new one succeeds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_failure: Option<String>,
    /// When the last scheduled backup was started.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub backup_scheduled_at: Option<Timestamp>,
    /// The cache's health. `Ready` means that the primary accepts commands, and `Replicated` that a replica in another
    /// data center is in sync.
    pub conditions: Vec<Condition>,
}

/// The replicas that must have a write before the write is acknowledged.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct CacheSyncSet {
    /// The epoch to which the set applies.
    pub epoch: Epoch,
    /// Increases with each change of the set.
    pub version: u64,
    /// The hosts of the replicas.
    pub replicas: BTreeSet<HostId>,
    /// The Redis `run_id` of each replica that is proven to have every acknowledged write.
    pub proven: BTreeMap<HostId, String>,
    /// The earliest epoch of which the data has every write, including the writes that were not yet acknowledged.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub complete_since: Option<Epoch>,
}

/// The replacement of a cache server's damaged, shortened or missing data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CacheRepair {
    /// The host whose data was damaged.
    pub host: HostId,
    /// The host from which the data was copied.
    pub source: HostId,
    /// When the damage was found.
    #[schema(value_type = String, format = DateTime)]
    pub time: Timestamp,
}

/// One server of a durable cache.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CacheMember {
    /// The cache server's data center.
    pub dc: DcId,
    /// The address at which the cache server accepts connections.
    #[schema(value_type = String)]
    pub address: SocketAddr,
    /// The last observed replication lag in seconds, rounded up to a power of two. It is 0 for the primary, and absent
    /// for a server that does not replicate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lag_s: Option<u64>,
}

impl CacheMember {
    /// The largest replication lag, in seconds, at which a cache replica may take over in a switchover.
    pub const IN_SYNC_LAG_S_MAX: u64 = 8;

    /// Whether this cache server is close enough to the primary to take over in a switchover.
    pub fn is_in_sync(&self) -> bool {
        self.lag_s
            .is_some_and(|lag_s| lag_s <= Self::IN_SYNC_LAG_S_MAX)
    }
}

impl CacheStatus {
    /// Where sidecars and replicas connect; `None` before the first election.
    pub fn route(&self) -> Option<CacheRoute> {
        Some(CacheRoute {
            epoch: self.epoch,
            address: self.members.get(self.primary.as_ref()?)?.address,
            complete_since: self.sync_set().and_then(|sync| sync.complete_since),
        })
    }

    /// The sync set of the current epoch; `None` if the epoch was begun by a control server without sync sets.
    pub fn sync_set(&self) -> Option<&CacheSyncSet> {
        (self.sync.epoch == self.epoch).then_some(&self.sync)
    }

    /// Whether the primary must keep applications out, because of a restore.
    pub fn is_locked(&self) -> bool {
        self.is_closed || self.is_incomplete
    }

    /// Whether the primary is on `host`.
    pub fn is_primary(&self, host: &HostId) -> bool {
        self.primary.as_ref() == Some(host)
    }

    /// The cache servers, other than the primary, whose replication lag is small enough for a switchover,
    /// each with its host.
    pub fn in_sync_replicas(&self) -> impl Iterator<Item = (&HostId, &CacheMember)> {
        self.members
            .iter()
            .filter(|(host, member)| member.is_in_sync() && !self.is_primary(host))
    }

    /// Whether the cache's condition named `kind`, which is [`READY`] or [`REPLICATED`], has the status `True`.
    pub fn meets(&self, kind: &str) -> bool {
        self.conditions
            .iter()
            .any(|condition| condition.kind == kind && condition.status == ConditionStatus::True)
    }
}

/// The location of a durable cache's primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CacheRoute {
    /// The epoch of the cache's primary. The credentials for connecting to the primary depend on the epoch.
    pub epoch: Epoch,
    /// The address at which the cache's primary accepts connections.
    #[schema(value_type = String)]
    pub address: SocketAddr,
    /// The earliest epoch of which the data has every write, including the writes that were not yet acknowledged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub complete_since: Option<Epoch>,
}

impl CacheRoute {
    /// Whether this primary has every write that the primary of `epoch` has executed.
    pub fn has_writes_of(&self, epoch: Epoch) -> bool {
        (self.complete_since.unwrap_or(self.epoch)..=self.epoch).contains(&epoch)
    }
}

/// The marker that the primary of a durable cache writes into its data when its epoch begins and ends. The marker is
/// replicated and persisted together with the keys.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EpochMarker {
    /// The epoch that the data belongs to; 0 for an empty server.
    pub epoch: Epoch,
    /// Whether the data has every write of that epoch.
    pub is_sealed: bool,
}

/// An agent's report about the server of a durable cache on its host. No report is sent while the server is down or is
/// loading its data.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[expect(clippy::struct_excessive_bools, reason = "independent observations")]
pub struct CacheReport {
    /// The Redis `run_id`, which identifies the server process.
    pub run_id: String,
    /// The marker in this server's data that the cache's primary writes when its epoch begins and ends.
    pub marker: EpochMarker,
    /// The server's replication offset in bytes; 0 if the server has not replicated since it started.
    pub offset: u64,
    /// The version of the sync set in this server's data.
    #[serde(default)]
    pub sync_version: u64,
    /// How far this server's data reaches within its epoch. Unlike the offset, the position survives a restart.
    #[serde(default)]
    pub position: u64,
    /// When the agent set aside data that the server could not load.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub discarded_at: Option<Timestamp>,
    /// Whether the server has loaded files that contradict their checksums, and has not yet replaced that data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_damaged: bool,
    /// Whether the server is a promoted primary, which accepts the commands of clients unless it is locked.
    pub is_open: bool,
    /// Whether the primary keeps applications out, because of a restore.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_locked: bool,
    /// Whether the server is a replica that has recently received data from its primary.
    pub is_streaming: bool,
    /// For each connected replica, the age in milliseconds of the oldest write that it has not acknowledged.
    pub lag_ms: BTreeMap<HostId, u64>,
    /// The memory that the server uses, in KiB.
    pub used_kib: u32,
}

fn application_target(application: &AppId) -> Target {
    Target::new("applications", application.as_str())
}

params! {
    /// Backs up an application's durable cache, and proves in a scratch server that the backup restores.
    BackupCache = "backup-cache", |params| application_target(&params.application), {
        /// The name of the application.
        pub application: AppId,
    }
    /// Replaces the keys of an application's durable cache by one of its backups.
    RestoreCache = "restore-cache", |params| application_target(&params.application), {
        /// The name of the application.
        pub application: AppId,
        /// The ID of the backup.
        pub backup: String,
        /// Whether to skip the backup of the current keys, by which the restore could be undone.
        #[serde(default)]
        pub discard_current: bool,
    }
}

impl Kind for DurableCacheSpec {
    type Status = CacheStatus;

    const KIND: &'static str = "Cache";
    const PLURAL: &'static str = "caches";
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("Primary", "/status/primary"),
        ("Epoch", "/status/epoch"),
        ("Ready", "/status/conditions/0/status"),
        ("Replicated", "/status/conditions/1/status"),
        ("Reason", "/status/conditions/1/reason"),
    ];
    const LEVEL: ScopeLevel = ScopeLevel::Environment;
    const RELATED: &'static [&'static str] = &[ApplicationSpec::PLURAL, HostSpec::PLURAL];
    const PART_OF: &'static [&'static str] = &[ApplicationSpec::PLURAL];
    const ACCESS: AccessClass = AccessClass::Workload;
    const WRITABLE: bool = false;
    const HOLDS_DATA: bool = true;

    fn initial_status(&self, _: Timestamp) -> CacheStatus {
        CacheStatus::default()
    }

    fn references(cache: &Cache) -> Vec<Reference> {
        let mut references = vec![Reference::to::<ApplicationSpec>(
            "metadata.name",
            cache.id(),
        )];

        // The cache of a stopped application cannot leave a drained host.
        if let Some(host) = &cache.status.primary {
            references.push(Reference::to::<HostSpec>("status.primary", host));
        }

        references
    }

    fn check_deletion(_: &Cache) -> Result<(), Problem> {
        Err(Problem::new(
            Code::Rejected,
            "a cache is deleted with its application; to empty it, send FLUSHALL",
        ))
    }
}
