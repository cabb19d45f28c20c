//! Parameters and results of the database workflows.
//!
//! The unit is the parameter `database`. A parameter `unit` would make the operation exclusive, and block moves and
//! forced promotions for as long as it runs.

use std::collections::BTreeMap;
use std::fmt;

use dujiang_api::operation::{OperationSpec, OperationState, Target};
use dujiang_api::unit::UnitSpec;
use dujiang_api::{DcId, Kind as _, UnitId, params};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::series::RecoveryTarget;

fn target(unit: &UnitId) -> Target {
    Target::new(UnitSpec::PLURAL, unit.as_str())
}

params! {
    /// Backs up a unit's database, and waits until the backup's WAL is archived.
    BackupDatabase = "backup", |p| target(&p.database), {
        /// The unit.
        pub database: UnitId,
        /// Takes a full backup even if a differential one is possible.
        #[serde(default)]
        pub full: bool,
    }
    /// Restores a unit's newest backup and all later WAL into a temporary copy, and runs the application's check on it.
    VerifyBackup = "verify-backup", |p| target(&p.database), {
        /// The unit.
        pub database: UnitId,
    }
    /// Restores a unit's database into a new read-only copy. The unit is not affected.
    RestoreDatabase = "restore", |p| target(&p.database), {
        /// The unit.
        pub database: UnitId,
        /// The copy's name.
        pub copy: String,
        /// Where recovery stops.
        #[serde(default)]
        pub to: RecoveryTarget,
        /// The series of backups. Default: the one that the unit writes.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub series: Option<String>,
        /// The data center of the replica beside which the copy is made. Default: that of a standby.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        pub dc: Option<DcId>,
    }
    /// Makes a copy the unit's database, which discards all later commits. Requires approval.
    ActivateCopy = "activate-copy", |p| target(&p.database), {
        /// The unit.
        pub database: UnitId,
        /// The copy's name.
        pub copy: String,
        /// The copy's data center, which becomes the unit's home.
        pub dc: DcId,
        /// The copy's `recovered_until`, which binds the approval to this content.
        #[schema(value_type = String, format = DateTime)]
        pub as_of: Timestamp,
    }
    /// Deletes a copy from every host that has it.
    DeleteCopy = "delete-copy", |p| target(&p.database), {
        /// The unit.
        pub database: UnitId,
        /// The copy's name.
        pub copy: String,
    }
    /// Cancels the statement of a session on a unit's primary.
    CancelSession = "cancel-session", |p| target(&p.database), {
        /// The unit.
        pub database: UnitId,
        /// The server process.
        pub pid: i32,
        /// Also closes the session.
        #[serde(default)]
        pub terminate: bool,
    }
    /// Changes a unit's PostgreSQL parameters or minor version, and restarts the replicas that need it: standbys first.
    UpdateDatabase = "update-database", |p| target(&p.database), {
        /// The unit.
        pub database: UnitId,
        /// The change. An empty one only performs pending restarts.
        #[serde(default)]
        pub change: DatabaseChange,
    }
    /// Runs a job on many units in waves. The first wave is one canary unit, and a failure stops all later waves.
    FleetOperation = "fleet", |p| Target::new("fleet", p.job.name()), {
        /// A label selector; empty for all units.
        #[serde(default)]
        pub selector: String,
        /// The job.
        pub job: FleetJob,
        /// Units per wave after the first.
        pub wave_size: u16,
    }
}

/// A change of a database's settings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct DatabaseChange {
    /// Another release of the same major version, such as `18.6`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// Parameters to set.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub set: BTreeMap<String, String>,
    /// Parameters to return to their defaults.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub reset: Vec<String>,
}

impl fmt::Display for DatabaseChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let upgrade = self.version.iter().map(|version| format!("upgrade to PostgreSQL {version}"));
        let set = self.set.iter().map(|(name, value)| format!("set {name}={value}"));
        let parts: Vec<_> =
            upgrade.chain(set).chain(self.reset.iter().map(|name| format!("reset {name}"))).collect();
        f.write_str(&if parts.is_empty() { "perform pending restarts".to_owned() } else { parts.join(", ") })
    }
}

/// What a fleet operation does to each unit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum FleetJob {
    /// A differential backup, or a full one if there is none.
    Backup,
    /// A full backup.
    FullBackup,
    /// A test restore.
    Verify,
    /// A change of settings.
    Update(DatabaseChange),
}

impl FleetJob {
    /// A short name for operation names and messages.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Backup | Self::FullBackup => "backup",
            Self::Verify => "verify",
            Self::Update(_) => "update",
        }
    }

    /// The operation that runs the job on one unit.
    pub fn for_unit(&self, unit: &UnitId) -> OperationSpec {
        let database = unit.clone();
        match self {
            Self::Backup | Self::FullBackup => {
                OperationSpec::new(&BackupDatabase { database, full: *self == Self::FullBackup })
            }
            Self::Verify => OperationSpec::new(&VerifyBackup { database }),
            Self::Update(change) => OperationSpec::new(&UpdateDatabase { database, change: change.clone() }),
        }
    }
}

/// The `status.result` of a fleet operation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FleetProgress {
    /// The waves in order.
    pub waves: Vec<Vec<WaveMember>>,
    /// The number of units that have passed the preflight check.
    pub checked: usize,
}

impl FleetProgress {
    /// One canary unit, then waves of `size`, which must not be 0.
    pub fn new(units: Vec<UnitId>, size: usize) -> Self {
        let member = |unit| WaveMember { unit, operation: None, state: OperationState::Pending };
        let members: Vec<_> = units.into_iter().map(member).collect();
        let (canary, others) = members.split_at(members.len().min(1));
        Self { waves: canary.chunks(1).chain(others.chunks(size)).map(<[_]>::to_vec).collect(), checked: 0 }
    }
}

/// One unit of a wave.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaveMember {
    /// The unit.
    pub unit: UnitId,
    /// Its operation, once the wave has started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operation: Option<String>,
    /// The state of that operation.
    pub state: OperationState,
}
