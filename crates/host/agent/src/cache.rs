//! The agent's cache of the resources that concern it, kept current by a watch.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dujiang_api::backup::BackupRepositorySpec;
use dujiang_api::host::{Host, HostSpec};
use dujiang_api::platform::{Application, ApplicationSpec, DataCenter, DataCenterSpec};
use dujiang_api::publication::ApiSpec;
use dujiang_api::resource::{Deleted, ResourceList};
use dujiang_api::settings::{ConfigSpec, SecretSpec};
use dujiang_api::unit::{Unit, UnitSpec};
use dujiang_api::{AppId, DcId, Document, HostId, Kind, Object, UnitId};
use dujiang_client::{Client, Error, Event};
use serde_json::{from_value, json};
use tokio::sync::watch;

/// The resources as of the last watch event.
#[derive(Debug, Clone, Default)]
pub(crate) struct ResourceCache {
    /// True after the first snapshot. Until then the content comes from the cache file and may be stale or incomplete.
    pub(crate) synced: bool,
    /// All units. The status is current only for those with a replica on this host, except whether it is initializing.
    pub(crate) units: BTreeMap<UnitId, Arc<Unit>>,
    pub(crate) data_centers: BTreeMap<DcId, Arc<DataCenter>>,
    pub(crate) applications: BTreeMap<AppId, Arc<Application>>,
    pub(crate) hosts: BTreeMap<HostId, Arc<Host>>,
    pub(crate) configs: BTreeMap<AppId, Arc<Object<ConfigSpec>>>,
    /// With encrypted values.
    pub(crate) secrets: BTreeMap<AppId, Arc<Object<SecretSpec>>>,
    pub(crate) apis: BTreeMap<String, Arc<Object<ApiSpec>>>,
    pub(crate) repositories: BTreeMap<String, Arc<Object<BackupRepositorySpec>>>,
    /// Hosts whose deletion was seen. Absence alone can also mean that a host is not created yet.
    pub(crate) removed_hosts: BTreeSet<String>,
}

impl ResourceCache {
    /// An unsynced cache with the given content.
    pub(crate) fn from_resources(
        data_centers: Vec<DataCenter>,
        hosts: Vec<Host>,
        applications: Vec<Application>,
        units: Vec<Unit>,
    ) -> Self {
        Self {
            units: by_name(units),
            data_centers: by_name(data_centers),
            applications: by_name(applications),
            hosts: by_name(hosts),
            ..Self::default()
        }
    }

    /// The unit, if it has a replica on `host`.
    pub(crate) fn unit_on(&self, name: &UnitId, host: &HostId) -> Option<&Arc<Unit>> {
        self.units
            .get(name)
            .filter(|unit| unit.status.placement_on(host).is_some())
    }

    /// The units with a replica on `host`.
    pub(crate) fn units_on(&self, host: &HostId) -> impl Iterator<Item = (&UnitId, &Arc<Unit>)> {
        self.units
            .iter()
            .filter(move |(_, unit)| unit.status.placement_on(host).is_some())
    }

    /// The host of a unit's replica in `dc`, and the address of that replica.
    pub(crate) fn replica(
        &self,
        unit: &UnitId,
        dc: &DcId,
    ) -> Option<(&HostSpec, std::net::SocketAddr)> {
        let placement = self.units.get(unit)?.status.placement.get(dc)?;
        let host = &self.hosts.get(&placement.host)?.spec;
        Some((host, host.socket(placement.port)))
    }

    /// Applies a watch event. An invalid event changes nothing.
    fn apply(&mut self, event: &Event) -> Result<(), Error> {
        match event.name.as_str() {
            "snapshot" => {
                let mut fresh = Self {
                    synced: true,
                    ..Self::default()
                };
                event
                    .json::<ResourceList>()?
                    .items
                    .iter()
                    .try_for_each(|item| fresh.put(item))?;
                *self = fresh;
            }
            "put" => self.put(&event.json()?)?,
            "delete" => {
                let Deleted {
                    kind,
                    name,
                    revision,
                } = event.json()?;
                tracing::info!(kind, name, %revision, "resource deleted");

                match kind.as_str() {
                    UnitSpec::KIND => self.units.retain(|id, _| id.as_str() != name),
                    DataCenterSpec::KIND => self.data_centers.retain(|id, _| id.as_str() != name),
                    ApplicationSpec::KIND => self.applications.retain(|id, _| id.as_str() != name),
                    ConfigSpec::KIND => self.configs.retain(|id, _| id.as_str() != name),
                    SecretSpec::KIND => self.secrets.retain(|id, _| id.as_str() != name),
                    ApiSpec::KIND => drop(self.apis.remove(&name)),
                    BackupRepositorySpec::KIND => drop(self.repositories.remove(&name)),
                    HostSpec::KIND => {
                        self.hosts.retain(|id, _| id.as_str() != name);
                        self.removed_hosts.insert(name);
                    }
                    _ => {}
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn put(&mut self, item: &Document) -> Result<(), Error> {
        let name = json!(item.id());
        match item.kind.as_ref() {
            UnitSpec::KIND => drop(
                self.units
                    .insert(from_value(name)?, Arc::new(item.typed()?)),
            ),
            DataCenterSpec::KIND => {
                drop(
                    self.data_centers
                        .insert(from_value(name)?, Arc::new(item.typed()?)),
                );
            }
            ApplicationSpec::KIND => {
                drop(
                    self.applications
                        .insert(from_value(name)?, Arc::new(item.typed()?)),
                );
            }
            HostSpec::KIND => drop(
                self.hosts
                    .insert(from_value(name)?, Arc::new(item.typed()?)),
            ),
            ConfigSpec::KIND => drop(
                self.configs
                    .insert(from_value(name)?, Arc::new(item.typed()?)),
            ),
            SecretSpec::KIND => drop(
                self.secrets
                    .insert(from_value(name)?, Arc::new(item.typed()?)),
            ),
            ApiSpec::KIND => drop(self.apis.insert(from_value(name)?, Arc::new(item.typed()?))),
            BackupRepositorySpec::KIND => {
                drop(
                    self.repositories
                        .insert(from_value(name)?, Arc::new(item.typed()?)),
                );
            }
            // Skipping the item could make a unit look deleted, which stops its database.
            kind => return Err(Error::Stream(format!("unexpected kind {kind}"))),
        }

        Ok(())
    }
}

pub(crate) fn by_name<N: std::str::FromStr + Ord, K: Kind>(
    items: Vec<Object<K>>,
) -> BTreeMap<N, Arc<Object<K>>> {
    items
        .into_iter()
        .filter_map(|item| Some((item.id().parse().ok()?, Arc::new(item))))
        .collect()
}

/// Updates the cache from the control plane forever.
pub(crate) async fn sync(control: Client, host: HostId, cache: watch::Sender<ResourceCache>) {
    let apply = |event: Event| {
        let mut result = Ok(());
        cache.send_modify(|cache| result = cache.apply(&event));
        std::future::ready(result)
    };
    control
        .watch_forever(&format!("/v1/agents/{host}/watch"), apply)
        .await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::data_center;

    fn event(name: &str, data: impl serde::Serialize) -> Event {
        Event {
            name: name.to_owned(),
            data: json!(data).to_string(),
        }
    }

    fn names(cache: &ResourceCache) -> Vec<&str> {
        cache.data_centers.keys().map(DcId::as_str).collect()
    }

    #[test]
    fn applies_snapshot_then_changes() {
        let mut cache = ResourceCache::default();
        cache.apply(&event("put", data_center("old"))).unwrap();
        assert!(!cache.synced);

        cache
            .apply(&event(
                "snapshot",
                json!({"revision": 3, "items": [data_center("a"), data_center("b")]}),
            ))
            .unwrap();
        assert_eq!((cache.synced, names(&cache)), (true, vec!["a", "b"]));

        cache.apply(&event("put", data_center("c"))).unwrap();
        cache
            .apply(&event(
                "delete",
                json!({"kind": "DataCenter", "name": "a", "revision": 5}),
            ))
            .unwrap();
        cache
            .apply(&event(
                "delete",
                json!({"kind": "Operation", "name": "b", "revision": 6}),
            ))
            .unwrap();
        assert_eq!(names(&cache), ["b", "c"]);

        let before = cache.data_centers.clone();
        for kind in ["Unit", "Unknown"] {
            let invalid = DataCenter {
                kind: kind.into(),
                ..data_center("x")
            };
            assert!(cache.apply(&event("put", &invalid)).is_err());
            assert!(
                cache
                    .apply(&event(
                        "snapshot",
                        json!({"revision": 7, "items": [invalid]})
                    ))
                    .is_err()
            );
        }

        assert_eq!(cache.data_centers, before, "invalid events change nothing");
    }
}
