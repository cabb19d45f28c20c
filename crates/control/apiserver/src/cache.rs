//! In-memory copy of the records that leases, routing and failover need without a store read.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;

use dujiang_api::backend::{BackendSpec, EXTERNAL_SYSTEMS};
use dujiang_api::host::{Host, HostSpec};
use dujiang_api::operation::{Operation, OperationSpec};
use dujiang_api::platform::{
    Application, ApplicationSpec, DataCenter, DataCenterSpec, TimingProfile,
};
use dujiang_api::publication::{ApiSpec, SubscriptionSpec};
use dujiang_api::status::Restored;
use dujiang_api::unit::{Unit, UnitSpec};
use dujiang_api::{AppId, DcId, HostId, Kind, Object, OperationId, Revision, UnitId};
use dujiang_routing::table::BackendRoute;
use dujiang_store::{Batch, Entry, Event, Listing, resources};
use serde::Deserialize;

use crate::authn::users::{self, User};
use crate::codec;

/// Key of the [`Restored`] record. It is outside `control/`, so that backups include it.
pub const RESTORE_KEY: &str = "restored";
/// Key prefix, without its slash, of the records of removed hosts.
pub(crate) const REVOKED_HOSTS: &str = "revoked-hosts";
/// Far more operations than can finish between two polls of the cache.
const FINISHED_MAX: usize = 256;

type Result = std::result::Result<(), Box<dyn std::error::Error>>;

/// Decoded records at one store revision.
#[derive(Debug, Clone, Default)]
pub struct ResourceCache {
    /// The store revision.
    pub revision: Revision,
    /// Data centers.
    pub datacenters: BTreeMap<DcId, DataCenter>,
    /// Hosts.
    pub hosts: BTreeMap<HostId, Host>,
    /// Removed hosts, whose certificates are rejected.
    pub revoked_hosts: BTreeSet<HostId>,
    /// Applications.
    pub applications: BTreeMap<AppId, Application>,
    /// Units.
    pub units: BTreeMap<UnitId, Unit>,
    /// APIs, without their OpenAPI documents.
    pub apis: BTreeMap<String, Object<ApiSpec>>,
    /// Subscriptions.
    pub(crate) subscriptions: BTreeMap<String, Object<SubscriptionSpec>>,
    /// External systems that are gateway backends.
    pub(crate) backends: BTreeMap<String, BackendRoute>,
    /// Unfinished operations.
    pub operations: BTreeMap<OperationId, Operation>,
    /// Recently finished operations, oldest first.
    pub finished: VecDeque<OperationId>,
    /// Decoding errors by key. These records are absent above, so that no controller acts on them.
    pub unreadable: BTreeMap<String, String>,
    /// The last restore of the store.
    pub restored: Option<Restored>,
    /// Names of disabled users.
    pub disabled_users: BTreeSet<String>,
}

impl ResourceCache {
    /// Builds the cache from a listing of the whole store.
    pub fn of(listing: &Listing) -> Self {
        let mut cache = Self {
            revision: listing.revision,
            ..Self::default()
        };
        listing
            .entries
            .iter()
            .for_each(|entry| cache.update(&entry.key, Some(entry)));

        cache
    }

    /// The platform's timing profile.
    pub fn timing(&self) -> TimingProfile {
        TimingProfile::of(self.datacenters.values())
    }

    /// The control hosts.
    pub(crate) fn control_hosts(&self) -> impl Iterator<Item = &HostSpec> {
        self.hosts
            .values()
            .map(|host| &host.spec)
            .filter(|host| host.control)
    }

    /// Applies the changes of one revision.
    pub(crate) fn apply(&mut self, batch: &Batch) {
        for event in &batch.events {
            match event {
                Event::Put(entry) => self.update(&entry.key, Some(entry)),
                Event::Delete { key } => self.update(key, None),
            }
        }
        self.revision = batch.revision;
    }

    fn update(&mut self, key: &str, entry: Option<&Entry>) {
        self.unreadable.remove(key);
        if let (Err(error), Some(_)) = (self.try_update(key, entry), entry) {
            tracing::error!(key, %error, "ignoring a corrupt record");
            self.unreadable.insert(key.to_owned(), error.to_string());
        }
    }

    fn try_update(&mut self, key: &str, entry: Option<&Entry>) -> Result {
        match key.split_once('/') {
            Some((DataCenterSpec::PLURAL, name)) => {
                replace(&mut self.datacenters, name.parse()?, entry)?
            }
            Some((HostSpec::PLURAL, name)) => replace(&mut self.hosts, name.parse()?, entry)?,
            Some((REVOKED_HOSTS, name)) => drop(self.revoked_hosts.insert(name.parse()?)),
            Some((ApplicationSpec::PLURAL, name)) => {
                replace(&mut self.applications, name.parse()?, entry)?
            }
            Some((UnitSpec::PLURAL, name)) => replace(&mut self.units, name.parse()?, entry)?,
            Some((ApiSpec::PLURAL, name)) => {
                replace(&mut self.apis, name.to_owned(), entry)?;
                self.apis
                    .entry(name.to_owned())
                    .and_modify(|api| api.spec.openapi = None);
            }
            Some((SubscriptionSpec::PLURAL, name)) => {
                replace(&mut self.subscriptions, name.to_owned(), entry)?;
            }
            Some((EXTERNAL_SYSTEMS, name)) => {
                self.backends.remove(name);
                let system = entry
                    .map(codec::document)
                    .transpose()?
                    .filter(|document| document.metadata.deleted_at.is_none());
                if let Some(ExternalSystem {
                    address,
                    backend:
                        Some(BackendSpec {
                            port,
                            prefixes,
                            legacy_of,
                        }),
                }) = system
                    .map(|system| serde_json::from_value(system.spec))
                    .transpose()?
                {
                    self.backends.insert(
                        name.to_owned(),
                        BackendRoute {
                            address: (address, port).into(),
                            prefixes,
                            legacy_of,
                        },
                    );
                }
            }
            Some((OperationSpec::PLURAL, name)) => {
                let id: OperationId = name.parse()?;
                replace(&mut self.operations, id.clone(), entry)?;
                if self
                    .operations
                    .get(&id)
                    .is_some_and(|operation| operation.status.state.is_finished())
                {
                    self.operations.remove(&id);
                    self.finished.push_back(id);
                    self.finished
                        .drain(..self.finished.len().saturating_sub(FINISHED_MAX));
                }
            }
            Some((_, name)) if key.starts_with(users::PREFIX) => {
                if entry
                    .map(codec::decode::<User>)
                    .transpose()?
                    .is_some_and(|user| user.value.disabled)
                {
                    self.disabled_users.insert(name.to_owned());
                } else {
                    self.disabled_users.remove(name);
                }
            }
            None if key == RESTORE_KEY => {
                self.restored = entry
                    .map(codec::decode)
                    .transpose()?
                    .map(|stored| stored.value);
            }
            _ => {}
        }
        Ok(())
    }
}

/// The part of an external system's spec that routing needs.
#[derive(Deserialize)]
struct ExternalSystem {
    address: IpAddr,
    backend: Option<BackendSpec>,
}

fn replace<I: Ord, K: Kind>(
    map: &mut BTreeMap<I, Object<K>>,
    id: I,
    entry: Option<&Entry>,
) -> Result {
    map.remove(&id);
    if let Some(entry) = entry {
        map.insert(id, resources::decode(entry)?);
    }
    Ok(())
}
