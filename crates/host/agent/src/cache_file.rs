//! Persists the resource cache, so that an agent restarted during a control plane outage can still exchange
//! promises.
//!
//! The file can be arbitrarily stale. Until [`ResourceCache::synced`] is true it is used only for promises
//! and to keep instances running, never to change a database.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dujiang_api::host::Host;
use dujiang_api::platform::{Application, DataCenter};
use dujiang_api::settings::{ConfigSpec, SecretSpec};
use dujiang_api::unit::Unit;
use dujiang_api::{HostId, Object};
use dujiang_service::files;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::cache::{ResourceCache, by_name};

/// Minimum time between writes. A move updates a unit several times per second.
const WRITE_INTERVAL: Duration = Duration::from_millis(500);

/// Content of `resource-cache.json`.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct CacheFile {
    data_centers: Vec<DataCenter>,
    hosts: Vec<Host>,
    applications: Vec<Application>,
    /// Units with a local replica.
    units: Vec<Unit>,
    configs: Vec<Object<ConfigSpec>>,
    secrets: Vec<Object<SecretSpec>>,
}

impl CacheFile {
    fn of(resources: &ResourceCache, host: &HostId) -> Self {
        Self {
            data_centers: resources
                .data_centers
                .values()
                .map(|item| item.as_ref().clone())
                .collect(),
            applications: resources
                .applications
                .values()
                .map(|item| item.as_ref().clone())
                .collect(),
            hosts: resources
                .hosts
                .values()
                .map(|item| item.as_ref().clone())
                .collect(),
            units: resources
                .units_on(host)
                .map(|(_, item)| item.as_ref().clone())
                .collect(),
            configs: resources
                .configs
                .values()
                .map(|item| item.as_ref().clone())
                .collect(),
            secrets: resources
                .secrets
                .values()
                .map(|item| item.as_ref().clone())
                .collect(),
        }
    }
}

/// Reads the file. A missing or invalid file yields an empty cache.
pub(crate) fn load(path: &Path) -> ResourceCache {
    let file: CacheFile = match files::read_json(path) {
        Ok(file) => file.unwrap_or_default(),
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "cannot read the resource cache");
            CacheFile::default()
        }
    };
    let resources =
        ResourceCache::from_resources(file.data_centers, file.hosts, file.applications, file.units);

    ResourceCache {
        configs: by_name(file.configs),
        secrets: by_name(file.secrets),
        ..resources
    }
}

/// Rewrites the file whenever the cache changes.
pub(crate) async fn persist(
    path: PathBuf,
    host: HostId,
    mut resources: watch::Receiver<ResourceCache>,
) {
    let mut written = CacheFile::default();
    while resources.changed().await.is_ok() {
        let current = resources.borrow_and_update().clone();
        let file = CacheFile::of(&current, &host);
        if current.synced && file != written {
            match write(path.clone(), file).await {
                Ok(file) => written = file,
                // Retried after the next change.
                Err(error) => tracing::warn!(%error, "cannot write the resource cache"),
            }
        }

        sleep(WRITE_INTERVAL).await;
    }
}

/// Writes on a blocking thread, so that a slow disk cannot delay the watch.
async fn write(path: PathBuf, file: CacheFile) -> io::Result<CacheFile> {
    let written = spawn_blocking(move || files::write_json(&path, &file).map(|()| file));
    written.await.map_err(io::Error::other)?
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::time::{Instant, timeout};

    use super::*;
    use crate::fixtures::{data_center, unit};

    fn resources() -> ResourceCache {
        let dc = data_center("a");
        let units = vec![
            unit("here", "app", "a", &["a", "b"], &[]),
            unit("remote", "app", "b", &["b", "c"], &[]),
        ];
        ResourceCache {
            synced: true,
            ..ResourceCache::from_resources(vec![dc], vec![], vec![], units)
        }
    }

    #[tokio::test]
    async fn restores_local_units_as_unsynced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("resource-cache.json");
        assert_eq!(load(&path).units.len(), 0, "no file exists yet");

        let (sender, receiver) = watch::channel(ResourceCache::default());
        let task = tokio::spawn(persist(path.clone(), HostId::new("a").unwrap(), receiver));

        // An unsynced cache is never persisted.
        sender.send_replace(ResourceCache {
            synced: false,
            ..resources()
        });
        sender.send_replace(resources());

        let deadline = Instant::now() + Duration::from_secs(30);
        while load(&path).units.is_empty() {
            assert!(Instant::now() < deadline, "the file was not written");
            sleep(Duration::from_millis(10)).await;
        }

        let loaded = load(&path);
        let names: Vec<&str> = loaded
            .units
            .values()
            .map(|unit: &Arc<Unit>| unit.metadata.name.as_str())
            .collect();
        assert_eq!(
            (loaded.synced, names, loaded.data_centers.len()),
            (false, vec!["here"], 1)
        );

        drop(sender);
        timeout(Duration::from_secs(30), task)
            .await
            .unwrap()
            .unwrap();
        std::fs::write(&path, "{").unwrap();
        assert!(load(&path).units.is_empty(), "an invalid file is ignored");
    }
}
