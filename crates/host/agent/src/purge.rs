//! Erases the files of purged units, durable caches and members, and the logs of applications that have left the host.
//!
//! Data is erased only if the control plane has a tombstone for it. A unit that is merely absent from the assignment
//! may be missing from a restored store, so its files are kept and reported. On an encrypted host, erasing a
//! directory also destroys its key.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use dujiang_api::Kind as _;
use dujiang_api::application::member_set;
use dujiang_api::deletion::TombstoneSpec;
use dujiang_api::storage::cache::DurableCacheSpec;
use dujiang_api::unit::UnitSpec;
use dujiang_service::process::remove_log;
use dujiang_service::{files, lock};
use dujiang_types::{AppId, UnitId};
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use crate::assignment::ResourceCache;
use crate::encryption;
use crate::shared::Shared;

const INTERVAL: Duration = Duration::from_secs(10);
/// How long the log file of an application or a replica that has left the host is kept after its last write, so that
/// the telemetry collector can still read the last line.
const LOG_RETENTION: Duration = Duration::from_secs(5);

/// Every ten seconds, erases the files of purged units and caches, and obsolete logs. Never returns.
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
        let members = shared.options.member_volumes_dir("");
        let dir = shared.options.dir();
        let reporter = Arc::clone(&shared);
        let erased = spawn_blocking(move || {
            let tombstones = &current.platform.purged_units;
            erase(&root, tombstones, &in_use)
                .map(|kept| *lock(&reporter.observed.unassigned_units) = kept)
                .and(erase_by_uid(&caches, tombstones, DurableCacheSpec::key))
                .and(erase_by_uid(&members, tombstones, member_set::volumes_dir))
                .and(encryption::finish_erasures(&dir))
                .and(erase_logs(&dir, LOG_RETENTION, |application| {
                    let assigned = current.applications.get(application);
                    current.platform.is_incomplete
                        || assigned.is_some_and(|assigned| assigned.metadata.deleted_at.is_none())
                }))
        });
        if let Ok(Err(error)) = erased.await {
            tracing::warn!(%error, "cannot erase the files of a purged unit or cache");
        }
    }
}

/// Deletes the directories under `root` of the units that have a tombstone and are not in use. Returns the units whose
/// directories were kept although they are not in use.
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
            encryption::erase(files::parent(root), &entry.path())?;
            tracing::info!(%unit, "erased the files of a purged unit");
        } else {
            kept.push(unit);
        }
    }

    kept.sort();
    Ok(kept)
}

/// Deletes each directory under `root` that is named after an application's UID, if a tombstone has the key that
/// `key_of` derives from that UID.
fn erase_by_uid(
    root: &Path,
    tombstones: &BTreeSet<String>,
    key_of: fn(&str) -> String,
) -> io::Result<()> {
    for entry in files::if_exists(fs::read_dir(root))?.into_iter().flatten() {
        let entry = entry?;
        let key = key_of(&entry.file_name().to_string_lossy());

        if tombstones.contains(&TombstoneSpec::name_for(&key)) {
            encryption::erase(files::parent(root), &entry.path())?;
            tracing::info!(key, "erased the files of a purged application");
        }
    }

    Ok(())
}

/// Removes the logs of the stopped processes of unassigned applications, and of replicas whose files are gone.
///
/// `dir` is the host's directory. What the collector has read stays in the log store.
fn erase_logs(
    dir: &Path,
    retention: Duration,
    is_assigned: impl Fn(&AppId) -> bool,
) -> io::Result<()> {
    for entry in files::if_exists(fs::read_dir(dir.join("log")))?
        .into_iter()
        .flatten()
    {
        let entry = entry?;
        let file_name = entry.file_name();
        let Some(name) = file_name
            .to_str()
            .and_then(|name| name.strip_suffix(".log"))
        else {
            continue;
        };

        // A name can have both meanings: `postgres-tool-0` is a replica of the unit `tool-0`, or an instance of `postgres-tool`.
        let unit = name.strip_prefix("postgres-");
        let application = application_of(name);
        if unit.is_none() && application.is_none() {
            continue;
        }

        let is_used = unit.is_some_and(|unit| dir.join("units").join(unit).exists())
            || application.is_some_and(|application| is_assigned(&application))
            || dir.join(format!("run/{name}.json")).exists();
        if !is_used && entry.metadata()?.modified()?.elapsed().unwrap_or_default() >= retention {
            remove_log(&entry.path())?;
        }
    }

    Ok(())
}

/// The application of a process such as `shop-0`, `shop-cache` or `shop-proxy`.
fn application_of(process: &str) -> Option<AppId> {
    let (application, role) = process.rsplit_once('-')?;
    if role.parse::<u16>().is_ok() || matches!(role, "cache" | "proxy" | "volume") {
        application.parse().ok()
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn erases_the_logs_of_departed_applications() {
        let dir = tempfile::tempdir().unwrap();
        let kept = "log/gateway.log log/dmz-gateway.log log/shop-0.log log/postgres-shop.log units/shop \
                    log/stopping-0.log run/stopping-0.json log/postgres-tool-0.log run/postgres-tool-0.json";
        let erased = "log/blog-0.log log/blog-0.log.1 log/blog-cache.log log/blog-proxy.log log/postgres-blog.log";
        for path in kept.split(' ').chain(erased.split(' ')) {
            let path = dir.path().join(path);
            fs::create_dir_all(files::parent(&path)).unwrap();
            fs::write(path, "").unwrap();
        }
        let exists = |path: &str| dir.path().join(path).exists();
        let is_assigned = |application: &AppId| application.as_str() == "shop";

        erase_logs(dir.path(), Duration::MAX, is_assigned).unwrap();
        assert!(erased.split(' ').all(exists));

        erase_logs(dir.path(), Duration::ZERO, is_assigned).unwrap();
        assert!(kept.split(' ').all(exists));
        assert!(!erased.split(' ').any(exists));
    }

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
