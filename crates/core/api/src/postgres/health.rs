//! File damage, WAL replay, repairs and size of a replica.

use std::fmt;

use dujiang_types::{DcId, Epoch};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::postgres::dependency::DataDependency;

/// The condition of a replica's files and WAL replay, as observed by its agent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "independent API fields")]
pub struct ReplicaHealth {
    /// Evidence that a file is damaged, usually PostgreSQL's error message.
    pub damage: Option<String>,
    /// Why a damaged replica is not rebuilt automatically, and what an operator can do.
    pub remedy: Option<String>,
    /// The last PostgreSQL timeline on which the replica was seen to hold WAL; 0 if unknown.
    pub timeline: u32,
    /// The mode and the lag of the replica's WAL replay; `None` unless the replica is a standby that responds.
    pub replay: Option<Replay>,
    /// Whether the agent is shutting down, or has just started the replica and it has not replicated yet.
    pub restarting: bool,
    /// Whether the replica is stopped and its lease as a primary has expired, as after a stall of its host.
    pub lease_expired: bool,
    /// What the running server fails to do in time, if anything.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stall: Option<Stall>,
    /// Whether the replica is a primary whose commits have waited for a standby for at least 8 seconds. The stall ends
    /// when commits have been acknowledged again for 2 seconds.
    pub commits_stalled: bool,
    /// Whether the replica is a primary whose clients pass reads on only while the sync set confirms commits.
    pub has_read_leases: bool,
    /// Whether the replica is a standby whose upstream has ended the replication, and has refused a new connection.
    pub is_refused_by_upstream: bool,
    /// The number of rebuilds of this replica that have completed in the last hour.
    pub recent_rebuilds: usize,
    /// The old data directory that the replica's last rebuild has set aside, if any.
    pub quarantine: Option<Quarantine>,
    /// The outcome of the last rebuild that an operator requested.
    pub last_request: Option<RebuildOutcome>,
    /// The rewind, clone or rebuild that is in progress.
    pub repair: Option<Repair>,
    /// Whether the replica is a primary whose database has reached its size limit.
    pub size_limit_reached: bool,
    /// Why a primary refuses new data, with the remedy: its size limit, or a full disk.
    pub write_restriction: Option<String>,
    /// Whether the replica is a new primary that still has the write restriction of the former primary.
    pub inherited_write_restriction: bool,
    /// The collations, extensions and build options that the data depends on; empty until the agent has inspected the server.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dependencies: Vec<DataDependency>,
}

/// A rewind, clone or rebuild that is in progress.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Repair {
    /// Why the replica needs the repair.
    pub cause: String,
    /// The step that the replica's repair is performing now.
    pub step: RepairStep,
    /// Bytes that the step has copied or replayed.
    pub done_bytes: u64,
    /// Bytes that the step must copy or replay; `None` if that is not known.
    pub total_bytes: Option<u64>,
}

/// A step in the repair of a replica, by rewinding it or by copying the primary's data.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum RepairStep {
    /// Connecting to the primary, or saving the WAL that has diverged.
    #[default]
    Prepare,
    /// The replica replays its own WAL after a crash (PostgreSQL's crash recovery).
    Recover,
    /// Fetching the WAL that the primary no longer retains.
    FetchWal,
    /// Copying the changed blocks with `pg_rewind`.
    Rewind,
    /// Replaying the primary's WAL until the rewound data is consistent.
    Replay,
    /// Copying the whole database with `pg_basebackup`.
    Copy,
}

impl fmt::Display for RepairStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// The way in which a running PostgreSQL server is hung: it does not accept connections, answer queries or complete
/// writes in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Stall {
    /// The postmaster is stopped, or does not respond to a new connection in time. Open sessions may still work. A
    /// server that has only reached `max_connections` does not count as hung.
    Connections,
    /// The primary does not answer the agent's query of its state, so its standbys are unknown.
    Queries,
    /// The primary does not complete the agent's periodic test write (the write probe) in time.
    Writes,
}

/// The state of WAL replay on a standby: whether replay is held back, and how far it lags behind the received WAL.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Replay {
    /// Whether replay is held back deliberately.
    pub mode: ReplayMode,
    /// Bytes of WAL received but not replayed.
    pub lag_bytes: u64,
    /// Lower bound of the time for which received WAL has been waiting, in milliseconds.
    pub lag_ms: u64,
}

/// Whether WAL replay is held back deliberately.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ReplayMode {
    /// The standby replays WAL without a deliberate pause or delay.
    #[default]
    Running,
    /// WAL replay has been paused with `pg_wal_replay_pause()`.
    Paused,
    /// WAL replay is delayed by the setting `recovery_min_apply_delay`.
    Delayed,
}

impl fmt::Display for ReplayMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// A data directory that a rebuild has set aside.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Quarantine {
    /// The path of the old data directory on the database host.
    pub path: String,
    /// Why the replica was rebuilt.
    pub cause: String,
}

/// An operator's request to rebuild a standby.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RebuildRequest {
    /// The standby's data center.
    pub dc: DcId,
    /// The epoch in which the safety check passed. The request is void in any other epoch.
    pub epoch: Epoch,
    /// When the request was accepted; also its identifier.
    #[schema(value_type = String, format = DateTime)]
    pub requested_at: Timestamp,
}

/// The result of an operator's [`RebuildRequest`] to replace a standby's data with a fresh copy: success, or the error.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RebuildOutcome {
    /// The time at which the rebuild request was accepted, which identifies the request that this outcome belongs to.
    #[schema(value_type = String, format = DateTime)]
    pub requested_at: Timestamp,
    /// Why the copy failed, in which case the replica keeps its files; `None` on success.
    pub error: Option<String>,
}

impl ReplicaHealth {
    /// The outcome of `request`, or `None` if the agent has not finished it.
    pub fn outcome(&self, request: &RebuildRequest) -> Option<&RebuildOutcome> {
        self.last_request
            .as_ref()
            .filter(|outcome| outcome.requested_at == request.requested_at)
    }
}
