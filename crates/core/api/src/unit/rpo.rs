//! Current RPO of a unit (the data at risk if its home fails), replication lag, and the statistics behind
//! them.

use std::collections::BTreeMap;

use dujiang_types::DcId;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::ConditionStatus;

/// The transaction counter and the connection counts of one replica, as its agent reports them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReplicaStats {
    /// The application's latest transaction number; `None` if it declares no counter or the counter is
    /// unreadable.
    #[serde(default)]
    pub transactions: Option<u64>,
    /// Open client connections; `None` if unknown.
    #[serde(default)]
    pub connections: Option<u32>,
    /// The number of client connections that the replica allows; `None` if unknown.
    #[serde(default)]
    pub connections_max: Option<u32>,
}

/// The CPU load and the disk space of a host, as its agent reports them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HostStats {
    /// Number of CPUs.
    pub cpus: u32,
    /// One-minute load average per CPU, in percent.
    pub load_percent: u32,
    /// Bytes available to the database user on the data file system.
    pub disk_free_bytes: u64,
    /// The size of the data file system, in bytes.
    pub disk_bytes: u64,
}

/// Lag of a standby relative to its primary.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReplicationLag {
    /// The bytes of WAL that the primary has and the standby lacks.
    pub bytes: u64,
    /// Milliseconds since the primary was at the standby's position.
    pub lag_ms: u64,
    /// The number of application transactions that the standby lacks, accurate to the number in flight; `None` if the
    /// application declares no counter.
    pub transactions: Option<u64>,
}

impl ReplicationLag {
    /// Describes the lag in transactions as a suffix for a summary, such as `, 3 counted transactions`. If the count is
    /// zero although WAL is missing, the suffix says that the count is unknown, because the application's counter may
    /// cover only some kinds of writes.
    pub fn transactions_suffix(self) -> String {
        match self.transactions {
            None => String::new(),
            Some(0) if self.bytes > 0 => ", transactions unknown".to_owned(),
            Some(count) => format!(", {count} counted transactions"),
        }
    }
}

/// An estimate of the data that may be lost by a forced promotion, which promotes a replica that is not proven to have
/// every acknowledged commit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PotentialDataLoss {
    /// Data center of the replica to promote.
    pub to: DcId,
    /// The upper bound of the loss: the replica has every commit before this time. Absent if no bound is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub since: Option<Timestamp>,
    /// The replica's lag at the primary's last report, if it is known. The loss can be larger.
    pub lag: Option<ReplicationLag>,
    /// Milliseconds after its last report in which the primary may have acknowledged further commits.
    pub unreported_ms: u64,
    /// Why zero data loss cannot be proven.
    pub reason: String,
}

/// Whether all of a unit's standbys are in its sync set, and so can confirm commits, with the reason and the time of
/// the last change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DurabilityView {
    /// Whether every standby is in the sync set.
    pub fully_replicated: ConditionStatus,
    /// When `fully_replicated` last changed, if that time is recorded.
    #[schema(value_type = Option<String>, format = DateTime)]
    pub since: Option<Timestamp>,
    /// A sentence that explains why the unit is, or is not, fully replicated.
    pub reason: String,
}

/// A unit's current recovery point: how much acknowledged data would be at risk if its home data center failed now, and
/// whether it could fail over automatically.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CurrentRpo {
    /// Whether all of the unit's standbys are in its sync set, as recorded in the unit's status.
    pub durability: DurabilityView,
    /// Whether the safety rules would allow an automatic failover.
    pub automatic: bool,
    /// The data center to which the unit would fail over, if there is a candidate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<DcId>,
    /// The rule that would block the failover, with its reason.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// Why the unit would stop serving although the safety rules allow a failover, for example because the new primary
    /// would have no standby. Absent if the unit would serve again by itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<String>,
    /// 0 if the standbys are proven to have every acknowledged commit. Otherwise `None`, because the primary may have
    /// written any amount since its last report; `at_risk_since` then bounds the loss.
    pub at_risk_bytes: Option<u64>,
    /// A lag of zero if the standbys are proven to have every acknowledged commit, and otherwise `None`.
    pub at_risk: Option<ReplicationLag>,
    /// The upper bound of the loss: a reachable standby has every commit before this time, and any later commit may be
    /// lost. Absent if nothing is at risk, or if no bound is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub at_risk_since: Option<Timestamp>,
    /// Lag of each standby as of the primary's last report.
    #[serde(default)]
    pub lag: BTreeMap<DcId, ReplicationLag>,
}
