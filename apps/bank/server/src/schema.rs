//! The database schema: the numbered files of `migrations/`, followed by the editable files of `functions/`.
//!
//! A file of `migrations/` never changes once it is released. The current definition of every SQL function and view is in
//! `functions/`, and those files together form the last migration. After an edit, `functions/versions.txt` gives that
//! migration a higher version, so every database applies the files again. Versions only ascend, so an older program cannot
//! put its functions back.

use std::sync::LazyLock;

use dujiang_sdk::Migration;
use jiff::civil::Date;

const COMPONENT: &str = "bank";

/// The released SQL files of `migrations/`, which never change, with their versions. The version numbers that
/// `functions/versions.txt` has used are skipped.
const FROZEN: &[(i32, &str)] = &[
    (1, include_str!("../migrations/001_customers.sql")),
    (2, include_str!("../migrations/002_ledger.sql")),
    (3, include_str!("../migrations/003_payments.sql")),
    (4, include_str!("../migrations/004_catalog.sql")),
    (5, include_str!("../migrations/005_deposits_and_loans.sql")),
    (6, include_str!("../migrations/006_general_ledger.sql")),
    (7, include_str!("../migrations/007_controls.sql")),
    (8, include_str!("../migrations/008_splits.sql")),
    (9, include_str!("../migrations/009_imports.sql")),
    (10, include_str!("../migrations/010_restores.sql")),
    (11, include_str!("../migrations/011_restore_check.sql")),
    (
        12,
        include_str!("../migrations/012_restore_restrictions.sql"),
    ),
    (13, include_str!("../migrations/013_loan_servicing.sql")),
    (14, include_str!("../migrations/014_cancelled_notices.sql")),
    (
        15,
        include_str!("../migrations/015_forfeiture_differences.sql"),
    ),
    (16, include_str!("../migrations/016_earlier_write_offs.sql")),
    (17, include_str!("../migrations/017_findings.sql")),
    (19, include_str!("../migrations/019_rate_floor.sql")),
    (20, include_str!("../migrations/020_rate_floor_day.sql")),
    (22, include_str!("../migrations/022_floored_until.sql")),
    (24, include_str!("../migrations/024_loss_fingerprints.sql")),
    (26, include_str!("../migrations/026_inline_entries.sql")),
    (27, include_str!("../migrations/027_postings_by_entry.sql")),
    (
        28,
        include_str!("../migrations/028_postings_by_account.sql"),
    ),
    (29, include_str!("../migrations/029_postings_by_payee.sql")),
    (30, include_str!("../migrations/030_entry_rows.sql")),
    (33, include_str!("../migrations/033_archive.sql")),
    (34, include_str!("../migrations/034_imports_by_state.sql")),
    (35, include_str!("../migrations/035_archived_keys.sql")),
    (40, include_str!("../migrations/040_officer_usage.sql")),
    (41, include_str!("../migrations/041_payment_files.sql")),
    (42, include_str!("../migrations/042_moved_holders.sql")),
    (43, include_str!("../migrations/043_loss_value_dates.sql")),
    (45, include_str!("../migrations/045_withholding.sql")),
    (46, include_str!("../migrations/046_restore_events.sql")),
    (47, include_str!("../migrations/047_archive_rechecks.sql")),
    (50, include_str!("../migrations/050_expected_changes.sql")),
    (52, include_str!("../migrations/052_linked_payments.sql")),
    (53, include_str!("../migrations/053_last_payments.sql")),
    (
        54,
        include_str!("../migrations/054_unlinked_by_account.sql"),
    ),
    (55, include_str!("../migrations/055_unlinked_by_payee.sql")),
];

/// The files of `functions/`, concatenated. The order matters: a view, or a function written in plain SQL, can use only
/// objects that are defined before it.
const FUNCTIONS: &str = concat!(
    // Replacing a view locks it, and requests queue behind that lock. The platform tries again after this timeout.
    "SET LOCAL lock_timeout = '500ms';\n",
    include_str!("../functions/slots.sql"),
    include_str!("../functions/chains.sql"),
    include_str!("../functions/entries.sql"),
    include_str!("../functions/parcels.sql"),
    include_str!("../functions/optimism.sql"),
    include_str!("../functions/ledger.sql"),
    include_str!("../functions/conversion.sql"),
    include_str!("../functions/accounts.sql"),
    include_str!("../functions/end_of_day.sql"),
    include_str!("../functions/splits.sql"),
    include_str!("../functions/discrepancies.sql"),
    include_str!("../functions/restore_export.sql"),
    include_str!("../functions/restore_replay.sql"),
    include_str!("../functions/restore_apply.sql"),
    include_str!("../functions/restore_check.sql"),
    include_str!("../functions/archive.sql"),
    include_str!("../functions/imports.sql"),
    include_str!("../functions/retired.sql"),
);

/// One line for each version that [`FUNCTIONS`] has had, oldest first: the version, and the SHA-256 of that text.
const FUNCTION_VERSIONS: &str = include_str!("../functions/versions.txt");

static MIGRATIONS: LazyLock<Vec<Migration>> = LazyLock::new(|| {
    let frozen = FROZEN.iter().map(|&(version, sql)| Migration {
        component: COMPONENT,
        version,
        sql,
    });
    frozen
        .chain(function_migration(FUNCTION_VERSIONS, FUNCTIONS))
        .collect()
});

/// All migrations of the bank, in the order of their versions. The last one defines the functions and views.
pub fn migrations() -> &'static [Migration] {
    &MIGRATIONS
}

/// Builds the migration that defines the SQL functions and views. Its version is the last version listed in `versions`,
/// and it declares that it replaces the earlier versions.
fn function_migration(versions: &str, functions: &str) -> Option<Migration> {
    let mut versions: Vec<&str> = versions
        .lines()
        .filter(|line| !line.starts_with('#'))
        .filter_map(|line| line.split_whitespace().next())
        .collect();
    let version = versions.pop()?.parse().ok()?;

    let sql = if versions.is_empty() {
        functions.to_owned()
    } else {
        format!("-- dujiang: replaces {}\n{functions}", versions.join(" "))
    };

    // Migrations are static; this leaks once per process.
    Some(Migration {
        component: COMPONENT,
        version,
        sql: sql.leak(),
    })
}

/// Returns the bank's migrations, followed by a migration that sets a new unit's first business day. This is used for
/// conversions from another system and for drills. The extra migration has no effect once the unit has accounts.
pub(crate) fn with_first_day(day: Date) -> &'static [Migration] {
    // Waits for account openings in flight, which hold this lock shared.
    let sql = format!(
        "SELECT pg_advisory_xact_lock(1684826988, 2);
        UPDATE business_day SET day = '{day}' WHERE NOT EXISTS (SELECT FROM accounts)
            AND NOT EXISTS (SELECT FROM dujiang_migrations WHERE component = 'bank-first-day')"
    );

    // The text depends on the day, so each day needs its own version to pass the checksum. Only the first has effect.
    let version = i32::from(day.year()) * 1_000 + i32::from(day.day_of_year());

    // Migrations are static; this leaks once per process.
    let step = Migration {
        component: "bank-first-day",
        version,
        sql: sql.leak(),
    };
    [migrations(), &[step]].concat().leak()
}

#[cfg(test)]
mod tests {
    use sha2::{Digest as _, Sha256};

    use super::*;

    fn sha256(text: &str) -> String {
        let bytes = Sha256::digest(text).into_iter();
        bytes
            .map(|byte| format!("{byte:02x}"))
            .collect::<Vec<_>>()
            .concat()
    }

    #[test]
    fn edited_functions_have_a_new_version() {
        let versions: Vec<i32> = migrations()
            .iter()
            .map(|migration| migration.version)
            .collect();
        let highest = versions.iter().max().unwrap();
        let checksum = sha256(FUNCTIONS);
        assert!(
            FUNCTION_VERSIONS.ends_with(&format!("\n{highest} {checksum}\n")),
            "the functions or the migrations have changed; append this line to functions/versions.txt:\n{} {checksum}",
            highest + 1
        );

        // A number that both directories use would skip one of the two texts in some databases.
        for (version, _) in FROZEN {
            assert!(
                !FUNCTION_VERSIONS.contains(&format!("\n{version} ")),
                "functions/versions.txt has used {version}; renumber the migration"
            );
        }
        assert!(versions.is_sorted(), "{versions:?}");
    }

    #[test]
    fn new_version_replaces_all_earlier_versions() {
        let migration = function_migration("# comment\n18 aa\n20 bb\n21 cc\n", "SELECT").unwrap();
        assert_eq!(
            (migration.version, migration.sql),
            (21, "-- dujiang: replaces 18 20\nSELECT")
        );
    }

    #[test]
    fn migrations_of_version_0_1_are_unchanged() {
        let released: String = FROZEN[..12].iter().map(|(_, sql)| *sql).collect();
        assert_eq!(
            sha256(&released),
            "5932da08f4c2918126e9f994ce6d17f6a4106a74b7eba3e5d11db8d755ebb881"
        );
    }

    #[test]
    fn functions_fit_120_columns() {
        for line in FUNCTIONS.lines() {
            assert!(line.chars().count() <= 120, "{line}");
        }
    }
}
