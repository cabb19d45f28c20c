//! Records from which data loss is reconstructed: the manifest of a diverged replica and the gateways' response journal.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{DcId, Epoch, HostId, Lsn, Position, UnitId};

/// Name of the manifest in a directory of diverged WAL.
pub const LOSSES_FILE: &str = "losses.json";
/// Name of the response journal in a gateway's directory.
pub const RESPONSES_FILE: &str = "responses.jsonl";
/// The file extension that a gateway's response journal gets when the journal is full and a new file is started.
pub const ROTATED_EXTENSION: &str = "older.jsonl";
/// Length of the ID prefix that the records of one bulk request share.
pub const ID_PREFIX: usize = 32;

/// Column values in PostgreSQL's text format, by column name. NULLs are omitted.
pub type Row = BTreeMap<String, String>;

/// What a replica committed after its WAL diverged from the new primary's. Written before the replica is rewound.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LossManifest {
    /// The replica's unit.
    pub unit: UnitId,
    /// The replica's data center.
    pub dc: DcId,
    /// The last epoch in which the replica was primary, if any.
    pub epoch: Option<Epoch>,
    /// The WAL position at which the replica's history diverged from the new primary's.
    pub fork: Lsn,
    /// The position at which the replica's WAL ended before the replica was rewound.
    pub end: Position,
    /// The number of transactions that the replica committed between `fork` and `end`.
    pub transactions: u64,
    /// The transactions between `fork` and `end`, in commit order. Transactions that are known to have changed none of
    /// the application's data are omitted.
    #[serde(default)]
    pub commits: Vec<LostCommit>,
    /// The rows that the lost transactions wrote, for each table that the application lists in `dujiang_loss_columns`.
    pub rows: BTreeMap<String, Vec<Row>>,
    /// Why the manifest is incomplete, in which case the preserved WAL needs manual analysis.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub incomplete: Option<String>,
}

/// A transaction that a former primary committed after its WAL had diverged from the new primary's, and that the unit
/// has therefore lost.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostCommit {
    /// The transaction ID on the abandoned timeline.
    pub xid: u32,
    /// The commit time with its time zone, as `pg_waldump` prints it.
    pub committed_at: String,
    /// The tables that the transaction changed, as `SCHEMA.NAME`, or by filenode if a table has since been dropped or
    /// rewritten. The list may be partial if the WAL is very long.
    pub tables: BTreeSet<String>,
    /// Whether the manifest has a row that this transaction wrote.
    pub has_rows: bool,
}

/// The transactions that a unit's former primaries may have lost, as collected from the hosts by `GET
/// /v1/units/{name}/losses`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnitLosses {
    /// The unit's manifests by location, which is `HOST:PATH`.
    pub manifests: BTreeMap<String, LossManifest>,
    /// The hosts that could not be searched, each with the cause.
    pub unreachable: BTreeMap<HostId, String>,
}

/// A line of a gateway's response journal: the response to a write with an idempotency key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResponseRecord {
    /// The wall-clock time at which the gateway recorded the response.
    pub at: String,
    /// The unit that the write was routed to.
    pub unit: UnitId,
    /// The unit's epoch according to the gateway's routing table, for the write that this line records.
    pub epoch: Epoch,
    /// The idempotency key.
    pub key: String,
    /// The HTTP status of the response to the write.
    pub status: u16,
    /// Comma-separated ID prefixes of the records that a bulk request wrote.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub written: Option<String>,
}
