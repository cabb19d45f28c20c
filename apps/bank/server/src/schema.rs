//! The database migrations.

use dujiang_sdk::Migration;
use jiff::civil::Date;

/// The baseline schema. Applied migrations are checksummed: add a new file instead of editing one.
pub const MIGRATIONS: &[Migration] = &[
    Migration {
        component: "bank",
        version: 1,
        sql: include_str!("../migrations/001_customers.sql"),
    },
    Migration {
        component: "bank",
        version: 2,
        sql: include_str!("../migrations/002_ledger.sql"),
    },
    Migration {
        component: "bank",
        version: 3,
        sql: include_str!("../migrations/003_payments.sql"),
    },
    Migration {
        component: "bank",
        version: 4,
        sql: include_str!("../migrations/004_catalog.sql"),
    },
    Migration {
        component: "bank",
        version: 5,
        sql: include_str!("../migrations/005_deposits_and_loans.sql"),
    },
    Migration {
        component: "bank",
        version: 6,
        sql: include_str!("../migrations/006_general_ledger.sql"),
    },
    Migration {
        component: "bank",
        version: 7,
        sql: include_str!("../migrations/007_controls.sql"),
    },
    Migration {
        component: "bank",
        version: 8,
        sql: include_str!("../migrations/008_splits.sql"),
    },
    Migration {
        component: "bank",
        version: 9,
        sql: include_str!("../migrations/009_imports.sql"),
    },
    Migration {
        component: "bank",
        version: 10,
        sql: include_str!("../migrations/010_restores.sql"),
    },
    Migration {
        component: "bank",
        version: 11,
        sql: include_str!("../migrations/011_restore_check.sql"),
    },
    Migration {
        component: "bank",
        version: 12,
        sql: include_str!("../migrations/012_restore_restrictions.sql"),
    },
    Migration {
        component: "bank",
        version: 13,
        sql: include_str!("../migrations/013_loan_servicing.sql"),
    },
    Migration {
        component: "bank",
        version: 14,
        sql: include_str!("../migrations/014_cancelled_notices.sql"),
    },
    Migration {
        component: "bank",
        version: 15,
        sql: include_str!("../migrations/015_forfeiture_differences.sql"),
    },
    Migration {
        component: "bank",
        version: 16,
        sql: include_str!("../migrations/016_earlier_write_offs.sql"),
    },
];

/// Appends a migration that sets a new unit's first business day, for conversions from another system and for
/// drills. It has no effect once the unit has accounts.
pub(crate) fn migrations(schema: &[Migration], day: Date) -> &'static [Migration] {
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
    [schema, &[step]].concat().leak()
}
