//! The plan and the progress of a recovery, which are its operation's result.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use dujiang_database::lineage::BackupSource;
use dujiang_database::reconciliation::{Purpose, ReconciliationReport};
use dujiang_database::report::DatabaseCopy;
use dujiang_database::series::RecoveryTarget;
use dujiang_types::{AppId, DcId, Epoch, HostId, UnitId};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::applied::Checksums;

/// Units per transaction. A switch writes four records for each, and the store allows 128.
pub(super) const BATCH: usize = 16;

/// The restore of some units of an application to one time.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Recovery {
    /// The operation's id.
    pub(crate) operation: String,
    pub(crate) application: AppId,
    pub(crate) purpose: Purpose,
    /// `None` for the end of the archive.
    pub(crate) time: Option<Timestamp>,
    /// The name of every unit's copy.
    pub(crate) copy: String,
    /// Whether the reconciliation reads the databases that the copies replace.
    pub(crate) reads_replaced: bool,
    pub(crate) units: BTreeMap<UnitId, RestoredUnit>,
    /// The units that are closed, but keep their databases.
    pub(crate) live: Vec<UnitId>,
    /// The epoch of each primary that has proven that the application cannot write to it.
    pub(crate) sealed: BTreeMap<UnitId, Epoch>,
    /// Since when a host of the current step has been unreachable.
    pub(crate) blocked_since: Option<Timestamp>,
    pub(crate) closed_at: Option<Timestamp>,
    /// The same for all units, so that no time in the lineage mixes replaced and restored databases.
    pub(crate) switched_at: Option<Timestamp>,
    /// Whether a test restore has passed all checks on its copies. Its last step then verifies the repositories.
    #[serde(default)]
    pub(crate) has_passed: bool,
}

/// One unit's part in a recovery.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RestoredUnit {
    /// The data center of its copy.
    pub(crate) dc: DcId,
    pub(crate) host: HostId,
    pub(crate) source: BackupSource,
    /// The release that the unit changes to, if the copy has another major version.
    pub(crate) version: Option<String>,
    /// Whether it had no primary when the recovery was planned.
    pub(crate) is_lost: bool,
    /// The backups whose end takes the place of a lost primary in the reconciliation.
    pub(crate) archived: Option<BackupSource>,
    pub(crate) archived_address: Option<SocketAddr>,
    pub(crate) copy: Option<DatabaseCopy>,
    pub(crate) address: Option<SocketAddr>,
    /// The migrations that the copy has.
    pub(crate) applied: Checksums,
    pub(crate) report: ReconciliationReport,
}

impl Recovery {
    pub(super) fn target(&self) -> RecoveryTarget {
        self.time
            .map_or(RecoveryTarget::Latest, RecoveryTarget::Time)
    }

    /// The name of the copies of [`RestoredUnit::archived`].
    pub(super) fn archived_copy(&self) -> String {
        format!("{}-archived", self.copy)
    }

    /// The restored units, and then the live ones.
    pub(super) fn all_units(&self) -> Vec<UnitId> {
        self.units.keys().chain(&self.live).cloned().collect()
    }

    /// Whether a unit starts as the new unit of a split would. Of those with one source, exactly one continues it: the unit
    /// that has written the source, or else the first.
    pub(super) fn is_new(&self, id: &UnitId, source: &BackupSource) -> bool {
        let heir = self
            .units
            .iter()
            .filter(|(_, other)| other.source.database == source.database)
            .map(|(other, _)| other)
            .min_by_key(|other| **other != source.unit);

        heir != Some(id)
    }

    /// The time up to which every copy has all commits.
    pub(super) fn recovered_until(&self) -> Timestamp {
        self.units
            .values()
            .filter_map(|restored| restored.copy.as_ref()?.recovered_until)
            .min()
            .unwrap_or_default()
    }
}
