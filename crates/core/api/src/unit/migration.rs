//! The `MigrationSet` kind: the schema migrations that all units of an application should have.

use dujiang_types::{FieldErrors, ScopeLevel};
use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::application::ApplicationSpec;
use crate::resource::Empty;
use crate::resource::kind::Harmless;
use crate::{AccessClass, Kind, Object, Reference, ResourceSet};

/// The limit on the total SQL of a `MigrationSet`, in bytes. The limit leaves room for JSON escapes within one value of
/// the store.
pub const SQL_BYTES_MAX: usize = 384 * 1024;
/// The highest version of a migration. Clients in JavaScript read a number of 15 digits exactly.
const VERSION_MAX: i64 = 999_999_999_999_999;

/// The schema migrations of the application with the same name. The `migrate` workflow applies them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MigrationSetSpec {
    /// The migrations, in ascending order of their versions.
    pub migrations: Vec<Migration>,
}

/// One change of a schema. By default it runs in one transaction. It must not be edited once a unit has applied it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Migration {
    /// The migration's number, which determines the order in which migrations are applied. It must be positive.
    pub version: i64,
    /// The SQL statements that change the schema. They must not begin or end a transaction.
    pub sql: String,
}

impl Migration {
    /// The migration in a file named like `001_tables.sql`; `None` if the name has no version.
    pub fn from_file(name: &str, sql: String) -> Option<Self> {
        Some(Self {
            version: version_of(name)?,
            sql,
        })
    }

    /// The migration's SQL with the line ends of Unix. Git gives the same file other line ends on Windows.
    pub fn sql_with_lf(&self) -> String {
        self.sql.replace("\r\n", "\n")
    }

    /// Whether the migration has the line `-- dujiang: contract`. Such a migration breaks the previous release, so it
    /// runs only after a rollout.
    pub fn is_contract(&self) -> bool {
        self.has_directive("contract")
    }

    /// Whether the migration runs in a transaction. False if the SQL has the line `-- dujiang: no-transaction`; the SQL
    /// must then be a single statement that is safe to repeat.
    pub fn is_transactional(&self) -> bool {
        !self.has_directive("no-transaction")
    }

    fn has_directive(&self, word: &str) -> bool {
        self.directives().any(|directive| directive == word)
    }

    fn directives(&self) -> impl Iterator<Item = &str> {
        self.sql
            .lines()
            .filter_map(|line| line.strip_prefix("-- dujiang:"))
            .map(str::trim)
    }
}

/// The version at the start of a file name, such as `001` or the timestamp `20270105120000`.
fn version_of(name: &str) -> Option<i64> {
    let version = name.split(['_', '-', '.']).next()?.parse().ok()?;
    (version <= VERSION_MAX).then_some(version)
}

/// Why the files of a directory are not a sequence of migrations.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum FileNameError {
    #[error(
        "{name} has no version of at most 15 digits; name it like 001_tables.sql or 20270105120000_tables.sql"
    )]
    Unnumbered { name: String },
    #[error("{first} and {second} have the same version; renumber or remove one of them")]
    Repeated { first: String, second: String },
    #[error("{name} is numbered like a migration, but is no .sql file; rename or remove it")]
    NotSql { name: String },
}

/// Selects the migrations among the `names` in a directory, in the order of their versions. Empty if no name ends in
/// `.sql`. Fails rather than skip a migration, such as `002_fees.sql.txt` from Notepad.
pub fn select_files(mut names: Vec<String>) -> Result<Vec<String>, FileNameError> {
    // Editors and macOS leave hidden copies.
    names.retain(|name| !name.starts_with('.'));
    names.sort();
    let (scripts, others): (Vec<String>, Vec<String>) = names.into_iter().partition(|name| {
        name.rsplit_once('.')
            .is_some_and(|(_, extension)| extension.eq_ignore_ascii_case("sql"))
    });

    let mut by_version = BTreeMap::new();
    for name in scripts {
        let Some(version) = version_of(&name) else {
            return Err(FileNameError::Unnumbered { name });
        };
        if let Some(first) = by_version.insert(version, name.clone()) {
            return Err(FileNameError::Repeated {
                first,
                second: name,
            });
        }
    }

    let is_skipped =
        |name: &String| version_of(name).is_some_and(|version| !by_version.contains_key(&version));
    match others.into_iter().find(is_skipped) {
        Some(name) if !by_version.is_empty() => Err(FileNameError::NotSql { name }),
        _ => Ok(by_version.into_values().collect()),
    }
}

/// Gives each of `migrations` its `stored` text if the two differ only in line ends. All units then get the same
/// bodies of functions, whichever system has checked the files out.
pub fn keep_line_ends(migrations: &mut [Migration], stored: &[Migration]) {
    for migration in migrations {
        if let Ok(index) = stored.binary_search_by_key(&migration.version, |old| old.version)
            && stored[index].sql_with_lf() == migration.sql_with_lf()
        {
            migration.clone_from(&stored[index]);
        }
    }
}

/// The earlier versions that `migrations` replace, with lines such as `-- dujiang: replaces 18 20`.
///
/// This is how an application keeps its functions and views in editable files. It ships all their definitions as one
/// migration, and after each edit gives that migration a higher version, which replaces the former versions. A replaced
/// version may leave the `MigrationSet`, and a database that gets the replacement does not need the replaced version.
pub fn replaced_versions<'a>(migrations: impl IntoIterator<Item = &'a Migration>) -> BTreeSet<i64> {
    let mut replaced = BTreeSet::new();
    for migration in migrations {
        let versions = migration
            .directives()
            .filter_map(|directive| directive.strip_prefix("replaces"))
            .flat_map(str::split_whitespace)
            .filter_map(|word| word.parse::<i64>().ok());
        replaced.extend(versions.filter(|version| *version < migration.version));
    }

    replaced
}

impl Kind for MigrationSetSpec {
    type Status = Empty;

    const KIND: &'static str = "MigrationSet";
    const PLURAL: &'static str = "migrationsets";
    const COLUMNS: &'static [(&'static str, &'static str)] =
        &[("Generation", "/metadata/generation")];
    const RELATED: &'static [&'static str] = &[ApplicationSpec::PLURAL];
    const LEVEL: ScopeLevel = ScopeLevel::Environment;
    const ACCESS: AccessClass = AccessClass::Platform;
    const PART_OF: &'static [&'static str] = &[ApplicationSpec::PLURAL];
    /// The changes of a `MigrationSet` that need no approval: creating it, and editing its migrations. Storing a
    /// migration runs nothing, and the operation that applies it is approved for one revision of the set.
    const HARMLESS: &'static [Harmless] = &[Harmless::Creation, Harmless::Field("spec.migrations")];

    fn initial_status(&self, _now: Timestamp) -> Empty {
        Empty {}
    }

    fn validate(
        new: &Object<Self>,
        _: Option<&Object<Self>>,
        _: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        let migrations = &new.spec.migrations;
        let mut previous = 0;
        for (index, Migration { version, sql }) in migrations.iter().enumerate() {
            let field = format!("spec.migrations[{index}]");
            errors.require(
                *version > previous,
                &format!("{field}.version"),
                format!("must exceed {previous}"),
            );
            errors.require(
                *version <= VERSION_MAX,
                &format!("{field}.version"),
                "must have at most 15 digits",
            );
            errors.require(
                !sql.contains('\0'),
                &format!("{field}.sql"),
                "must not contain a NUL character",
            );
            previous = *version;
        }

        let bytes: usize = migrations.iter().map(|migration| migration.sql.len()).sum();
        let message = format!(
            "has {bytes} bytes of SQL, and the limit is 384 KiB; omit the oldest migrations, which every unit has applied, or load rows with `dujiang app exec`"
        );
        errors.require(bytes <= SQL_BYTES_MAX, "spec.migrations", message);
    }

    fn references(resource: &Object<Self>) -> Vec<Reference> {
        vec![Reference::to::<ApplicationSpec>(
            "metadata.name",
            resource.id(),
        )]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selects_every_migration_or_names_the_obstacle() {
        for (names, expected) in [
            (
                "3_c.sql 002_b.SQL README.md ._1_a.sql 1_a.sql 1_a.sql~",
                "1_a.sql 002_b.SQL 3_c.sql",
            ),
            (
                "20270105120000_b.Sql 9_a.sql",
                "9_a.sql 20270105120000_b.Sql",
            ),
            ("0001_initial.py", ""),
            (
                "1_a.sql 2_b.sql.txt",
                "2_b.sql.txt is numbered like a migration",
            ),
            (
                "1_a.sql 01_b.sql",
                "01_b.sql and 1_a.sql have the same version",
            ),
            ("tables.sql", "tables.sql has no version"),
            (
                "2027010512000000_a.sql",
                "2027010512000000_a.sql has no version of at most 15",
            ),
        ] {
            match select_files(names.split(' ').map(str::to_owned).collect()) {
                Ok(selected) => assert_eq!(selected.join(" "), expected),
                Err(error) => assert!(
                    !expected.is_empty() && error.to_string().starts_with(expected),
                    "{error}"
                ),
            }
        }
    }

    #[test]
    fn keeps_the_stored_text_only_if_line_ends_differ() {
        let set = |texts: [&str; 2]| {
            [1_u8, 2].map(|version| Migration {
                version: i64::from(version),
                sql: texts[usize::from(version - 1)].to_owned(),
            })
        };

        let mut uploaded = set(["a;\r\nb;\r\n", "edited;\r\n"]);
        keep_line_ends(&mut uploaded, &set(["a;\nb;\r\n", "c;\n"]));
        assert_eq!(uploaded, set(["a;\nb;\r\n", "edited;\r\n"]));
    }
}
