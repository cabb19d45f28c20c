//! The schema of a unit's database, and its drift from the application's migrations and from the other units.

use std::collections::{BTreeMap, BTreeSet};

use data_encoding::HEXLOWER;
use dujiang_api::unit::migration::{Migration, replaced_versions};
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
    pub applied: BTreeMap<i64, String>,
    /// The definitions of the application's database objects, such as tables and columns, by type and name. Partitions
    /// are left out.
    pub objects: SchemaObjects,
    /// The complete definitions, with their expressions. `None` from a host of an earlier version.
    #[serde(default)]
    pub definitions: Option<Definitions>,
}

/// The complete definitions of a database's objects. PostgreSQL prints them differently in each major version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Definitions {
    /// The major version of the server that has printed the definitions.
    pub major_version: u32,
    /// A digest of each object's definition, by type and name.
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

/// Whether `applied` is the checksum of the migration, with the line ends of either Unix or Windows.
pub fn has_checksum(migration: &Migration, applied: &str) -> bool {
    let is_sum_of = |sql: &str| HEXLOWER.encode(&Sha256::digest(sql)) == applied;
    is_sum_of(&migration.sql) || {
        let unix = migration.sql_with_lf();
        is_sum_of(&unix) || is_sum_of(&unix.replace('\n', "\r\n"))
    }
}

/// How one unit's database schema differs from the application's migrations and from the other units. This is one entry
/// of `GET /v1/applications/{name}/schema`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SchemaDrift {
    /// The highest version among the migrations that the unit has applied; `None` if there is none, or the schema could
    /// not be read.
    pub version: Option<i64>,
    /// Whether the database lacks the table of applied migrations, as a new database does.
    #[serde(default)]
    pub uninitialized: bool,
    /// The versions of the migrations that the unit has yet to apply.
    pub pending: Vec<i64>,
    /// The versions that the unit has applied with other SQL than the `MigrationSet` has now.
    pub edited: Vec<i64>,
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
                Some(applied) if !has_checksum(migration, applied) => {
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

    // Units that have applied a migration with different line ends are still compared with each other.
    for migration in desired {
        if let Some(sum) = state.applied.get_mut(&migration.version)
            && has_checksum(migration, sum)
        {
            *sum = checksum(migration);
        }
    }
    state
}

/// The most common of the `schemas`, or the first of several equally common schemas.
fn most_common<'a>(schemas: impl Iterator<Item = &'a SchemaObjects>) -> Option<&'a SchemaObjects> {
    let mut counts = Vec::<(&SchemaObjects, usize)>::new();
    for schema in schemas {
        match counts.iter_mut().find(|(other, _)| *other == schema) {
            Some((_, count)) => *count += 1,
            None => counts.push((schema, 1)),
        }
    }

    let common = counts.into_iter().rev().max_by_key(|(_, count)| *count);
    common.map(|(schema, _)| schema)
}

/// Compares a unit's schema with the most common schema among its `peers`, and its complete definitions with the most
/// common definitions among the peers of the same major version.
fn differences_from_peers(state: &SchemaState, peers: &[&SchemaState]) -> Vec<String> {
    let common = most_common(peers.iter().map(|peer| &peer.objects));
    let mut found = differences(common.unwrap_or(&state.objects), &state.objects);

    if let Some(own) = &state.definitions {
        let comparable = peers
            .iter()
            .filter_map(|peer| peer.definitions.as_ref())
            .filter(|other| other.major_version == own.major_version);
        let common = most_common(comparable.map(|other| &other.objects));
        found.extend(differences(common.unwrap_or(&own.objects), &own.objects));
    }

    found.sort_unstable();
    found.dedup();
    found
}

/// Computes the schema drift of every unit, from the desired migrations and from the most common schema among the units
/// that have applied the same migrations. If several schemas are equally common, the first of them is the reference.
pub fn drift<E: std::fmt::Display>(
    units: &BTreeMap<UnitId, Result<SchemaState, E>>,
    desired: &[Migration],
) -> BTreeMap<UnitId, SchemaDrift> {
    let states: Vec<SchemaState> = units
        .values()
        .flatten()
        .map(|state| without_replaced(state, desired))
        .collect();

    let entry = |state: &Result<SchemaState, E>| match state {
        Err(error) => SchemaDrift {
            error: Some(error.to_string()),
            ..SchemaDrift::default()
        },
        Ok(state) => {
            let applied = without_replaced(state, desired).applied;
            let peers: Vec<_> = states
                .iter()
                .filter(|other| other.applied == applied)
                .collect();

            SchemaDrift {
                differences: differences_from_peers(state, &peers),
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
        let unit = |name: &str, versions: &[i64], body: &str| {
            let sum = |version: &i64| (*version, checksum(&desired[0]));
            let state = SchemaState {
                applied: versions.iter().map(sum).collect(),
                objects: SchemaObjects::from([("function f".to_owned(), body.to_owned())]),
                definitions: None,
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
    fn other_line_ends_are_no_edit() {
        let migration = |sql: &str| Migration {
            version: 20_270_105_120_000,
            sql: sql.to_owned(),
        };
        let [unix, windows, edited] = ["a;\nb;\n", "a;\r\nb;\r\n", "a;\r\nc;\r\n"].map(migration);

        for (applied, desired, is_edited) in [
            (&unix, &windows, false),
            (&windows, &unix, false),
            (&unix, &edited, true),
        ] {
            let state = SchemaState {
                applied: [(applied.version, checksum(applied))].into(),
                ..SchemaState::default()
            };
            let drift = SchemaDrift::of(&state, std::slice::from_ref(desired));
            assert_eq!(drift.edited.len(), usize::from(is_edited));
        }
    }

    #[test]
    fn compares_definitions_within_a_major_version() {
        let unit = |(name, major_version, check): (&str, u32, &str)| {
            let state = SchemaState {
                definitions: Some(Definitions {
                    major_version,
                    objects: [("constraint c".to_owned(), check.to_owned())].into(),
                }),
                ..SchemaState::default()
            };
            (UnitId::new(name).unwrap(), Ok::<_, String>(state))
        };
        let units = [
            ("a", 15, "true"),
            ("b", 15, "n > 0"),
            ("c", 15, "n > 0"),
            ("d", 17, "(n > 0)"),
        ];

        let report = drift(&units.map(unit).into(), &[]);
        let found: Vec<_> = report
            .values()
            .map(|drift| drift.differences.concat())
            .collect();
        assert_eq!(found, ["constraint c has another definition", "", "", ""]);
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
            definitions: None,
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
