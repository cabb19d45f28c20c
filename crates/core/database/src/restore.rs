//! Decisions in the restore of an application that depend on its lineage and its migrations.
//!
//! Restores, splits and migrations that happened after the target time limit what a new restore can do.
//! [`common_until`] finds the time from which the databases must be reconciled. [`check_alone`] decides whether one
//! unit can be restored without the others. [`missing_migrations`] lists the migrations to apply again.
//!
//! For example, at 12:00 unit-1 was restored to 09:00, which discarded the history from 09:00 to 12:00. A new restore
//! to 10:00 lands on that discarded history. Today's databases agree with it only until 09:00, and unit-1 cannot be
//! restored alone.

use std::collections::BTreeMap;

use dujiang_api::unit::migration::{Migration, replaced_versions};
use dujiang_types::SlotRange;
use jiff::Timestamp;

use crate::kinds::Database;
use crate::lineage::Lineage;
use crate::schema::has_checksum;

/// Why a restore is refused: a split or an earlier restore prevents restoring the unit alone, or a migration cannot be
/// applied again to the restored data.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum RestoreError {
    #[error("it has taken part in a split since that time; restore all units")]
    Split,
    #[error("an earlier restore has discarded that time; restore all units")]
    Discarded,
    #[error(
        "migration {version} cannot be applied again, because the MigrationSet no longer has its text or the backup has another; put it back, or restore with --keep-schema"
    )]
    Migration { version: i64 },
}

/// If a restore created `database` and thereby discarded the history at `time`, returns the time to which that restore
/// went back.
fn rewound_to(lineage: &Lineage, database: &Database, time: Timestamp) -> Option<Timestamp> {
    let switched_at = database.status.restore.as_ref()?.switched_at;
    let parent = database.spec.parent.as_deref();

    // Data that was restored from another application has no history in common with the data that it replaced.
    let is_own = lineage
        .databases
        .iter()
        .any(|other| Some(other.id()) == parent);
    let branched_at = match database.spec.branched_at {
        Some(at) if is_own => at,
        _ => Timestamp::UNIX_EPOCH,
    };

    (branched_at < time && time < switched_at).then_some(branched_at)
}

/// A time up to which today's databases have the same history as the databases that served at `time`.
///
/// The result is `time` itself, unless a restore has discarded the history at `time`.
pub fn common_until(lineage: &Lineage, mut time: Timestamp) -> Timestamp {
    loop {
        let databases = lineage.databases.iter();
        let earliest = databases
            .filter_map(|database| rewound_to(lineage, database, time))
            .min();

        match earliest {
            Some(earlier) => time = earlier,
            None => return time,
        }
    }
}

/// Checks that the unit with `slots` can be restored to `time` while the other units keep their current data. Without a
/// time, the check always passes.
///
/// # Errors
/// If a split has since moved data between this unit and another unit. Also if an earlier restore has discarded `time`,
/// because the other units may then have forgotten messages that they had exchanged with this unit.
pub fn check_alone(
    lineage: &Lineage,
    slots: &[SlotRange],
    time: Option<Timestamp>,
) -> Result<(), RestoreError> {
    let Some(time) = time else {
        return Ok(());
    };

    let serving = lineage.serving(slots, Some(time));
    if serving.iter().any(|(_, period)| period.slots != slots) {
        return Err(RestoreError::Split);
    }

    let is_discarded = lineage.databases.iter().any(|database| {
        database
            .status
            .periods
            .iter()
            .any(|period| period.slots == slots)
            && rewound_to(lineage, database, time).is_some()
    });
    if is_discarded {
        return Err(RestoreError::Discarded);
    }

    Ok(())
}

/// Selects the migrations among `known` that take a copy from `applied` to `wanted`, in order. Both maps go from
/// versions to checksums. A version that another wanted migration replaces is skipped.
///
/// # Errors
/// If the SQL of a needed migration is no longer known, or the copy has applied different SQL under the same version.
pub fn missing_migrations(
    applied: &BTreeMap<i64, String>,
    wanted: &BTreeMap<i64, String>,
    known: &[Migration],
) -> Result<Vec<Migration>, RestoreError> {
    let replacements = known
        .iter()
        .filter(|migration| wanted.contains_key(&migration.version));
    let replaced = replaced_versions(replacements);

    let is_applied = |version: &i64, sum: &String| {
        applied.get(version).is_some_and(|own| {
            let has_both = |migration: &Migration| {
                has_checksum(migration, own) && has_checksum(migration, sum)
            };
            own == sum || known.iter().any(has_both)
        })
    };

    wanted
        .iter()
        .filter(|(version, _)| !replaced.contains(version))
        .filter(|&(version, sum)| !is_applied(version, sum))
        .map(|(&version, sum)| {
            if applied.contains_key(&version) {
                return Err(RestoreError::Migration { version });
            }

            known
                .iter()
                .find(|migration| migration.version == version && has_checksum(migration, sum))
                .cloned()
                .ok_or(RestoreError::Migration { version })
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::{DatabaseOrigin, DatabaseSpec, DatabaseStatus, ServicePeriod};
    use crate::reconciliation::RestoreRecord;
    use crate::schema::checksum;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    /// A database that serves from a time on, perhaps as a restore of the first one to an earlier time.
    fn database(slots: &str, from: i64, restored_to: Option<i64>) -> Database {
        let spec = DatabaseSpec {
            application: "shop".parse().unwrap(),
            origin: DatabaseOrigin::Restore,
            parent: Some("from-1".to_owned()),
            branched_at: restored_to.map(at),
        };
        let status = DatabaseStatus {
            periods: vec![ServicePeriod {
                from: at(from),
                unit: "a".parse().unwrap(),
                slots: vec![slots.parse().unwrap()],
                repository: "default".to_owned(),
            }],
            restore: restored_to.map(|_| RestoreRecord {
                switched_at: at(from),
                ..RestoreRecord::default()
            }),
            ..DatabaseStatus::default()
        };

        Database::new(format!("from-{from}").as_str(), spec, status)
    }

    /// A split at 20. One half is restored at 100 to 50, and at 200 to 70.
    fn lineage() -> Lineage {
        Lineage {
            application: "shop".parse().unwrap(),
            is_deleted: false,
            databases: vec![
                database("0-9", 1, None),
                database("0-4", 20, None),
                database("5-9", 20, None),
                database("5-9", 100, Some(50)),
                database("5-9", 200, Some(70)),
            ],
            units: BTreeMap::new(),
        }
    }

    #[test]
    fn follows_discarded_branches_back_to_their_fork() {
        let common = |second| common_until(&lineage(), at(second));
        assert_eq!(
            [40, 50, 90, 150, 250].map(common),
            [40, 50, 50, 50, 250].map(at)
        );
    }

    #[test]
    fn restores_one_unit_only_within_the_history_that_the_others_share() {
        let check = |slots: &str, second| {
            check_alone(&lineage(), &[slots.parse().unwrap()], Some(at(second)))
        };

        assert_eq!(check("0-4", 10), Err(RestoreError::Split));
        assert_eq!(check("5-9", 90), Err(RestoreError::Discarded));
        assert_eq!(check("5-9", 50), Ok(()));
        assert_eq!(check("0-4", 90), Ok(()));
    }

    #[test]
    fn skips_only_versions_whose_replacement_is_wanted() {
        let known = [Migration {
            version: 2,
            sql: "-- dujiang: replaces 1 2 x".to_owned(),
        }];
        let backup = BTreeMap::new();
        let mut wanted = BTreeMap::from([(1, "lost text".to_owned())]);
        assert!(missing_migrations(&backup, &wanted, &known).is_err());

        wanted.insert(2, checksum(&known[0]));
        assert_eq!(missing_migrations(&backup, &wanted, &known).unwrap(), known);
    }

    #[test]
    fn repeats_only_the_migrations_that_were_applied() {
        let known = [1, 2, 3].map(|version| Migration {
            version,
            sql: format!("SELECT {version}"),
        });
        let through = |count: usize| -> BTreeMap<i64, String> {
            known[..count]
                .iter()
                .map(|migration| (migration.version, checksum(migration)))
                .collect()
        };
        let edited = BTreeMap::from([(1, "other".to_owned())]);

        assert_eq!(
            missing_migrations(&through(1), &through(2), &known).unwrap(),
            known[1..2]
        );
        assert!(missing_migrations(&through(1), &through(2), &known[2..]).is_err());
        assert!(missing_migrations(&edited, &through(1), &known).is_err());
    }
}
