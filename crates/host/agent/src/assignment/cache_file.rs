//! Persists the assignment, so that an agent restarted during a control plane outage can still exchange
//! promises.
//!
//! The file can be arbitrarily stale. Until [`ResourceCache::synced`] is true it is used only for promises
//! and to keep instances running, never to change a database.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use dujiang_api::Resource;
use dujiang_api::application::Application;
use dujiang_api::config::{ConfigSpec, SecretSpec};
use dujiang_api::datacenter::{DataCenter, TimingProfile};
use dujiang_api::host::Host;
use dujiang_api::storage::cache::CacheStatus;
use dujiang_api::unit::Unit;
use dujiang_assignment::{
    Assignment, PlatformSummary, PodQuota, ScrapeJob, Section, SharedDocuments, UnitSummary,
};
use dujiang_service::files;
use dujiang_types::{AppId, HostId, Revision, Scope, UnitId};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::cache::ResourceCache;

/// Minimum time between writes. A move updates a unit several times per second.
const WRITE_INTERVAL: Duration = Duration::from_millis(500);

/// Content of `resource-cache.json`, which the telemetry collector also reads. Tasks carry passwords, and are left out.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct CacheFile {
    data_centers: Vec<Arc<DataCenter>>,
    hosts: Vec<Arc<Host>>,
    applications: Vec<Arc<Application>>,
    /// Units with a local replica.
    units: Vec<Arc<Unit>>,
    application_units: Section<UnitId, UnitSummary>,
    configs: Section<AppId, ConfigSpec>,
    secrets: Section<AppId, SecretSpec>,
    shared_documents: Section<AppId, SharedDocuments>,
    caches: Section<AppId, CacheStatus>,
    s3_gateways: Section<AppId, Vec<SocketAddr>>,
    pod_quotas: Section<Scope, PodQuota>,
    scrape_jobs: Section<AppId, ScrapeJob>,
    is_production: bool,
    timing: TimingProfile,
    store_generation: Revision,
    database_extensions: BTreeMap<String, BTreeSet<String>>,
}

impl CacheFile {
    fn of(assignment: &Assignment, host: &HostId) -> Self {
        Self {
            data_centers: assignment.data_centers.values().cloned().collect(),
            hosts: assignment.hosts.values().cloned().collect(),
            applications: assignment.applications.values().cloned().collect(),
            units: assignment
                .units_on(host)
                .map(|(_, unit)| Arc::clone(unit))
                .collect(),
            application_units: assignment.application_units.clone(),
            configs: assignment.configs.clone(),
            secrets: assignment.secrets.clone(),
            shared_documents: assignment.shared_documents.clone(),
            caches: assignment.caches.clone(),
            s3_gateways: assignment.s3_gateways.clone(),
            pod_quotas: assignment.pod_quotas.clone(),
            scrape_jobs: assignment.scrape_jobs.clone(),
            is_production: assignment.platform.is_production,
            timing: assignment.platform.timing,
            store_generation: assignment.platform.store_generation,
            database_extensions: assignment.platform.database_extensions.clone(),
        }
    }
}

fn by_id<I: FromStr + Ord, S, T>(
    resources: Vec<Arc<Resource<S, T>>>,
) -> Section<I, Resource<S, T>> {
    resources
        .into_iter()
        .filter_map(|resource| Some((resource.id().parse().ok()?, resource)))
        .collect()
}

/// Loads the cache from the file at `path`, marked as not synced. A missing or invalid file yields an empty cache.
pub(crate) fn load(path: &Path) -> ResourceCache {
    let file: CacheFile = match files::read_json(path) {
        Ok(file) => file.unwrap_or_default(),
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "cannot read the resource cache");
            CacheFile::default()
        }
    };
    ResourceCache::from(Assignment {
        data_centers: by_id(file.data_centers),
        hosts: by_id(file.hosts),
        applications: by_id(file.applications),
        units: by_id(file.units),
        application_units: file.application_units,
        configs: file.configs,
        secrets: file.secrets,
        shared_documents: file.shared_documents,
        caches: file.caches,
        s3_gateways: file.s3_gateways,
        pod_quotas: file.pod_quotas,
        scrape_jobs: file.scrape_jobs,
        platform: Arc::new(PlatformSummary {
            is_production: file.is_production,
            timing: file.timing,
            store_generation: file.store_generation,
            database_extensions: file.database_extensions,
            ..PlatformSummary::default()
        }),
        ..Assignment::default()
    })
}

/// Saves the agent's copy of its assignment to the file at `path` whenever the copy changes, at most twice per second.
/// An agent that restarts during a control plane outage reads this file. Nothing is written before the first snapshot
/// has arrived.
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

/// Writes the agent's saved assignment to `path`, and returns the written content. The write runs on a blocking thread,
/// so that a slow disk cannot delay the watch.
async fn write(path: PathBuf, file: CacheFile) -> io::Result<CacheFile> {
    let written = spawn_blocking(move || {
        // The file has tenants' configuration values.
        let json = serde_json::to_vec_pretty(&file)?;
        files::write_durably(&path, &json, files::MODE_SECRET).map(|()| file)
    });
    written.await.map_err(io::Error::other)?
}

#[cfg(test)]
mod tests {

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

        let mode = std::os::unix::fs::MetadataExt::mode(&path.metadata().unwrap());
        assert_eq!(mode & 0o077, 0, "other users can read the file");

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
