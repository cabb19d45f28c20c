//! Finds the hosts whose assignments a change concerns.
//!
//! A unit's status concerns only the hosts of its replicas. Updating all assignments for each such change would make
//! the failover of a data center quadratic in the size of the fleet.

use std::collections::{BTreeMap, BTreeSet};

use dujiang_api::Kind as _;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::backup::BackupRepositorySpec;
use dujiang_api::config::documents::SHARED_CONFIG;
use dujiang_api::config::{ConfigSpec, SecretSpec};
use dujiang_api::datacenter::DataCenterSpec;
use dujiang_api::deletion::TombstoneSpec;
use dujiang_api::host::HostSpec;
use dujiang_api::operation::OperationSpec;
use dujiang_api::settings::SettingsSpec;
use dujiang_api::storage::bucket::BucketSpec;
use dujiang_api::storage::cache::DurableCacheSpec;
use dujiang_api::storage::object_store::ObjectStoreSpec;
use dujiang_api::storage::replicated_volume::ReplicatedVolumeSpec;
use dujiang_api::traffic::publication::ApiSpec;
use dujiang_api::unit::UnitSpec;
use dujiang_api::unit::change_feed::ChangeFeedSpec;
use dujiang_assignment::UnitSummary;
use dujiang_control_core::accounts::persons::ended_certificates;
use dujiang_control_core::cache::{
    Change, DATABASE_CERTIFICATES_PREFIX, DELETED_USERS_PREFIX, DELETION_SCAN_KEY, REVOKED_HOSTS,
    ResourceCache, TASKS_PREFIX, USERS_PREFIX,
};
use dujiang_control_core::database_certificates::revocation_checksum;
use dujiang_types::scope::{name_of, sibling_id};
use dujiang_types::{AppId, HostId, UnitId};

use crate::catalog::{Catalog, Outdated, share_of};
use crate::change_feeds::feeds_of;
use crate::placement::replica_hosts;
use crate::records;
use crate::storage;
use crate::zone_extensions::ZONES;

/// The assignments that a batch of changes may have outdated.
#[derive(Debug, Default)]
pub(crate) struct Interest {
    /// Whether a platform-wide change, for example of hosts, settings or keys, requires every host's assignment to be
    /// compared again. The flag alone does not mark any unit or application as outdated.
    pub(crate) is_global: bool,
    pub(crate) hosts: BTreeMap<HostId, Outdated>,
}

impl Interest {
    /// Finds the assignments that `changes` may have outdated, and updates the catalog's derived data. `changes` must
    /// lead from the snapshot `old` to the catalog's cache.
    pub(crate) fn of(catalog: &mut Catalog, old: &ResourceCache, changes: &[Change]) -> Self {
        let mut interest = Self::default();
        for change in changes {
            interest.add(catalog, old, change);
        }

        // Hosts learn that their assignments are incomplete in the same patch as the gaps, and likewise for a repair.
        if old.unreadable != catalog.cache.unreadable {
            interest.is_global = true;
            for host in catalog.cache.hosts.keys() {
                interest.host(host).everything = true;
            }
        }

        interest.is_global |= old.is_platform_upgrading() != catalog.cache.is_platform_upgrading();
        if interest.is_global {
            let before = catalog.collectors.clone();
            catalog.load_platform();

            if catalog.collectors != before {
                for host in before.keys().chain(catalog.collectors.keys()) {
                    interest.host(host).everything = true;
                }
            }
        }

        interest
    }

    fn host(&mut self, host: &HostId) -> &mut Outdated {
        self.hosts.entry(host.clone()).or_default()
    }

    fn add(&mut self, catalog: &mut Catalog, old: &ResourceCache, change: &Change) -> Option<()> {
        let id = change.id();
        if [
            ApplicationSpec::PLURAL,
            BucketSpec::PLURAL,
            ReplicatedVolumeSpec::PLURAL,
        ]
        .contains(&change.plural())
        {
            self.is_global |=
                storage::buckets_of(old, id) != storage::buckets_of(&catalog.cache, id);
        }

        match change.plural() {
            UnitSpec::PLURAL => self.add_unit(old, &catalog.cache, &id.parse().ok()?),
            ApplicationSpec::PLURAL => self.add_application(catalog, old, &id.parse().ok()?),
            ConfigSpec::PLURAL | SecretSpec::PLURAL if name_of(id) == SHARED_CONFIG => {
                self.add_shared_config(&catalog.cache, id);
            }
            ConfigSpec::PLURAL | SecretSpec::PLURAL | DurableCacheSpec::PLURAL => {
                let id: AppId = id.parse().ok()?;
                for host in catalog.cache.applications.get(&id)?.status.placement.keys() {
                    self.host(host).applications.insert(id.clone());
                }
            }
            ChangeFeedSpec::PLURAL => {
                let versions = [old, &*catalog.cache].map(|cache| cache.get::<ChangeFeedSpec>(id));
                for feed in versions.into_iter().flatten() {
                    self.add_hosts_of(&catalog.cache, &feed.spec.application);
                    self.add_hosts_of(&catalog.cache, &feed.spec.consumer);
                }
            }
            DataCenterSpec::PLURAL
            | HostSpec::PLURAL
            | SettingsSpec::PLURAL
            | ApiSpec::PLURAL
            | BackupRepositorySpec::PLURAL
            | ObjectStoreSpec::PLURAL
            | TombstoneSpec::PLURAL
            | ZONES
            | REVOKED_HOSTS => self.is_global = true,
            OperationSpec::PLURAL => {
                for key in records::keys_of(&catalog.cache, id) {
                    self.add_task(catalog, &key);
                }
            }
            _ if [
                USERS_PREFIX,
                DELETED_USERS_PREFIX,
                DELETION_SCAN_KEY,
                DATABASE_CERTIFICATES_PREFIX,
            ]
            .iter()
            .any(|prefix| change.key.starts_with(prefix)) =>
            {
                self.is_global |= revocation_checksum(old) != revocation_checksum(&catalog.cache)
                    || catalog.platform.revoked_holders.operators
                        != ended_certificates(&catalog.cache);
            }
            _ if change.key.starts_with(TASKS_PREFIX) => self.add_task(catalog, &change.key),
            _ => {}
        }

        Some(())
    }

    /// Marks the applications in the environment of the shared configuration `id`.
    fn add_shared_config(&mut self, cache: &ResourceCache, id: &str) {
        for (reader, application) in &cache.applications {
            if sibling_id(reader.as_str(), SHARED_CONFIG) == id {
                for host in application.status.placement.keys() {
                    self.host(host).applications.insert(reader.clone());
                }
            }
        }
    }

    /// Has the small sections compared again for the hosts with instances or replicas of an application.
    fn add_hosts_of(&mut self, cache: &ResourceCache, application: &AppId) {
        for host in hosts_of(cache, application) {
            self.host(host);
        }
    }

    fn add_task(&mut self, catalog: &mut Catalog, key: &str) {
        for host in catalog.load_task(key) {
            self.host(&host);
        }
    }

    fn add_unit(&mut self, old: &ResourceCache, new: &ResourceCache, id: &UnitId) {
        let before = old.units.get(id);
        let after = new.units.get(id);
        let has_new_summary = before.map(UnitSummary::from) != after.map(UnitSummary::from);

        for (cache, unit, other) in [(old, before, after), (new, after, before)] {
            let Some(unit) = unit else { continue };
            let application = &unit.spec.application;

            for placement in unit.status.placement.values() {
                let outdated = self.host(&placement.host);
                outdated.units.insert(id.clone());

                // The application arrives and leaves with its replicas.
                if has_new_summary
                    || other
                        .is_none_or(|other| other.status.placement_on(&placement.host).is_none())
                {
                    outdated.applications.insert(application.clone());
                }
            }

            // The consumer of a change feed needs the addresses of the replicas.
            if has_new_summary
                || other.is_none_or(|other| other.status.placement != unit.status.placement)
            {
                for feed in feeds_of(new, application) {
                    self.add_hosts_of(new, &feed.spec.consumer);
                }
            }

            if has_new_summary {
                for host in hosts_of(cache, application) {
                    self.host(host).units.insert(id.clone());
                }
            }
        }
    }

    fn add_application(&mut self, catalog: &Catalog, old: &ResourceCache, id: &AppId) {
        let new = &*catalog.cache;
        let versions = [old, new].map(|cache| cache.applications.get(id));
        let [old_names, new_names] = versions
            .map(|version| version.map_or_default(|application| application.spec.dns_names()));
        self.is_global |= old_names != new_names;

        let mut hosts: BTreeSet<&HostId> = catalog.collectors.keys().collect();
        let [old_share, new_share] =
            versions.map(|version| version.map(|application| share_of(application, None)));
        if old_share != new_share {
            hosts.extend(hosts_of(old, id));
            hosts.extend(hosts_of(new, id));
        }

        for application in versions.into_iter().flatten() {
            hosts.extend(application.status.placement.keys().filter(|host| {
                let [before, after] = versions.map(|version| version?.status.placement.get(*host));
                before != after
            }));

            // The Pods of an environment share one quota.
            if application.status.has_pods() {
                let neighbors = new
                    .list_in::<ApplicationSpec>(application.scope())
                    .filter(|neighbor| neighbor.status.has_pods());
                hosts.extend(neighbors.flat_map(|neighbor| neighbor.status.placement.keys()));
            }
        }

        for host in hosts {
            self.host(host).applications.insert(id.clone());
        }
    }
}

/// The hosts with instances or replicas of an application.
fn hosts_of<'a>(cache: &'a ResourceCache, id: &AppId) -> BTreeSet<&'a HostId> {
    let mut hosts = replica_hosts(cache, id.as_str());
    if let Some(application) = cache.applications.get(id) {
        hosts.extend(application.status.placement.keys());
    }

    hosts
}
