//! The kinds `Database` and `Backup`, which record the lineage of an application's data.
//!
//! Only the control plane writes these resources. Failover does not need them, and a restored platform reads them from
//! the backup repository.

use std::collections::BTreeSet;

use dujiang_api::application::ApplicationSpec;
use dujiang_api::resource::kind::qualify;
use dujiang_api::{AccessClass, Kind, Object, Reference};
use dujiang_types::{AppId, Code, DcId, FieldError, Problem, Scope, ScopeLevel, SlotRange, UnitId};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use utoipa::ToSchema;

use crate::reconciliation::RestoreRecord;
use crate::series::BackupSet;

/// The longest prefix of a derived name, which leaves room in a DNS label for the suffix and for the tag of the scope.
const PREFIX_LEN_MAX: usize = 36;

/// A `Database` resource, which records one history of a unit's data, with its parent and its backups.
pub type Database = Object<DatabaseSpec>;
/// A `Backup` resource, which describes one backup of a database in a repository.
pub type Backup = Object<BackupSpec>;

/// Builds a resource name of the form `PREFIX-SUFFIX`, which is always the same for the same arguments. The suffix is
/// the first 40 bits of the SHA-256 of both arguments, in hexadecimal. A prefix is shortened to 36 bytes.
pub fn derived_name(prefix: &str, seed: &str) -> String {
    let digest = Sha256::digest(format!("{prefix}/{seed}"));
    let suffix = data_encoding::HEXLOWER.encode(&digest[..5]);
    let prefix = prefix.get(..PREFIX_LEN_MAX).unwrap_or(prefix);

    format!("{}-{suffix}", prefix.trim_end_matches('-'))
}

/// How a database was created: as a unit's first database, or from a parent by a major upgrade, a split or a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum DatabaseOrigin {
    /// The first database of a unit that the control store knows.
    Initial,
    /// A logical copy of its parent, on a later major version.
    Upgrade,
    /// A logical copy of its parent, for some of the slots.
    Split,
    /// A physical copy of its parent as of an earlier time.
    Restore,
}

/// One history of a unit's data, on one major version of PostgreSQL. An upgrade, a split or a restore starts another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DatabaseSpec {
    /// The application whose data the database holds.
    pub application: AppId,
    /// How the database was created: as a unit's first database, or by an upgrade, a split or a restore.
    pub origin: DatabaseOrigin,
    /// The database from which this database was copied, if the control store knows the parent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<String>,
    /// The time up to which the database has its parent's commits. An upgrade or a split sets this time at the first
    /// cutover.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub branched_at: Option<Timestamp>,
}

/// The role of a database in its unit: in service, a read-only copy, or retired.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum DatabaseState {
    /// The database is in service: the unit's replicas currently run it.
    Current,
    /// The database is a read-only copy beside one or more of the unit's replicas.
    Copy,
    /// The unit or the copy was deleted. Its backups remain in the repository until they expire.
    #[default]
    Retired,
}

/// A period in which a database served one set of slots. The period ends when a later period of the application
/// includes any of these slots.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ServicePeriod {
    /// The start of the period, by the control plane's clock.
    #[schema(value_type = String, format = DateTime)]
    pub from: Timestamp,
    /// The unit that ran the database.
    pub unit: UnitId,
    /// The slots that the database served during this period.
    pub slots: Vec<SlotRange>,
    /// The `BackupRepository` that the unit archived to.
    pub repository: String,
}

/// The earliest time to which an application can be restored, because a system that is not restored has acted on its data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RestoreBarrier {
    /// The earliest time to which the application can be restored. Every unit has archived the commits that the barrier
    /// protects.
    #[schema(value_type = String, format = DateTime)]
    pub at: Timestamp,
    /// The event that a restore to an earlier time would undo, such as the cutover of a wave.
    pub reason: String,
}

/// Where a database is, and what its hosts last reported about it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DatabaseStatus {
    /// The database's role in its unit: current, a copy, or retired.
    pub state: DatabaseState,
    /// The unit that has this database, or last had it.
    pub unit: Option<UnitId>,
    /// The name of the copy, if the database is a copy.
    pub copy: Option<String>,
    /// The data centers in which the database is placed. For a copy, the data centers that report the copy.
    pub replicas: BTreeSet<DcId>,
    /// The PostgreSQL release that the database's primary last ran, such as `18.6`.
    pub version: Option<String>,
    /// The periods in which the database served slots, oldest first.
    #[serde(default)]
    pub periods: Vec<ServicePeriod>,
    /// The series of the database's backups, until the backups expire.
    pub series: Option<String>,
    /// The `BackupRepository` to which the database last archived.
    pub repository: Option<String>,
    /// The restore that put this database into service, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<RestoreRecord>,
    /// A restore barrier, which applies to the whole application. If several of the application's databases have a
    /// barrier, the latest barrier applies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub barrier: Option<RestoreBarrier>,
}

impl Kind for DatabaseSpec {
    type Status = DatabaseStatus;

    const KIND: &'static str = "Database";
    const PLURAL: &'static str = "databases";
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("Unit", "/status/unit"),
        ("State", "/status/state"),
        ("Version", "/status/version"),
        ("Origin", "/spec/origin"),
        ("Parent", "/spec/parent"),
    ];
    const LEVEL: ScopeLevel = ScopeLevel::Environment;
    const RELATED: &'static [&'static str] = &[ApplicationSpec::PLURAL];
    const PART_OF: &'static [&'static str] = &[ApplicationSpec::PLURAL];
    const ACCESS: AccessClass = AccessClass::Platform;
    const WRITABLE: bool = false;
    const DELETABLE_IF_CORRUPT: bool = true;

    fn initial_status(&self, _: Timestamp) -> DatabaseStatus {
        DatabaseStatus::default()
    }

    fn qualify(&mut self, scope: &Scope) -> Result<(), FieldError> {
        qualify(scope, "spec.application", &mut self.application)
    }

    fn references(database: &Database) -> Vec<Reference> {
        vec![Reference::to::<ApplicationSpec>(
            "spec.application",
            &database.spec.application,
        )]
    }

    fn check_deletion(_: &Database) -> Result<(), Problem> {
        Err(Problem::new(
            Code::Rejected,
            "a database ends with its application, with `dujiang db delete-copy` or with `dujiang db upgrade finalize`",
        ))
    }
}

/// A backup in a repository, as the primary of its database last reported it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BackupSpec {
    /// The database of which the backup was taken.
    pub database: String,
    /// The `BackupRepository` that holds the backup.
    pub repository: String,
    /// The backup's series, in the form that `dujiang db restore --series` takes.
    pub series: String,
}

impl Kind for BackupSpec {
    type Status = BackupSet;

    const KIND: &'static str = "Backup";
    const PLURAL: &'static str = "backups";
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("Database", "/spec/database"),
        ("Label", "/status/label"),
        ("Type", "/status/type"),
        ("Finished", "/status/finished_at"),
        ("Verified", "/status/verified_at"),
        ("Damaged", "/status/has_checksum_errors"),
        ("Unreadable", "/status/has_damaged_files"),
    ];
    const LEVEL: ScopeLevel = ScopeLevel::Environment;
    const RELATED: &'static [&'static str] = &[DatabaseSpec::PLURAL];
    const PART_OF: &'static [&'static str] = &[DatabaseSpec::PLURAL];
    const ACCESS: AccessClass = AccessClass::Platform;
    const WRITABLE: bool = false;
    const DELETABLE_IF_CORRUPT: bool = true;

    fn initial_status(&self, _: Timestamp) -> BackupSet {
        BackupSet::default()
    }

    fn qualify(&mut self, scope: &Scope) -> Result<(), FieldError> {
        qualify(scope, "spec.database", &mut self.database)
    }

    fn references(backup: &Backup) -> Vec<Reference> {
        vec![Reference::to::<DatabaseSpec>(
            "spec.database",
            &backup.spec.database,
        )]
    }

    fn check_deletion(_: &Backup) -> Result<(), Problem> {
        Err(Problem::new(
            Code::Rejected,
            "backups expire by themselves; change spec.schedule.retention of their BackupRepository",
        ))
    }
}

#[cfg(test)]
mod tests {
    use dujiang_types::ids::check_name;
    use dujiang_types::scope::is_name;

    use super::*;

    #[test]
    fn derives_valid_and_distinct_names() {
        let scope: Scope = "emei/web/dev".parse().unwrap();
        let long = "a".repeat(PREFIX_LEN_MAX - 1);
        let names = ["1", "22"].map(|end| derived_name(&format!("{long}-{end}"), ""));

        assert_ne!(names[0], names[1]);
        for name in names {
            assert!(
                is_name(&name) && check_name(&scope.id_of(&name)).is_ok(),
                "{name}"
            );
        }
    }
}
