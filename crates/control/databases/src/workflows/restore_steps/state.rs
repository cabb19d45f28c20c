//! The plan and the progress of a restore, which are stored as the result of the restore's operation.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use dujiang_database::lineage::BackupSource;
use dujiang_database::reconciliation::{Purpose, ReconciliationReport};
use dujiang_database::report::DatabaseCopy;
use dujiang_database::series::RecoveryTarget;
use dujiang_types::{AppId, DcId, Epoch, HostId, UnitId};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::applied::Checksums;
use crate::masking::MaskingVersion;

/// The maximum number of units that a restore changes in one transaction. The switch writes four records per unit, and
/// the store allows 128 writes.
pub(super) const BATCH: usize = 16;

/// The plan and the progress of restoring some units of an application to one point in time.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RestoreState {
    /// The id of the operation that performs this restore or test restore.
    pub(crate) operation: String,
    pub(crate) application: AppId,
    pub(crate) purpose: Purpose,
    /// The time to which the units are restored, or `None` for the end of the WAL archive.
    pub(crate) time: Option<Timestamp>,
    /// The name of the copy into which each unit is restored. All units use the same name.
    pub(crate) copy: String,
    /// Whether the reconciliation reads the current databases, which the restored copies will replace, to learn what
    /// happened after the restored time. False for a test restore, for a restore from another application, and if the
    /// request says `without_replaced`.
    pub(crate) reads_replaced: bool,
    /// How the copies are masked; `None` unless the data enters the dev/test zone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) masking: Option<MaskingVersion>,
    /// Empty if only files are restored.
    pub(crate) units: BTreeMap<UnitId, RestoredUnit>,
    /// The application's units that are not restored. These units are closed during the reconciliation, but keep their
    /// databases.
    pub(crate) live: Vec<UnitId>,
    /// The units whose primary has proven that the application can no longer write, each with its epoch at the time of
    /// the proof.
    pub(crate) sealed: BTreeMap<UnitId, Epoch>,
    /// The time since which a host that the current step needs has been unreachable. `None` if no such host is
    /// unreachable.
    pub(crate) blocked_since: Option<Timestamp>,
    pub(crate) closed_at: Option<Timestamp>,
    /// The time at which the lineage shows the restored databases taking over. All units use the same time, so that the
    /// lineage never mixes replaced and restored databases.
    pub(crate) switched_at: Option<Timestamp>,
    /// Whether a test restore has passed all checks on its copies. The test's last step then verifies the repositories.
    #[serde(default)]
    pub(crate) has_passed: bool,
    /// The commands that the switch has cancelled. The restore continues once these commands have stopped.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) cancelled_commands: Vec<CancelledCommand>,
}

/// A one-off command of the application that ran at the switch.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CancelledCommand {
    pub(crate) host: HostId,
    /// The id of the command's task.
    pub(crate) task: String,
    /// The time that the command has to stop.
    pub(crate) grace: Duration,
    /// Whether the host reports the task until the command's process has ended.
    pub(crate) is_reported: bool,
}

/// The plan and the progress of one unit in a restore.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RestoredUnit {
    /// The data center in which the unit's copy is restored.
    pub(crate) dc: DcId,
    pub(crate) host: HostId,
    pub(crate) source: BackupSource,
    /// The PostgreSQL release that the unit runs after the switch. Set if the copy has another major version than the
    /// unit, or the unit has no database yet.
    pub(crate) version: Option<String>,
    /// Whether the unit had no primary when the restore was planned.
    pub(crate) is_lost: bool,
    /// For a unit whose primary is lost, the unit's latest backups. They are restored to the end of the archive, and
    /// the reconciliation reads that second copy in place of the primary.
    pub(crate) archived: Option<BackupSource>,
    pub(crate) archived_address: Option<SocketAddr>,
    pub(crate) copy: Option<DatabaseCopy>,
    pub(crate) address: Option<SocketAddr>,
    /// The checksums of the schema migrations that have been applied to the restored copy, by version.
    pub(crate) applied: Checksums,
    pub(crate) report: ReconciliationReport,
}

impl RestoreState {
    /// The plan of a restore that has not begun, and has no units. A restore of only files needs no more.
    pub(crate) fn new(operation: &str, application: AppId, time: Option<Timestamp>) -> Self {
        Self {
            operation: operation.to_owned(),
            application,
            purpose: Purpose::InPlace,
            time,
            copy: String::new(),
            reads_replaced: false,
            masking: None,
            units: BTreeMap::new(),
            live: Vec::new(),
            sealed: BTreeMap::new(),
            blocked_since: None,
            closed_at: None,
            switched_at: None,
            has_passed: false,
            cancelled_commands: Vec::new(),
        }
    }

    pub(super) fn target(&self) -> RecoveryTarget {
        self.time
            .map_or(RecoveryTarget::Latest, RecoveryTarget::Time)
    }

    /// The name of the extra copy that is restored to the end of the WAL archive for a unit whose primary is lost. See
    /// [`RestoredUnit::archived`].
    pub(super) fn archived_copy(&self) -> String {
        format!("{}-archived", self.copy)
    }

    /// All units that the restore closes: first the units that are restored, and then the application's other units,
    /// which keep their data.
    pub(super) fn all_units(&self) -> Vec<UnitId> {
        self.units.keys().chain(&self.live).cloned().collect()
    }

    /// Whether the restored unit `id` starts like the new unit of a split, instead of continuing the database of
    /// `source`.
    ///
    /// After a restore to a time before a split, several units have the same source. Exactly one of these units
    /// continues the source: the unit that wrote the backups, or else the first unit by id.
    pub(super) fn is_new(&self, id: &UnitId, source: &BackupSource) -> bool {
        let heir = self
            .units
            .iter()
            .filter(|(_, other)| other.source.database == source.database)
            .map(|(other, _)| other)
            .min_by_key(|other| **other != source.unit);

        heir != Some(id)
    }

    /// The time up to which every restored copy has all commits: the earliest of the times that the copies have
    /// reached. The Unix epoch if no copy reports a time yet.
    pub(super) fn recovered_until(&self) -> Timestamp {
        self.units
            .values()
            .filter_map(|restored| restored.copy.as_ref()?.recovered_until)
            .min()
            .unwrap_or_default()
    }
}
