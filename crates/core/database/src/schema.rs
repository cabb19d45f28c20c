//! The schema of a unit's database, and its drift from the application's migrations and from the other units.

use std::collections::{BTreeMap, BTreeSet};

use data_encoding::HEXLOWER;
use dujiang_api::migration::{Migration, replaced_versions};
use dujiang_types::UnitId;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use utoipa::ToSchema;

/// The definition of each object by its type and name, such as `column public.accounts.state`.
pub type SchemaObjects = BTreeMap<String, String>;

/// What a unit's primary reports about the application's database schema: the applied migrations, and the definitions
/// of the objects.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SchemaState {
    /// The checksum of each applied migration, by version.
    pub applied: BTreeMap<i32, String>,
    /// The definitions of the application's database objects, such as tables and columns, by type and name. Partitions
    /// are left out.
    pub objects: SchemaObjects,
}

impl SchemaState {
    /// Whether the table of applied migrations exists. The SDK creates that table and the schema in one transaction.
    pub fn has_migration_table(&self) -> bool {
        self.objects
            .contains_key("relation public.dujiang_migrations")
    }

    /// The earlier versions of the application that can no longer use this database.
    pub fn lockouts(&self) -> impl Iterator<Item = Lockout> {
        let checksums = self.applied.values();
        checksums.filter_map(|checksum| Lockout::parse(checksum))
    }
}

/// A database's record that an earlier version of its application cannot use its data.
///
/// The record replaces the checksum of a migration that only the earlier version has, so the platform finds the record
/// when it reads the applied migrations. The record names the version and the Unix time, as in
/// `locked out 0.1.0 at 1767225600`. The application itself must keep the earlier version away from the data.
#[derive(Debug, PartialEq, Eq)]
pub struct Lockout {
    /// The version that is locked out, such as `0.1.0`.
    pub version: String,
    /// When the data first changed irreversibly.
    pub at: Timestamp,
}

impl Lockout {
    /// Decodes a migration's hexadecimal checksum. Returns `None` for an ordinary checksum.
    fn parse(checksum: &str) -> Option<Self> {
        let text = String::from_utf8(HEXLOWER.decode(checksum.as_bytes()).ok()?).ok()?;
        let (version, seconds) = text.strip_prefix("locked out ")?.split_once(" at ")?;

        Some(Self {
            version: version.to_owned(),
            at: Timestamp::from_second(seconds.parse().ok()?).ok()?,
        })
    }
}

/// The SHA-256 of a migration's SQL, in hexadecimal.
pub fn checksum(migration: &Migration) -> String {
    HEXLOWER.encode(&Sha256::digest(&migration.sql))
}

/// How one unit's database schema differs from the application's migrations and from the other units. This is one entry
/// of `GET /v1/applications/{name}/schema`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SchemaDrift {
    /// The highest version among the migrations that the unit has applied; `None` if there is none, or the schema could
    /// not be read.
    pub version: Option<i32>,
    /// Whether the database lacks the table of applied migrations, as a new database does.
    #[serde(default)]
    pub uninitialized: bool,
    /// The versions of the migrations that the unit has yet to apply.
    pub pending: Vec<i32>,
    /// The versions that the unit has applied with other SQL than the `MigrationSet` has now.
    pub edited: Vec<i32>,
    /// How the unit's schema objects differ from the most common schema among the units with the same migrations.
    pub differences: Vec<String>,
    /// The reason why the unit's schema is unknown, if it could not be read.
    pub error: Option<String>,
}

impl SchemaDrift {
    /// Compares one unit's applied migrations with the `desired` migrations, and lists the versions that are pending or
    /// have been edited since. Schema objects are not compared, so `differences` stays empty.
    pub fn of(state: &SchemaState, desired: &[Migration]) -> Self {
        let mut drift = Self {
            version: state.applied.keys().next_back().copied(),
            uninitialized: !state.has_migration_table(),
            ..Self::default()
        };
        for migration in desired {
            match state.applied.get(&migration.version) {
                None => drift.pending.push(migration.version),
                Some(applied) if *applied != checksum(migration) => {
                    drift.edited.push(migration.version);
                }
                Some(_) => {}
            }
        }

        drift
    }

    /// Whether the unit's schema could be read, and has no pending or edited migration and no difference from the other
    /// units.
    pub fn is_clean(&self) -> bool {
        *self
            == Self {
                version: self.version,
                // An application that migrates its own schema never has the table of applied migrations.
                uninitialized: self.uninitialized,
                ..Self::default()
            }
    }
}

/// Compares two database schemas, and returns one message for each object that is missing in `actual`, is unexpected,
/// or has another definition than in `expected`. Empty if the schemas are equal.
pub fn differences(expected: &SchemaObjects, actual: &SchemaObjects) -> Vec<String> {
    let names: BTreeSet<_> = expected.keys().chain(actual.keys()).collect();
    let describe = |name: &String| match (expected.get(name), actual.get(name)) {
        (Some(_), None) => Some(format!("{name} is missing")),
        (None, Some(_)) => Some(format!("{name} is unexpected")),
        (expected, actual) => {
            (expected != actual).then(|| format!("{name} has another definition"))
        }
    };

    names.into_iter().filter_map(describe).collect()
}

/// Returns `state` without the applied versions that another applied migration replaces. An old unit has applied the
/// replaced versions and a new unit has not, although both units have the same schema.
fn without_replaced(state: &SchemaState, desired: &[Migration]) -> SchemaState {
    let applied = desired
        .iter()
        .filter(|migration| state.applied.contains_key(&migration.version));
    let replaced = replaced_versions(applied);

    let mut state = state.clone();
    state
        .applied
        .retain(|version, _| !replaced.contains(version));
    state
}

/// Computes the schema drift of every unit, from the desired migrations and from the most common schema among the units
/// that have applied the same migrations. If several schemas are equally common, the first of them is the reference.
pub fn drift<E: std::fmt::Display>(
    units: &BTreeMap<UnitId, Result<SchemaState, E>>,
    desired: &[Migration],
) -> BTreeMap<UnitId, SchemaDrift> {
    let mut counts = Vec::<(SchemaState, usize)>::new();
    for state in units.values().flatten() {
        let state = without_replaced(state, desired);
        match counts.iter_mut().find(|(other, _)| *other == state) {
            Some((_, count)) => *count += 1,
            None => counts.push((state, 1)),
        }
    }

    let entry = |state: &Result<SchemaState, E>| match state {
        Err(error) => SchemaDrift {
            error: Some(error.to_string()),
            ..SchemaDrift::default()
        },
        Ok(state) => {
            let applied = without_replaced(state, desired).applied;
            let peers = counts
                .iter()
                .rev()
                .filter(|(other, _)| other.applied == applied);
            let reference = peers
                .max_by_key(|(_, count)| *count)
                .map_or(state, |(other, _)| other);

            SchemaDrift {
                differences: differences(&reference.objects, &state.objects),
                ..SchemaDrift::of(state, desired)
            }
        }
    };

    units
        .iter()
        .map(|(unit, state)| (unit.clone(), entry(state)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compares_a_unit_that_never_had_a_replaced_version() {
        let desired = [Migration {
            version: 2,
            sql: "-- dujiang: replaces 1".to_owned(),
        }];
        let unit = |name: &str, versions: &[i32], body: &str| {
            let sum = |version: &i32| (*version, checksum(&desired[0]));
            let state = SchemaState {
                applied: versions.iter().map(sum).collect(),
                objects: SchemaObjects::from([("function f".to_owned(), body.to_owned())]),
            };
            (
                UnitId::new(name.to_owned()).unwrap(),
                Ok::<_, String>(state),
            )
        };

        let units = BTreeMap::from([
            unit("a", &[1, 2], "new"),
            unit("b", &[2], "tampered"),
            unit("c", &[1], "old"),
        ]);
        let differences: Vec<usize> = drift(&units, &desired)
            .values()
            .map(|drift| drift.differences.len())
            .collect();
        assert_eq!(differences, [0, 1, 0]);
    }

    #[test]
    fn reports_pending_edited_and_manual_changes() {
        let desired = [1, 2].map(|version| Migration {
            version,
            sql: format!("SELECT {version}"),
        });
        let state = |versions: usize, objects: &[(&str, &str)]| SchemaState {
            applied: desired[..versions]
                .iter()
                .map(|migration| (migration.version, checksum(migration)))
                .collect(),
            objects: objects
                .iter()
                .map(|(name, text)| ((*name).to_owned(), (*text).to_owned()))
                .collect(),
        };

        let mut edited = state(2, &[]);
        edited.applied.insert(1, "00".to_owned());

        let common = state(2, &[("column a", "text"), ("index i", "")]);
        let states = [
            Ok(state(2, &[("column a", "integer"), ("column b", "text")])),
            Ok(common.clone()),
            Ok(common),
            Ok(state(1, &[])),
            Ok(edited),
            Err("unreachable".to_owned()),
        ];

        let units = (1..)
            .map(|number| UnitId::new(format!("u{number}")).unwrap())
            .zip(states)
            .collect();
        let report: Vec<_> = drift(&units, &desired).into_values().collect();
        assert_eq!(
            report.iter().map(SchemaDrift::is_clean).collect::<Vec<_>>(),
            [false, true, true, false, false, false]
        );

        let manual = [
            "column a has another definition",
            "column b is unexpected",
            "index i is missing",
        ];
        assert_eq!(report[0].differences, manual);
        assert_eq!(
            (&report[3].pending[..], report[3].differences.len()),
            (&[2][..], 0)
        );
        assert_eq!(report[4].edited, [1]);
    }
}
