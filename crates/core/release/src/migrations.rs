//! Orders a release's schema migrations around its rollout: expand before it, contract after it.

use dujiang_api::unit::migration::{Migration, replaced_versions};

/// A release that would break the order of expand and contract migrations.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum OrderError {
    #[error(
        "migration {expand} must run before the rollout, but follows the contract migration {contract}; first promote a release that ends with that one"
    )]
    ExpandAfterContract { expand: i64, contract: i64 },
    #[error(
        "the release predates the contract migration {contract}; fix the fault in a new release"
    )]
    PredatesContract { contract: i64 },
}

/// Splits a release's schema migrations around its rollout, and returns how many at the start of the list must be
/// applied before the rollout. The others are contract migrations, which break the previous release, and wait until the
/// rollout is final.
///
/// `applied` is the highest version that all units have. Fails if an ordinary (expand) migration follows a pending
/// contract migration.
pub fn expand_count(migrations: &[Migration], applied: i64) -> Result<usize, OrderError> {
    let first_contract = migrations
        .iter()
        .position(|migration| migration.version > applied && migration.is_contract());
    let (expand, rest) = migrations.split_at(first_contract.unwrap_or(migrations.len()));
    match rest.iter().find(|migration| !migration.is_contract()) {
        None => Ok(expand.len()),
        Some(late) => Err(OrderError::ExpandAfterContract {
            expand: late.version,
            contract: rest[0].version,
        }),
    }
}

/// Checks that a release can run on the current schema. Fails if the `stored` migrations include a contract migration,
/// which breaks earlier releases, that is newer than the release's last migration.
pub fn check_compatible(release: &[Migration], stored: &[Migration]) -> Result<(), OrderError> {
    let known = release.last().map_or(0, |migration| migration.version);
    match stored
        .iter()
        .find(|migration| migration.version > known && migration.is_contract())
    {
        None => Ok(()),
        Some(contract) => Err(OrderError::PredatesContract {
            contract: contract.version,
        }),
    }
}

/// Removes from a release's migrations what the databases have replaced, so that a rollback keeps the newer definitions.
///
/// `stored` is the application's `MigrationSet`, and `applied` is the highest version that all units have.
pub fn remove_replaced(release: &mut Vec<Migration>, stored: &[Migration], applied: i64) {
    let replacements = stored
        .iter()
        .filter(|migration| migration.version <= applied);
    let replaced = replaced_versions(replacements);
    release.retain(|migration| !replaced.contains(&migration.version));
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `c` is a contract migration.
    fn migrations(kinds: &str) -> Vec<Migration> {
        let sql = |kind| {
            if kind == 'c' {
                "-- dujiang: contract"
            } else {
                ""
            }
            .to_owned()
        };
        (1..)
            .zip(kinds.chars())
            .map(|(version, kind)| Migration {
                version,
                sql: sql(kind),
            })
            .collect()
    }

    #[test]
    fn older_release_does_not_put_back_a_replaced_migration() {
        let mut stored = migrations("eee");
        stored.remove(1);
        stored[1].sql = "-- dujiang: replaces 2".to_owned();

        for (applied, expected) in [(2, "ee"), (3, "e")] {
            let mut release = migrations("ee");
            remove_replaced(&mut release, &stored, applied);
            assert_eq!(release, migrations(expected));
        }
    }

    #[test]
    fn contracts_wait_and_forbid_older_releases() {
        for (kinds, applied, expected) in [
            ("ee", 0, Some(2)),
            ("eecc", 1, Some(2)),
            ("ece", 1, None),
            ("ece", 2, Some(3)),
        ] {
            assert_eq!(
                expand_count(&migrations(kinds), applied).ok(),
                expected,
                "{kinds}"
            );
        }

        assert!(check_compatible(&migrations("ec"), &migrations("ece")).is_ok());
        assert!(check_compatible(&migrations("e"), &migrations("ece")).is_err());
    }
}
