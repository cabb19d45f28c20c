//! What agents report about their databases, and the control plane's view of it.

use std::collections::BTreeMap;

use dujiang_api::unit::change_feed::FeedReport;
use dujiang_types::{AppId, DcId, Epoch, Revision, SlotRange, UnitId};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::fence::FenceState;
use crate::replication::{LinkStatus, ReplicationReport};
use crate::series::{RecoveryWindow, Series};

/// The name of the temporary copy of a test restore.
pub const VERIFICATION_COPY: &str = "verification";
/// Prefix of the copy that holds the data which an activation replaced. The activation's epoch follows it.
pub const REPLACED_COPY_PREFIX: &str = "replaced-";

/// The state of one unit's database, with the reports of its replicas, as `GET /v1/database-status` lists it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DatabaseView {
    /// The unit's application.
    pub application: AppId,
    /// Data center of the primary.
    pub home: DcId,
    /// The slots that the unit serves. Empty if the unit only replicates from its peer.
    pub slots: Vec<SlotRange>,
    /// The other unit with which this unit replicates during an upgrade or a split.
    pub peer: Option<UnitId>,
    /// The state and the lag of the logical replication between this unit and the unit `peer`.
    pub replication: Option<LinkStatus>,
    /// The backup repository in use, if any.
    pub repository: Option<String>,
    /// The reports by data center. A replica whose agent is not reporting is missing.
    pub replicas: BTreeMap<DcId, DatabaseReport>,
}

impl DatabaseView {
    /// The state of the unit's backups and WAL archiving, as its primary reports it. `None` if the primary does not
    /// report, or has no backup repository.
    pub fn backups(&self) -> Option<&BackupStatus> {
        self.replicas.get(&self.home)?.backups.as_ref()
    }

    /// Finds the copy with this name, and its data center. After an activation, every replica keeps its replaced data
    /// under the same name; the former primary's copy is returned, because it is the most complete.
    pub fn find_copy(&self, name: &str) -> Option<(&DcId, &DatabaseCopy)> {
        self.copies()
            .filter(|(_, copy)| copy.name == name)
            .max_by_key(|(_, copy)| (copy.primary_epoch, copy.recovered_until))
    }

    /// The read-only database copies on the hosts of all replicas, each with its data center.
    pub fn copies(&self) -> impl Iterator<Item = (&DcId, &DatabaseCopy)> {
        self.replicas
            .iter()
            .flat_map(|(dc, report)| report.copies.iter().map(move |copy| (dc, copy)))
    }
}

/// An agent's report about the database of one replica, such as its PostgreSQL version, its size and its copies.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DatabaseReport {
    /// The revision of the unit's record whose settings the agent had considered when it reported `pending_restart`.
    pub revision: Revision,
    /// The running server's version; `None` if it does not respond.
    pub version: Option<String>,
    /// The size of the application's database in bytes, if it is known.
    pub bytes: Option<u64>,
    /// The discrepancies from restores that await a correction; `None` unless the application's hook has counted them.
    pub unresolved: Option<u64>,
    /// Whether the database refuses the application until a promotion without proof is reconciled.
    #[serde(default)]
    pub awaits_reconciliation: bool,
    /// The settings that take effect only after a restart, `version` among them.
    pub pending_restart: Vec<String>,
    /// The extensions that the unit's zone allows or the unit's parameters need, but whose packages the host lacks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_extensions: Vec<String>,
    /// The version of the platform secret whose password the server has last accepted.
    pub secret_version: Option<u32>,
    /// The slots that the database's fence owns and admits. Only a primary whose fence has slots reports this field.
    pub fence: Option<FenceState>,
    /// The state of the database's logical replication. Only a primary that takes part in such a replication reports
    /// this field.
    pub replication: Option<ReplicationReport>,
    /// The state of the backups and of WAL archiving. Only a primary that has a backup repository reports this field.
    pub backups: Option<BackupStatus>,
    /// The read-only database copies on the replica's host, such as restored backups.
    pub copies: Vec<DatabaseCopy>,
    /// The state of each change feed, by the feed's database role. Only a primary reports this field.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub feeds: BTreeMap<String, FeedReport>,
}

/// The state of a primary's backups and WAL archiving.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BackupStatus {
    /// The series to which the primary writes; `None` until the repository has been read.
    pub series: Option<Series>,
    /// The periods to which the series can be restored.
    pub windows: Vec<RecoveryWindow>,
    /// The oldest version of the platform secret that decrypts the WAL which the primary archives now.
    pub secret_version: Option<u32>,
    /// The last failure of archiving or of a backup, until the next success.
    pub error: Option<String>,
}

impl BackupStatus {
    /// When the newest backup of the database finished; `None` if there is no backup, or the repository has not been
    /// read yet.
    pub fn backed_up_at(&self) -> Option<Timestamp> {
        Some(self.series.as_ref()?.backups.last()?.finished_at)
    }

    /// When a test restore of one of the database's current backups last succeeded; `None` if no such test is known.
    pub fn verified_at(&self) -> Option<Timestamp> {
        self.series
            .as_ref()?
            .backups
            .iter()
            .filter_map(|backup| backup.verified_at)
            .max()
    }

    /// The latest time to which the database can be restored from its backups and archived WAL; `None` if there is no
    /// recovery window.
    pub fn restorable_until(&self) -> Option<Timestamp> {
        Some(self.windows.last()?.until)
    }
}

/// A read-only database beside a replica: a restored backup, or the data that an activation replaced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DatabaseCopy {
    /// The copy's name, which is unique on its host.
    pub name: String,
    /// The operation that restored the copy; `None` for data that an activation replaced.
    pub operation: Option<String>,
    /// The label of the backup from which the copy was restored.
    pub backup: Option<String>,
    /// The time of the copy's last commit, to within a second. For data that an activation replaced, the time is
    /// unknown until the copy is first opened.
    #[schema(value_type = Option<String>, format = DateTime)]
    pub recovered_until: Option<Timestamp>,
    /// An upper bound on the copy's PostgreSQL timeline.
    pub timeline: u32,
    /// For data that a restore has replaced, the last epoch in which that data belonged to the primary, if it ever did.
    pub primary_epoch: Option<Epoch>,
}

/// The result of reindexing the indexes that depend on a collation whose library has changed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReindexOutcome {
    /// The number of indexes that were reindexed.
    pub indexes: u64,
    /// Up to ten objects that could not be repaired, each with its remedy. The recorded collation versions were
    /// refreshed only if this list is empty.
    pub obstacles: Vec<String>,
}

/// A client's session on a primary.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DatabaseSession {
    /// The process id of the PostgreSQL backend that serves the session.
    pub pid: i32,
    /// The database role of the session.
    pub user: String,
    /// The client's address.
    pub client: Option<String>,
    /// The session's `state` in `pg_stat_activity`, such as `active` or `idle in transaction`.
    pub state: Option<String>,
    /// The age of the session's transaction, in milliseconds.
    pub transaction_ms: Option<u64>,
    /// The event for which the session waits, as `TYPE:EVENT`, if any.
    pub wait_event: Option<String>,
    /// The process ids of the sessions whose locks this session waits for.
    pub blocked_by: Vec<i32>,
    /// The session's current or last statement.
    pub query: String,
}
