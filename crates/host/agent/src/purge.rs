//! Erases the files of purged units and durable caches.
//!
//! Only a tombstone permits that. A unit that is merely absent may be missing from a restored store, and is reported.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use dujiang_api::cache::DurableCacheSpec;
use dujiang_api::deletion::TombstoneSpec;
use dujiang_api::unit::UnitSpec;
use dujiang_api::{Kind as _, UnitId};
use dujiang_service::{files, lock};
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use crate::cache::ResourceCache;
use crate::shared::Shared;

const INTERVAL: Duration = Duration::from_secs(10);

/// Runs forever.
pub(crate) async fn run(shared: Arc<Shared>, resources: watch::Receiver<ResourceCache>) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let current = resources.borrow().clone();
        if !current.synced {
            continue;
        }

        // A replica has a handle until its PostgreSQL has stopped.
        let mut in_use: BTreeSet<UnitId> = current.units.keys().cloned().collect();
        in_use.extend(shared.handles().keys().cloned());

        let root = shared.options.dir().join("units");
        let caches = shared.options.durable_caches_dir();
        let reporter = Arc::clone(&shared);
        let erased = spawn_blocking(move || {
            let tombstones = &current.platform.purged_units;
            erase(&root, tombstones, &in_use)
                .map(|kept| *lock(&reporter.unassigned_units) = kept)
                .and(erase_caches(&caches, tombstones))
        });
        if let Ok(Err(error)) = erased.await {
            tracing::warn!(%error, "cannot erase the files of a purged unit or cache");
        }
    }
}

/// Returns the units that are neither in use nor purged.
fn erase(
    root: &Path,
    tombstones: &BTreeSet<String>,
    in_use: &BTreeSet<UnitId>,
) -> io::Result<Vec<UnitId>> {
    let mut kept = Vec::new();
    for entry in files::if_exists(fs::read_dir(root))?.into_iter().flatten() {
        let entry = entry?;
        let Ok(unit) = entry.file_name().to_string_lossy().parse::<UnitId>() else {
            continue;
        };
        if in_use.contains(&unit) {
            continue;
        }

        let tombstone = TombstoneSpec::name_for(&UnitSpec::key(unit.as_str()));
        if tombstones.contains(&tombstone) {
            files::remove_dir(&entry.path())?;
            tracing::info!(%unit, "erased the files of a purged unit");
        } else {
            kept.push(unit);
        }
    }

    kept.sort();
    Ok(kept)
}

fn erase_caches(root: &Path, tombstones: &BTreeSet<String>) -> io::Result<()> {
    for entry in files::if_exists(fs::read_dir(root))?.into_iter().flatten() {
        let entry = entry?;
        let key = DurableCacheSpec::key(&entry.file_name().to_string_lossy());

        if tombstones.contains(&TombstoneSpec::name_for(&key)) {
            files::remove_dir(&entry.path())?;
            tracing::info!(key, "erased the files of a purged cache");
        }
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn erases_only_stopped_units_with_a_tombstone() {
        let root = tempfile::tempdir().unwrap();
        let dirs = ["purged", "stopping", "absent"].map(|name| root.path().join(name));
        for dir in &dirs {
            fs::create_dir_all(dir.join("pgdata")).unwrap();
        }

        let tombstones = ["units/purged", "units/stopping"].map(TombstoneSpec::name_for);
        let kept = erase(
            root.path(),
            &tombstones.into(),
            &["stopping".parse().unwrap()].into(),
        )
        .unwrap();

        assert_eq!(kept, ["absent".parse::<UnitId>().unwrap()]);
        assert_eq!(dirs.map(|dir| dir.exists()), [false, true, true]);
    }
}
