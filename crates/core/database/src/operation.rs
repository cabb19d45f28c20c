//! Parameters and results of the database workflows.
//!
//! The unit is the parameter `database`. A parameter `unit` would make the operation exclusive, and block moves and
//! forced promotions for as long as it runs.

use std::collections::BTreeMap;
use std::fmt;

use dujiang_api::application::ApplicationSpec;
use dujiang_api::operation::{OperationSpec, OperationState, Target};
use dujiang_api::postgres::parameters::major_version;
use dujiang_api::unit::UnitSpec;
use dujiang_api::{Kind as _, params};
use dujiang_types::{AppId, DcId, Revision, SlotRange, UnitId};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::series::RecoveryTarget;

/// The value in [`RestoreApplication::fenced`] that stands for all hosts that no longer belong to the platform.
pub const FORMER_HOSTS: &str = "former-hosts";

pub(crate) fn target(unit: &UnitId) -> Target {
    Target::new(UnitSpec::PLURAL, unit.as_str())
}

params! {
    /// Backs up a unit's database, and waits until the backup's WAL is archived.
    BackupDatabase = "backup", |params| target(&params.database), {
        /// The unit whose database is backed up.
        pub database: UnitId,
        /// Takes a full backup even if a differential one is possible.
        #[serde(default)]
        pub full: bool,
    }
    /// Restores a unit's newest backup and all later WAL into a temporary copy, and runs the application's check on it.
    /// If the application has `hooks.reconcile`, all its units are restored, reconciled and checked together.
    VerifyBackup = "verify-backup", |params| target(&params.database), {
        /// The unit whose newest backup is tested by a restore.
        pub database: UnitId,
    }
    /// Restores a unit's database into a new read-only copy. The unit is not affected.
    RestoreDatabase = "restore", |params| target(&params.database), {
        /// The unit whose backups are restored into the copy.
        pub database: UnitId,
        /// The name of the new read-only copy that receives the restored data.
        pub copy: String,
        /// The point up to which the copy is restored: the end of the WAL archive, a time, or the end of a backup.
        #[serde(default)]
        pub to: RecoveryTarget,
        /// The series of backups to restore. Default: the series of the database that served the unit's slots at the
        /// target time.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub series: Option<String>,
        /// The data center of the replica beside which the copy is made. Default: the data center of a standby.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub dc: Option<DcId>,
    }
    /// Restores an application's data to an earlier time. The restored data is reconciled and checked before it
    /// replaces the current data. Requires approval.
    RestoreApplication = "restore-application", |params| Target::new(ApplicationSpec::PLURAL, params.application.as_str()), {
        /// The application whose data is replaced.
        pub application: AppId,
        /// The time to which the data is restored. Default: the end of the WAL archive.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        #[schema(value_type = Option<String>, format = DateTime)]
        pub time: Option<Timestamp>,
        /// The only unit to restore. Default: all.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub only: Option<UnitId>,
        /// `SCOPE/NAME` of the application whose backups are restored, if it is another one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub source: Option<String>,
        /// Reconciles without reading the replaced databases, which may be damaged.
        #[serde(default)]
        pub without_replaced: bool,
        /// Keeps the schema of the restored time, instead of applying the later migrations.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub keep_schema: bool,
        /// Applies the later migrations again. If there are later migrations, a restore to a time needs either this
        /// parameter or `keep_schema`.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub migrate: bool,
        /// Leaves the application's volume as it is.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub keep_volume: bool,
        /// Returns the application's volume to its last backup before the time, which discards the later changes.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub restore_volume: bool,
        /// Leaves the application's bucket as it is.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub keep_bucket: bool,
        /// Brings back the objects that were deleted since the bucket's last backup before the time. If there are such
        /// objects, the restore needs either this parameter or `omit_deleted_objects`.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub restore_deleted_objects: bool,
        /// Leaves out the objects that were deleted since the bucket's last backup before the time.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub omit_deleted_objects: bool,
        /// Accepts that the application's durable cache keeps its current keys.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub keep_cache: bool,
        /// The name of a `FinalBackup` in the application's environment. Only the volume or the bucket is restored, from
        /// that backup.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub final_backup: Option<String>,
        /// The hosts that are confirmed to be powered off. The restore waits for the gateway of every other host.
        /// `former-hosts` stands for all removed hosts, including the hosts from before a restore of the whole
        /// platform.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        pub fenced: Vec<String>,
    }
    /// Reconciles a unit with the application's other units after a promotion without proof. The platform starts it.
    ReconcileUnit = "reconcile-unit", |params| target(&params.database), {
        /// The unit that was promoted without proof, and must be reconciled.
        pub database: UnitId,
    }
    /// Deletes a copy from every host that has it.
    DeleteCopy = "delete-copy", |params| target(&params.database), {
        /// The unit to which the deleted copy belongs.
        pub database: UnitId,
        /// The copy's name.
        pub copy: String,
    }
    /// Cancels the statement of a session on a unit's primary.
    CancelSession = "cancel-session", |params| target(&params.database), {
        /// The unit on whose primary the session runs.
        pub database: UnitId,
        /// The process id of the PostgreSQL backend whose statement is cancelled.
        pub pid: i32,
        /// Whether to close the session too, instead of only cancelling its statement.
        #[serde(default)]
        pub terminate: bool,
    }
    /// Changes a unit's PostgreSQL parameters or minor version, and restarts the replicas that need it: standbys first.
    UpdateDatabase = "update-database", |params| target(&params.database), {
        /// The unit whose PostgreSQL parameters or minor version are changed.
        pub database: UnitId,
        /// The change of parameters or version. An empty change only performs pending restarts.
        #[serde(default)]
        pub change: DatabaseChange,
    }
    /// Reindexes the indexes that depend on a collation whose library has changed, and then records the library's
    /// version.
    ReindexDatabase = "reindex-database", |params| target(&params.database), {
        /// The unit whose indexes are reindexed.
        pub database: UnitId,
        /// The data center of a standby that has another version of the library. If given, the unit is closed, moved
        /// there, reindexed and reopened.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub to: Option<DcId>,
    }
    /// Vacuums and analyzes a unit's tables, while the application reads and writes.
    VacuumDatabase = "vacuum-database", |params| target(&params.database), {
        /// The unit whose tables are vacuumed.
        pub database: UnitId,
        /// The only table to vacuum. Default: all tables, including the system catalogs.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub table: Option<String>,
        /// Whether to freeze all rows, which prevents transaction ID wraparound.
        #[serde(default)]
        pub freeze: bool,
    }
    /// Rebuilds a unit's indexes to remove their bloat, while the application reads and writes.
    RebuildIndexes = "rebuild-indexes", |params| target(&params.database), {
        /// The unit whose indexes are reindexed.
        pub database: UnitId,
        /// The only table whose indexes are rebuilt. Default: all tables of the application.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub table: Option<String>,
    }
    /// Replaces a unit's database by a database on a later major version of PostgreSQL. Until the upgrade is finalized,
    /// the old database stays in the unit's shadow and replicates from the new database.
    UpgradeDatabase = "upgrade-database", |params| target(&params.database), {
        /// The unit whose database is upgraded to a later major version.
        pub database: UnitId,
        /// The PostgreSQL release to which the database is upgraded, such as `18.6`.
        pub version: String,
    }
    /// Returns an upgraded unit to its old database, with all commits since the upgrade.
    RollBackUpgrade = "roll-back-upgrade", |params| target(&params.database), {
        /// The upgraded unit, or its shadow, which holds the old database.
        pub database: UnitId,
    }
    /// Ends an upgrade or its rollback, and deletes the unit's shadow. Its files and backups are kept.
    FinalizeUpgrade = "finalize-upgrade", |params| target(&params.database), {
        /// The unit whose upgrade is finalized, or its shadow.
        pub database: UnitId,
    }
    /// Moves some of a unit's slots, with their data, to a new unit.
    SplitUnit = "split-unit", |params| target(&params.database), {
        /// The unit that is split, and gives up some of its slots.
        pub database: UnitId,
        /// The new unit's name. Default: the next free number after the unit's prefix.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub into: Option<UnitId>,
        /// The slots that the split moves to the other unit. The default is the upper half of the unit's slots.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        pub slots: Vec<SlotRange>,
        /// The new unit's home. Default: the home of the unit that is split.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub home: Option<DcId>,
    }
    /// Applies the pending migrations of the application's `MigrationSet` to a unit.
    MigrateDatabase = "migrate", |params| target(&params.database), {
        /// The unit whose database schema is migrated.
        pub database: UnitId,
        /// The revision of the application's `MigrationSet` that is applied, and the lock timeout.
        pub plan: MigrationPlan,
    }
    /// Replaces the passwords of the application's role and of the DBA role in a unit. Open sessions continue.
    RotateCredentials = "rotate-credentials", |params| target(&params.database), {
        /// The unit whose database passwords are replaced.
        pub database: UnitId,
    }
    /// Allows the requester to write to a unit with psql for one hour. Requires approval.
    GrantWriteAccess = "grant-write-access", |params| target(&params.database), {
        /// The unit to whose database the requester wants to write.
        pub database: UnitId,
        /// Why the requester needs to write to the database.
        pub reason: String,
    }
    /// Runs a job on many units in waves. The first wave is one canary unit, and a failure stops all later waves.
    FleetOperation = "fleet", |params| Target::new("fleet", params.job.name()), {
        /// The label selector that chooses the units on which the job runs. Empty selects all units.
        #[serde(default)]
        pub selector: String,
        /// What is done to each selected unit.
        pub job: FleetJob,
        /// The number of units in each wave after the first, which has only one canary unit.
        pub wave_size: u16,
    }
}

/// The parameters of a schema migration run: the application, the exact revision of its `MigrationSet` to apply, and
/// the lock timeout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MigrationPlan {
    /// The application whose schema changes.
    pub application: AppId,
    /// The revision of the application's `MigrationSet`. The revision ensures that the approval and all waves refer to
    /// the same migrations.
    pub revision: Revision,
    /// How long one attempt may wait for a lock, in milliseconds. Other sessions queue behind it meanwhile.
    pub lock_timeout_ms: u32,
}

/// A change of a unit's PostgreSQL server: another minor version, or parameters to set or reset.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct DatabaseChange {
    /// Another release of the same major version, such as `18.6`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// The PostgreSQL parameters to set, with their new values.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub set: BTreeMap<String, String>,
    /// The names of the PostgreSQL parameters to return to their default values.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub reset: Vec<String>,
    /// Allows a release with another version of a collation library. The unit is then closed while the affected indexes
    /// are reindexed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub reindex: bool,
}

impl fmt::Display for DatabaseChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let upgrade = self
            .version
            .iter()
            .map(|version| format!("upgrade to PostgreSQL {version}"));
        let set = self
            .set
            .iter()
            .map(|(name, value)| format!("set {name}={value}"));
        let parts: Vec<_> = upgrade
            .chain(set)
            .chain(self.reset.iter().map(|name| format!("reset {name}")))
            .chain(
                self.reindex
                    .then(|| "close the unit to reindex it if a collation changes".to_owned()),
            )
            .collect();

        f.write_str(&if parts.is_empty() {
            "perform pending restarts".to_owned()
        } else {
            parts.join(", ")
        })
    }
}

/// The job, such as a backup or an upgrade, that a fleet operation runs on each of its selected units.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum FleetJob {
    /// Takes a differential backup of each unit, or a full backup if the unit has none.
    Backup,
    /// Takes a full backup of each unit.
    FullBackup,
    /// Tests each unit's newest backup by restoring it into a temporary copy.
    Verify,
    /// Changes the PostgreSQL parameters or the minor version of each unit.
    Update(DatabaseChange),
    /// An upgrade to this release: a major one, or an update for a unit that runs the same major version.
    Upgrade(String),
    /// Returns each unit to the database that it had before its major upgrade.
    RollBack,
    /// Makes each unit's major upgrade permanent, and deletes the unit's shadow.
    Finalize,
    /// Applies the application's pending schema migrations to each unit.
    Migrate(MigrationPlan),
    /// Replaces the passwords of the application's role and of the DBA role in each unit.
    Rotate,
    /// Vacuums and analyzes each unit's tables.
    Vacuum {
        /// The only table to vacuum. Default: all tables, including the system catalogs.
        table: Option<String>,
        /// Whether to freeze all rows, which prevents transaction ID wraparound.
        #[serde(default)]
        freeze: bool,
    },
    /// Reindexes each unit's indexes that depend on a collation whose library has changed.
    Reindex,
    /// Rebuilds each unit's indexes without blocking writes.
    RebuildIndexes {
        /// The only table whose indexes are rebuilt. Default: all tables of the application.
        table: Option<String>,
    },
}

impl FleetJob {
    /// Chooses the job that takes a unit from the PostgreSQL release `running` to `version`: a major upgrade if the
    /// major version differs, and otherwise an update of the minor version.
    pub fn upgrade(running: &str, version: &str) -> Self {
        if major_version(version).is_ok_and(|major| major_version(running) != Ok(major)) {
            return Self::Upgrade(version.to_owned());
        }
        Self::Update(DatabaseChange {
            version: Some(version.to_owned()),
            ..DatabaseChange::default()
        })
    }

    /// A short name for operation names and messages.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Backup | Self::FullBackup => "backup",
            Self::Verify => "verify",
            Self::Update(_) => "update",
            Self::Upgrade(_) => "upgrade",
            Self::RollBack => "rollback",
            Self::Finalize => "finalize",
            Self::Migrate(_) => "migrate",
            Self::Rotate => "rotate",
            Self::Vacuum { .. } => "vacuum",
            Self::Reindex | Self::RebuildIndexes { .. } => "reindex",
        }
    }

    /// The operation that runs the job on one unit.
    pub fn for_unit(&self, unit: &UnitId) -> OperationSpec {
        let database = unit.clone();
        match self {
            Self::Backup | Self::FullBackup => OperationSpec::new(&BackupDatabase {
                database,
                full: *self == Self::FullBackup,
            }),
            Self::Verify => OperationSpec::new(&VerifyBackup { database }),
            Self::Update(change) => OperationSpec::new(&UpdateDatabase {
                database,
                change: change.clone(),
            }),
            Self::Upgrade(version) => OperationSpec::new(&UpgradeDatabase {
                database,
                version: version.clone(),
            }),
            Self::RollBack => OperationSpec::new(&RollBackUpgrade { database }),
            Self::Finalize => OperationSpec::new(&FinalizeUpgrade { database }),
            Self::Migrate(plan) => OperationSpec::new(&MigrateDatabase {
                database,
                plan: plan.clone(),
            }),
            Self::Rotate => OperationSpec::new(&RotateCredentials { database }),
            Self::Vacuum { table, freeze } => OperationSpec::new(&VacuumDatabase {
                database,
                table: table.clone(),
                freeze: *freeze,
            }),
            Self::Reindex => OperationSpec::new(&ReindexDatabase { database, to: None }),
            Self::RebuildIndexes { table } => OperationSpec::new(&RebuildIndexes {
                database,
                table: table.clone(),
            }),
        }
    }
}

/// The progress of a job that runs on many units in waves, which the fleet operation records as its `status.result`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FleetProgress {
    /// The groups of units that run the job together, in the order in which the groups start.
    pub waves: Vec<Vec<WaveMember>>,
    /// The number of units that have passed the preflight check.
    pub checked: usize,
}

impl FleetProgress {
    /// Divides `units` into the waves of a fleet operation: the first unit alone as a canary, and then waves of `size`
    /// units. All units start as pending. `size` must not be 0.
    pub fn new(units: Vec<UnitId>, size: usize) -> Self {
        let member = |unit| WaveMember {
            unit,
            operation: None,
            state: OperationState::Pending,
        };
        let members: Vec<_> = units.into_iter().map(member).collect();
        let (canary, others) = members.split_at(members.len().min(1));

        Self {
            waves: canary
                .chunks(1)
                .chain(others.chunks(size))
                .map(<[_]>::to_vec)
                .collect(),
            checked: 0,
        }
    }
}

/// One unit in a wave of a fleet operation, with the progress of the job on that unit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaveMember {
    /// The unit on which the fleet operation's job runs.
    pub unit: UnitId,
    /// The operation that runs the job on this unit, once the wave has started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operation: Option<String>,
    /// The state of the unit's operation.
    pub state: OperationState,
}
