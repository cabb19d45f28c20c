//! Records which migrations each unit has applied, so that admission can protect those migrations without asking an
//! agent.
//!
//! A record reflects the unit's last restore or `migrate` operation. The `migrate` workflow and rollouts also check the
//! database itself.

use std::collections::BTreeMap;

use dujiang_api::unit::migration::{Migration, replaced_versions};
use dujiang_api::unit::{Unit, UnitSpec};
use dujiang_control_core::cache::{APPLIED_MIGRATIONS_PREFIX, Reader};
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_control_core::{Cluster, codec};
use dujiang_database::schema::has_checksum;
use dujiang_store::Txn;

/// The maximum number of leftover migration records of removed units that are deleted together with one new record.
const PRUNED_MAX: usize = 16;

/// The SHA-256 of each schema migration that was applied to a database, keyed by the migration's version.
pub(crate) type Checksums = BTreeMap<i64, String>;

fn key(unit: &Unit) -> String {
    format!(
        "{APPLIED_MIGRATIONS_PREFIX}{}/{}",
        unit.id(),
        unit.metadata.uid
    )
}

/// Returns the checksums of the migrations that a unit is recorded to have applied. Empty if the unit has no record.
pub(crate) fn read(reader: &Reader, unit: &Unit) -> ApiResult<Checksums> {
    match reader.record(&key(unit)) {
        Some(record) => Ok(codec::decode(&record.entry)?.value),
        None => Ok(Checksums::new()),
    }
}

/// Returns the transaction that records a unit's applied migrations. The transaction also deletes some records of
/// removed units.
pub(crate) fn record(cluster: &Cluster, unit: &Unit, applied: &Checksums) -> ApiResult<Txn> {
    let cache = cluster.unguarded_snapshot();
    let own = key(unit);
    let is_orphan = |other: &&String| {
        let id = other.split('/').nth(1).unwrap_or_default();
        **other != own
            && cache
                .get::<UnitSpec>(id)
                .is_none_or(|unit| key(unit) != **other)
    };

    let keys = cache
        .records(APPLIED_MIGRATIONS_PREFIX)
        .map(|record| &record.entry.key);
    let pruning = keys
        .filter(is_orphan)
        .take(PRUNED_MAX)
        .fold(Txn::new(), Txn::delete);
    put(pruning, unit, applied)
}

/// Adds the record of a unit's applied migrations to a transaction.
pub(crate) fn put(txn: Txn, unit: &Unit, applied: &Checksums) -> ApiResult<Txn> {
    Ok(txn.put(key(unit), codec::encode(applied)?))
}

/// Fails with 409 if replacing `old` by `new` edits or removes a migration that one of `units` has applied.
///
/// There are two exceptions. The oldest migrations may be omitted once every unit has applied them, and a migration may
/// be omitted if a new migration replaces it.
pub fn check_migration_change(
    old: &[Migration],
    new: &[Migration],
    units: &BTreeMap<String, Checksums>,
) -> ApiResult<()> {
    let replaced = replaced_versions(new);
    for Migration { version, .. } in old.iter().filter(|migration| !new.contains(migration)) {
        let is_retired = new.first().is_some_and(|first| *version < first.version)
            && units.values().all(|applied| applied.contains_key(version));
        if is_retired {
            continue;
        }

        let replacement = new.iter().find(|migration| migration.version == *version);
        if replacement.is_none() && replaced.contains(version) {
            continue;
        }

        for (unit, applied) in units {
            if applied
                .get(version)
                .is_some_and(|sum| replacement.is_none_or(|new| !has_checksum(new, sum)))
            {
                let verb = if replacement.is_some() {
                    "edited"
                } else {
                    "removed"
                };
                return Err(rejected(format!(
                    "migration {version} was {verb} after {unit} applied it; restore its text, and put the change in a new migration"
                )));
            }
        }
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use dujiang_database::schema::checksum;

    use super::*;

    #[test]
    fn protects_applied_migrations_until_all_units_have_them() {
        let migration = |version: i64, sql: &str| Migration {
            version,
            sql: sql.to_owned(),
        };
        let old = [migration(1, "a"), migration(2, "b"), migration(3, "c")];
        let applied = |count: usize| -> Checksums {
            old[..count]
                .iter()
                .map(|migration| (migration.version, checksum(migration)))
                .collect()
        };
        let units = BTreeMap::from([
            ("ahead".to_owned(), applied(2)),
            ("behind".to_owned(), applied(1)),
        ]);

        for (new, is_allowed) in [
            (
                vec![migration(1, "a"), migration(2, "b"), migration(3, "edited")],
                true,
            ),
            (vec![migration(1, "a"), migration(2, "edited")], false),
            (
                vec![migration(1, "a"), migration(4, "-- dujiang: replaces 2")],
                true,
            ),
            (
                vec![
                    migration(2, "edited"),
                    migration(4, "-- dujiang: replaces 2"),
                ],
                false,
            ),
            (old[1..].to_vec(), true),
            (old[2..].to_vec(), false),
            (old[..1].to_vec(), false),
        ] {
            assert_eq!(
                check_migration_change(&old, &new, &units).is_ok(),
                is_allowed,
                "{new:?}"
            );
        }
    }
}
