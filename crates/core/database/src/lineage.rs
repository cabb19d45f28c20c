//! An application's lineage: which database served which slots at any time, and where that database's backups are.
//!
//! A restore to a time returns the data that clients saw at that time. This also holds for a time within an upgrade
//! that was rolled back, and for a time on a branch that an earlier restore has discarded.
//!
//! For example, unit-1 is upgraded at 10:00, and the upgrade is rolled back at 11:00. A restore to 10:30 uses the
//! backups of the upgraded database. A restore to 09:30 or 11:30 uses the backups of the original database.

use std::collections::BTreeMap;

use dujiang_api::backup::BackupRepositorySpec;
use dujiang_api::unit::{Unit, UnitSpec};
use dujiang_types::validation::join;
use dujiang_types::versioned_secret::VersionedSecret;
use dujiang_types::{AppId, SlotRange, UnitId};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::kinds::{Database, DatabaseState, RestoreBarrier, ServicePeriod};

/// Why the lineage leads to no series of backups.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum LineageError {
    #[error("no database served slots {slots} at that time; see `dujiang get databases`")]
    Unserved { slots: String },
    #[error(
        "slots {slots} were in several databases ({held}), which cannot be merged; create units with those slots"
    )]
    Scattered { slots: String, held: String },
    #[error(
        "the database {database} has no backups yet, or they have expired; see `dujiang get backups`"
    )]
    NoBackups { database: String },
    #[error("no such series; see `dujiang get backups`")]
    UnknownSeries,
}

/// Identifies a series of backups, with everything that a host of any unit needs to read the series.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSource {
    /// The id of the `Database` to which the series belongs.
    pub database: String,
    /// The application, after which PostgreSQL's database and its role are named.
    pub application: AppId,
    /// The unit in whose directory of the repository the series is stored.
    pub unit: UnitId,
    /// The slots that the restored data must have served. Empty for a series that was chosen by name, which is not checked.
    pub slots: Vec<SlotRange>,
    /// The name of the `BackupRepository`.
    pub repository: String,
    /// The name of the series, which holds the backups and the archived WAL of one database. pgBackRest calls a series
    /// a stanza.
    pub series: String,
    /// The release of PostgreSQL that last wrote to the series, such as `18.6`.
    pub version: String,
    /// The credentials that open the series. They are never stored, and are filled in when a command is sent to its
    /// host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access: Option<SourceAccess>,
}

/// The repository and the passphrases that are needed to read a unit's backups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceAccess {
    /// The location and settings of the backup repository that holds the series.
    #[serde(deserialize_with = "dujiang_types::tolerant::deserialize")]
    pub repository: BackupRepositorySpec,
    /// The unit's passphrase under each version of the platform secret.
    pub passphrases: VersionedSecret,
}

impl BackupSource {
    /// Describes where a database's backups are, without credentials or slots. `None` unless the database's status
    /// records its series, repository, unit and PostgreSQL version.
    pub fn of(database: &Database) -> Option<Self> {
        let status = &database.status;

        Some(Self {
            database: database.id().to_owned(),
            application: database.spec.application.clone(),
            unit: status.unit.clone()?,
            slots: Vec::new(),
            repository: status.repository.clone()?,
            series: status.series.clone()?,
            version: status.version.clone()?,
            access: None,
        })
    }

    fn during(database: &Database, period: &ServicePeriod) -> Result<Self, LineageError> {
        let source = Self::of(database).ok_or_else(|| LineageError::NoBackups {
            database: database.name().to_owned(),
        })?;

        Ok(Self {
            unit: period.unit.clone(),
            slots: period.slots.clone(),
            repository: period.repository.clone(),
            ..source
        })
    }
}

/// Appends a service period to a database's status, which records that the database serves the slots of `unit` from the
/// time `from`. Restores use these periods to find the right backups. Does nothing for a unit without slots.
pub fn begin_period(database: &mut Database, unit: &Unit, from: Timestamp) {
    if let Ok(id) = UnitId::new(unit.id())
        && !unit.spec.slots.is_empty()
    {
        database.status.periods.push(ServicePeriod {
            from,
            unit: id,
            slots: unit.spec.slots.clone(),
            repository: unit.spec.repository().to_owned(),
        });
    }
}

fn overlaps(left: &[SlotRange], right: &[SlotRange]) -> bool {
    left.iter().any(|range| {
        right
            .iter()
            .any(|other| range.first <= other.last && other.first <= range.last)
    })
}

/// All databases of one application, with the periods in which each database served. The application's backup
/// repositories hold a copy of the lineage.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Lineage {
    /// The application whose databases this lineage records.
    pub application: AppId,
    /// Whether the application is deleted.
    pub is_deleted: bool,
    /// The application's databases that have served or have backups.
    pub databases: Vec<Database>,
    /// The specs of the application's units that have slots.
    pub units: BTreeMap<UnitId, UnitSpec>,
}

impl Lineage {
    fn periods(&self) -> impl Iterator<Item = (&Database, &ServicePeriod)> {
        self.databases.iter().flat_map(|database| {
            let periods = database.status.periods.iter();
            periods.map(move |period| (database, period))
        })
    }

    /// When a service period ended, which is when a later period took any of its slots; `None` if the period has not
    /// ended.
    pub fn end_of(&self, period: &ServicePeriod) -> Option<Timestamp> {
        self.periods()
            .filter(|(_, later)| later.from > period.from && overlaps(&later.slots, &period.slots))
            .map(|(_, later)| later.from)
            .min()
    }

    /// The last time at which one of the application's databases began to serve a set of slots, for example after a
    /// split or a restore. `None` if no database has served.
    pub fn changed_at(&self) -> Option<Timestamp> {
        self.periods().map(|(_, period)| period.from).max()
    }

    /// The application's restore barrier: the earliest time to which the application can be restored. If several
    /// databases have a barrier, the latest applies; `None` if there is no barrier.
    pub fn barrier(&self) -> Option<&RestoreBarrier> {
        self.databases
            .iter()
            .filter_map(|database| database.status.barrier.as_ref())
            .max_by_key(|barrier| barrier.at)
    }

    /// The databases that served any of `slots` at the time `at`, or most recently if `at` is `None`. Each database
    /// comes with its service period, and the list is ordered by slots.
    pub fn serving(
        &self,
        slots: &[SlotRange],
        at: Option<Timestamp>,
    ) -> Vec<(&Database, &ServicePeriod)> {
        let at = at.unwrap_or(Timestamp::MAX);
        let mut serving: Vec<_> = self
            .periods()
            .filter(|(_, period)| period.from <= at && overlaps(&period.slots, slots))
            .filter(|(_, period)| self.end_of(period).is_none_or(|end| at < end))
            .collect();

        serving.sort_by_key(|(_, period)| period.slots.iter().min().copied());
        serving
    }

    /// The backups of the database that served `slots` at the time `at`, or most recently if `at` is `None`. That
    /// database may have served other slots too.
    ///
    /// # Errors
    /// Unless exactly one database served the slots, and that database has a series. Whether the series reaches the
    /// time is not checked.
    pub fn source(
        &self,
        slots: &[SlotRange],
        at: Option<Timestamp>,
    ) -> Result<BackupSource, LineageError> {
        match self.serving(slots, at).as_slice() {
            [] => Err(LineageError::Unserved { slots: join(slots) }),
            [(database, period)] => BackupSource::during(database, period),
            several => Err(LineageError::Scattered {
                slots: join(slots),
                held: join(several.iter().flat_map(|(_, period)| &period.slots)),
            }),
        }
    }

    /// Finds the series of backups with this name. Units that were restored together from one parent have series with
    /// the same name, so the series in the directory of `unit` is preferred.
    ///
    /// # Errors
    /// If no database of the application has the series.
    pub fn named_source(&self, series: &str, unit: &UnitId) -> Result<BackupSource, LineageError> {
        self.databases
            .iter()
            .filter_map(BackupSource::of)
            .filter(|source| source.series == series)
            .max_by_key(|source| source.unit == *unit)
            .ok_or(LineageError::UnknownSeries)
    }

    /// The time at which another database took over this database's slots. A restore to a later time does not need this
    /// database's backups. `None` while the database is current, or no other database has taken its slots.
    pub fn superseded_at(&self, database: &Database) -> Option<Timestamp> {
        if database.status.state == DatabaseState::Current {
            return None;
        }

        match database.status.periods.last() {
            Some(period) => self.end_of(period),
            None => database.metadata.created_at,
        }
    }

    /// Whether this lineage lacks a cutover, a restore or a barrier that `other` has, as can happen after the control
    /// store was restored from a backup.
    pub fn is_behind(&self, other: &Self) -> bool {
        if self.barrier().map(|own| own.at) < other.barrier().map(|known| known.at) {
            return true;
        }

        let latest = other.serving(&[SlotRange::ALL], None);
        latest
            .into_iter()
            .any(|(_, period)| self.periods().all(|(_, known)| known != period))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::{DatabaseOrigin, DatabaseSpec, DatabaseStatus};

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn slots(range: &str) -> Vec<SlotRange> {
        vec![range.parse().unwrap()]
    }

    /// A retired database whose series has its name, with the start and the slots of each period.
    fn database(name: &str, unit: &str, periods: &[(i64, &str)]) -> Database {
        let period = |&(second, range): &(i64, &str)| ServicePeriod {
            from: at(second),
            unit: unit.parse().unwrap(),
            slots: slots(range),
            repository: "default".to_owned(),
        };
        let spec = DatabaseSpec {
            application: "shop".parse().unwrap(),
            origin: DatabaseOrigin::Initial,
            parent: None,
            branched_at: None,
        };
        let status = DatabaseStatus {
            unit: unit.parse().ok(),
            version: Some("15.1".to_owned()),
            series: Some(name.to_owned()),
            repository: Some("default".to_owned()),
            periods: periods.iter().map(period).collect(),
            ..DatabaseStatus::default()
        };

        Database::new(name, spec, status)
    }

    /// An upgrade at 20, its rollback at 30, a split at 40, and a restore of the new unit at 50.
    fn lineage() -> Lineage {
        Lineage {
            application: "shop".parse().unwrap(),
            is_deleted: false,
            databases: vec![
                database("first", "a", &[(10, "0-9"), (30, "0-9"), (40, "0-4")]),
                database("upgraded", "a", &[(20, "0-9")]),
                database("split", "b", &[(40, "5-9")]),
                database("restored", "b", &[(50, "5-9")]),
            ],
            units: BTreeMap::new(),
        }
    }

    #[test]
    fn finds_the_database_that_clients_saw() {
        for (second, series, held) in [
            (Some(10), "first", "0-9"),
            (Some(20), "upgraded", "0-9"),
            (Some(29), "upgraded", "0-9"),
            (Some(39), "first", "0-9"),
            (Some(49), "split", "5-9"),
            (None, "restored", "5-9"),
        ] {
            let source = lineage().source(&slots("5-9"), second.map(at)).unwrap();
            assert_eq!(source.series, series, "{second:?}");
            assert_eq!(source.slots, slots(held), "{second:?}");
        }
    }

    #[test]
    fn never_substitutes_another_database() {
        let mut lineage = lineage();
        lineage.databases[1].status.series = None;
        let error = |second| lineage.source(&slots("0-9"), Some(at(second))).unwrap_err();

        assert!(matches!(error(9), LineageError::Unserved { .. }));
        assert!(matches!(error(25), LineageError::NoBackups { .. }));
        assert!(matches!(error(40), LineageError::Scattered { .. }));
    }

    #[test]
    fn backups_are_needed_until_a_successor_serves() {
        let lineage = lineage();
        let end = |index: usize| lineage.superseded_at(&lineage.databases[index]);

        assert_eq!(
            [0, 1, 2, 3].map(end),
            [None, Some(at(30)), Some(at(50)), None]
        );
    }

    #[test]
    fn a_forgotten_barrier_is_noticed() {
        let mut later = lineage();
        later.databases[0].status.barrier = Some(RestoreBarrier {
            at: at(60),
            reason: String::new(),
        });
        assert!(lineage().is_behind(&later) && !later.is_behind(&lineage()));
    }

    #[test]
    fn later_changes_do_not_hide_a_forgotten_one() {
        let mut outdated = lineage();
        outdated.databases.pop();
        assert!(!lineage().is_behind(&outdated));

        outdated
            .databases
            .push(database("later", "a", &[(60, "0-4")]));
        assert!(outdated.is_behind(&lineage()));
    }
}
