//! Observed state that agents and gateways report. A missing or stale report means unknown, never absent.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use dujiang_types::isolation::Isolation;
use dujiang_types::{AppId, DcId, Epoch, Lsn, OperationId, Position, Revision, UnitId};
use ipnet::Ipv4Net;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::application::canary::CanarySample;
use crate::application::member_set::MemberReport;
use crate::postgres::health::ReplicaHealth;
use crate::unit::{LossHistory, SyncSet, UnverifiedInterval};

/// One agent's view of one unit's replica in its data center.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReplicaReport {
    /// Revision of the unit's record the agent has last acted on.
    pub revision: Revision,
    /// The highest epoch that the agent has acted on; persisted across restarts.
    #[serde(default)]
    pub epoch_seen: Epoch,
    /// State of the data directory.
    pub data: DataState,
    /// What the agent has observed of the replica's condition, such as damaged files, WAL replay, stalls and repairs.
    #[serde(default)]
    pub health: ReplicaHealth,
    /// State of the PostgreSQL process.
    pub state: ReplicaState,
    /// The flushed WAL position; `None` if unknown.
    pub position: Option<Position>,
    /// The position up to which the replica has replayed WAL, if known.
    pub replayed: Option<Lsn>,
    /// Remaining milliseconds of the agent's promise not to promote this replica.
    pub promised_ms: u64,
    /// What the agent is doing or waiting for, in one sentence.
    pub note: String,
    /// The last failure with its root cause, such as PostgreSQL's error. Cleared when the replica has recovered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Overrides of protected settings detected within the last hour, one entry per setting.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub drift: Vec<Drift>,
    /// Set from an override of synchronous replication until the sync set has confirmed a later commit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unverified: Option<UnverifiedInterval>,
    /// The latest loss history that the agent has seen in the unit's record; persisted across restarts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loss_history: Option<LossHistory>,
    /// The operation of the last planned move for which the primary declined to shut down, because a transaction did
    /// not finish in time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub declined_move: Option<OperationId>,
    /// Up to ten unlogged tables and sequences of a primary that its agent has yet to make logged. No move starts before then.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unlogged_tables: Vec<String>,
}

impl ReplicaReport {
    /// The best available explanation of the replica's state: its error, or else its note.
    pub fn cause(&self) -> &str {
        self.error.as_deref().unwrap_or(&self.note)
    }
}

/// The report that someone has changed a PostgreSQL setting or object that the platform manages, for example with
/// `ALTER SYSTEM`. The agent reverts the change; a failed repair is the replica's `error`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Drift {
    /// A PostgreSQL parameter, a configuration file, `fence` or `role NAME`.
    pub setting: String,
    /// Where the latest override was found, for example `ALTER SYSTEM`.
    pub source: String,
    /// When the agent last detected that someone had overridden this setting, by the wall clock.
    #[schema(value_type = String, format = DateTime)]
    pub at: Timestamp,
    /// How often an override of this setting has been detected since the agent started.
    pub count: u64,
}

/// Whether a replica's data directory holds a database, as its agent reports it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "name", rename_all = "lowercase")]
pub enum DataState {
    /// The replica's data directory is missing, or is incomplete and due to be recreated.
    Absent,
    /// The data directory holds a database.
    Present {
        /// The highest epoch under which this data was promoted, if it ever was.
        primary_epoch: Option<Epoch>,
    },
}

/// What a replica's PostgreSQL server is doing, as its agent reports it: for example, starting, following a primary or
/// running as the primary.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(tag = "name", rename_all = "lowercase")]
pub enum ReplicaState {
    /// The replica's data directory is being created, cloned, rewound or rebuilt.
    Preparing {
        /// The preparation in progress: `init`, `clone`, `rewind` or `rebuild`.
        task: String,
    },
    /// The agent has verified that the replica's PostgreSQL server is not running.
    Stopped {
        /// The position of the shutdown checkpoint of a cleanly stopped primary. A standby that has replayed past this
        /// position holds every commit.
        sealed: Option<Position>,
    },
    /// PostgreSQL has started, but has not yet replayed enough WAL to be consistent.
    Starting,
    /// A standby that has been disconnected from its primary for an election. The standby receives no more WAL, so its
    /// reported `position` is final for that epoch's election.
    Detached {
        /// The epoch of the election for which the standby was disconnected from its primary.
        epoch: Epoch,
    },
    /// The replica runs as a standby that replicates from a primary, or is trying to connect to that primary.
    Following {
        /// Data center of the upstream primary.
        from: DcId,
        /// Epoch of the upstream primary.
        epoch: Epoch,
        /// Whether the replication connection is established.
        streaming: bool,
    },
    /// Running as the primary of an epoch.
    Primary {
        /// The epoch under which the replica was promoted.
        epoch: Epoch,
        /// Whether the primary accepts client connections.
        open: bool,
        /// The sync set in force: applied in every session **and** confirmed by a later commit position
        /// flushed by enough members.
        confirmed: Option<SyncSet>,
        /// The standbys that are connected to the primary.
        standbys: BTreeMap<DcId, StandbyReport>,
    },
}

/// A standby as its primary sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StandbyReport {
    /// True if the standby is streaming, rather than catching up from an archive or a replication slot.
    pub streaming: bool,
    /// The position up to which the standby has flushed WAL to its disk.
    pub flushed: Lsn,
    /// Replication lag in bytes.
    pub lag_bytes: u64,
}

/// One instance of an application, or a gateway, as its agent sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct InstanceReport {
    /// The address on which the instance listens for requests.
    #[schema(value_type = String, example = "127.0.11.1:9000")]
    pub address: SocketAddr,
    /// Whether the process is running and passed a recent readiness probe.
    pub ready: bool,
    /// The process id, if the process is running.
    pub pid: Option<u32>,
    /// How many times the agent has started this instance since the agent itself started.
    pub starts: u32,
    /// The instance's current activity, or the reason why the instance is not ready.
    pub note: String,
    /// The revision of the application that the instance runs; 0 for the platform's own processes.
    #[serde(default)]
    pub revision: u64,
    /// Whether the instance has not been started, because one of its dependencies is not ready. `note` names the
    /// dependency.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub waiting: bool,
    /// The reason why the instance last exited or could not start. Cleared when the instance is ready.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    /// The reason for the last exit, while the instance is in a crash loop. Such an instance can be ready between its exits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub crash_loop: Option<String>,
    /// The reason why a running instance has not received its current configuration or credentials.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settings_failure: Option<String>,
    /// The last log lines of an application's instance that is not ready.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_tail: Option<String>,
    /// The isolation of a running instance. Absent if unknown, and for the platform's own processes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub isolation: Option<Isolation>,
    /// For a database proxy, the addresses from which it accepts connections.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Vec<String>>)]
    pub database_clients: Option<BTreeSet<Ipv4Net>>,
    /// The paths at which the program has tried to write, although its files are read-only.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub refused_writes: Vec<String>,
    /// When the host last saved the dump of a JVM of the instance's application that ran out of memory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub dumped_at: Option<jiff::Timestamp>,
    /// What the sidecar of a member has answered to the last probe.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<Box<MemberReport>>,
}

/// The condition of an application that exists, and is false, while an instance reports a crash loop.
pub const STABLE: &str = "Stable";
/// The condition of an application that exists, and is false, while an instance reports refused writes.
pub const WRITABLE: &str = "Writable";

impl InstanceReport {
    /// The reason for an exit, such as "exited with status 1", with the exception that ends the program's output.
    pub fn cause(exit: String, exception: Option<&str>) -> String {
        match exception {
            Some(exception) => format!("{exit}; last exception: {exception}"),
            None => exit,
        }
    }

    /// Whether the instance is ready, and is not merely between two crashes.
    pub fn is_healthy(&self) -> bool {
        self.ready && self.crash_loop.is_none()
    }

    /// Why the instance has exited, cannot start or keeps crashing.
    pub fn fault(&self) -> Option<&str> {
        self.failure.as_deref().or(self.crash_loop.as_deref())
    }

    /// The report of an instance that is not started until `dependency` is ready.
    pub fn waiting_for(dependency: Dependency, address: SocketAddr, revision: u64) -> Self {
        Self {
            address,
            ready: false,
            pid: None,
            starts: 0,
            note: dependency.note(),
            revision,
            waiting: true,
            failure: None,
            crash_loop: None,
            // Any log under this instance's name belongs to an earlier instance.
            log_tail: Some(String::new()),
            isolation: None,
            database_clients: None,
            settings_failure: None,
            refused_writes: Vec::new(),
            dumped_at: None,
            member: None,
        }
    }
}

/// Something that must be ready before an instance starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dependency {
    /// The instance waits for its certificate, key and database password.
    Credentials,
    /// The instance waits for the host's gateway, through which a sidecar finds databases and services.
    Gateway,
    /// The instance waits until the database of one of its application's units is initialized.
    Database,
    /// The instance waits for its application's cache server on the host.
    Cache,
    /// The instance waits until its application's bucket exists in the object store.
    Bucket,
    /// The instance waits until the host has mounted its application's volume.
    Volume,
    /// The instance waits until each service that it uses has created the application's account.
    Service,
    /// The singleton waits until the host holds its application's singleton lease.
    Lease,
    /// The singleton stays stopped while another revision of the same process runs.
    OtherRevision,
    /// The instance waits until the host has downloaded the files of its release.
    Release,
    /// The instance waits until the release command of the application's first rollout has succeeded, or until a
    /// restore has replaced the application's files.
    ReleaseCommand,
    /// The instance waits for the exit of a stopping instance that has the same name, port or user.
    Predecessor,
    /// The instance waits until the host can enforce the isolation that production requires.
    Sandbox,
    /// The end of a recovery drill, which keeps the instance's environment down in this data center.
    Drill,
}

impl Dependency {
    /// The status note of an instance that waits for this dependency, such as `waiting for the gateway`.
    pub fn note(self) -> String {
        let name = match self {
            Self::Credentials => "its credentials",
            Self::Gateway => "the gateway",
            Self::Database => "its database",
            Self::Cache => "its cache",
            Self::Bucket => "its bucket",
            Self::Volume => "its volume",
            Self::Service => "its services",
            Self::Lease => "the singleton lease",
            Self::OtherRevision => "the other revision of the singleton",
            Self::Release => "its release",
            Self::ReleaseCommand => "the release command or a restore",
            Self::Predecessor => "an earlier instance to stop",
            Self::Sandbox => "a host that enforces isolation",
            Self::Drill => "the end of a recovery drill",
        };

        format!("waiting for {name}")
    }
}

/// A gateway's report to the control plane: the version of its routing table, the requests that it holds or awaits, and
/// its request counters.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct GatewayReport {
    /// The version of the routing table that the gateway uses.
    pub table: Revision,
    /// For each unit whose requests are held, the number of requests that the gateway has already forwarded and that
    /// have no response yet. A cutover waits for these requests to drain.
    pub in_flight: BTreeMap<UnitId, u64>,
    /// For each unit whose requests are held for a cutover or a failover, the number of requests that are queued in the
    /// gateway.
    pub held: BTreeMap<UnitId, u64>,
    /// The effect of each unit's recent cutover on this gateway's clients, such as the longest hold. The statistics are
    /// used only for an operation's evidence.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub cutovers: BTreeMap<UnitId, CutoverStats>,
    /// Counters of the requests from the gateway's direct clients, by unit. The counters reset when the gateway
    /// restarts.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub requests: BTreeMap<UnitId, RequestTotals>,
    /// The responses of this host's instances, for each application that has a canary.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub canaries: BTreeMap<AppId, CanarySample>,
}

impl GatewayReport {
    /// Combines another gateway's report with this one: adds its counts of requests, and keeps the older routing table
    /// version. All other fields stay unchanged.
    pub fn merge(&mut self, other: &Self) {
        self.table = self.table.min(other.table);
        for (sums, counts) in [
            (&mut self.in_flight, &other.in_flight),
            (&mut self.held, &other.held),
        ] {
            for (unit, count) in counts {
                let sum = sums.entry(unit.clone()).or_default();
                *sum = sum.saturating_add(*count);
            }
        }

        for (unit, totals) in &other.requests {
            let sum = self.requests.entry(unit.clone()).or_default();
            sum.total = sum.total.saturating_add(totals.total);
            sum.failed = sum.failed.saturating_add(totals.failed);
            sum.rejected = sum.rejected.saturating_add(totals.rejected);
            sum.retried = sum.retried.saturating_add(totals.retried);
            sum.shed = sum.shed.saturating_add(totals.shed);
            sum.writes_succeeded = sum.writes_succeeded.saturating_add(totals.writes_succeeded);
            sum.writes_failed = sum.writes_failed.saturating_add(totals.writes_failed);
        }
    }
}

/// A gateway's counts of the responses and the retries for the requests to one unit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RequestTotals {
    /// The number of responses with any status.
    pub total: u64,
    /// The number of responses with a 5xx status.
    pub failed: u64,
    /// Responses with a 4xx status, which show neither success nor failure.
    #[serde(default)]
    pub rejected: u64,
    /// Attempts that have failed, and after which the gateway has held the request for a retry. `total` does not include them.
    #[serde(default)]
    pub retried: u64,
    /// Requests that this gateway has rejected because the unit is overloaded, including requests that another gateway
    /// has forwarded. Rejections by a rate limit are not included.
    #[serde(default)]
    pub shed: u64,
    /// Responses with a 2xx status to requests whose method writes, such as `POST`.
    #[serde(default)]
    pub writes_succeeded: u64,
    /// Responses with a 5xx status to requests whose method writes.
    #[serde(default)]
    pub writes_failed: u64,
}

impl RequestTotals {
    /// The number of responses with a status below 400: the total without the failed and the rejected requests.
    pub fn succeeded(self) -> u64 {
        self.total
            .saturating_sub(self.failed)
            .saturating_sub(self.rejected)
    }
}

/// The effect of a unit's cutover on one gateway's direct clients.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CutoverStats {
    /// The epoch that the unit has after the cutover.
    pub epoch: Epoch,
    /// When the gateway first routed to the unit's home under the new epoch.
    #[schema(value_type = Option<String>, format = DateTime)]
    pub routed_at: Option<Timestamp>,
    /// Time of the first non-5xx response in that epoch.
    #[schema(value_type = Option<String>, format = DateTime)]
    pub first_success_at: Option<Timestamp>,
    /// The number of requests that the gateway held during the cutover, including any that then failed.
    pub held: u64,
    /// The longest time, in microseconds, for which the gateway held a request during the cutover.
    pub longest_hold_us: u64,
    /// Responses with a 5xx status, from ten seconds before the cutover.
    pub failed: u64,
}
