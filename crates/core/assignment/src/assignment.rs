//! The one document that a host watches, and the patches that keep it current.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use dujiang_api::Object;
use dujiang_api::application::Application;
use dujiang_api::backup::BackupRepositorySpec;
use dujiang_api::config::{ConfigSpec, SecretSpec};
use dujiang_api::datacenter::{DataCenter, TimingProfile};
use dujiang_api::host::{Host, HostSpec};
use dujiang_api::storage::cache::CacheStatus;
use dujiang_api::unit::Unit;
use dujiang_api::unit::change_feed::FeedBinding;
use dujiang_types::keys::{KeyName, Recipient, RevokedHolders};
use dujiang_types::{AppId, DcId, HostId, Revision, Scope, UnitId};
use serde::{Deserialize, Serialize};

use crate::derived::{PodQuota, ScrapeJob, UnitSummary};
use crate::storage::StorageAssignment;
use crate::task::Work;

/// The first event of a watch: an [`AssignmentPatch`] of the empty assignment.
pub const SNAPSHOT_EVENT: &str = "snapshot";
/// Every later event: an [`AssignmentPatch`] of the result so far.
pub const PATCH_EVENT: &str = "patch";

/// One part of a host's assignment, such as its units or its tasks, as a map from key to entry. The entries are
/// reference-counted, because an agent copies its assignment for every report.
pub type Section<K, V> = BTreeMap<K, Arc<V>>;
/// The changed entries of a [`Section`]. The value `None` removes an entry.
pub type SectionPatch<K, V> = BTreeMap<K, Option<Arc<V>>>;

/// The platform-wide facts that are the same in every host's assignment, such as hostnames, the timing profile and the
/// versions of the root keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PlatformSummary {
    /// Whether the control plane cannot read a record, so that the assignment may lack entries.
    pub is_incomplete: bool,
    /// The hostnames under which clients reach any gateway.
    pub dns_names: BTreeSet<String>,
    /// The hostnames under which clients reach any DMZ gateway.
    pub dmz_dns_names: BTreeSet<String>,
    /// The files with the console's certificates, whose expiry the agents report.
    pub console_certificates: Vec<PathBuf>,
    /// The number of removed hosts. When this number changes, databases need a new certificate revocation list.
    pub revoked_hosts: usize,
    /// A checksum of the users' revoked database certificates. When it changes, databases also need a new revocation list.
    pub revoked_certificates: u32,
    /// The hosts and operators whose certificates the host's processes refuse.
    pub revoked_holders: RevokedHolders,
    /// The first revision since the last restore or recovery. A host ignores the servers of an earlier generation.
    pub store_generation: Revision,
    /// The names of the tombstones of recently purged units and durable caches, whose files any host may still have.
    pub purged_units: BTreeSet<String>,
    /// Whether hosts must refuse to run a program that they cannot isolate.
    pub is_production: bool,
    /// Whether no upgrade of the platform awaits its finalization, so that no host can run an earlier version.
    pub is_version_final: bool,
    /// The platform's timing profile, `fast` or `patient`, which sets the lease durations and timeouts.
    pub timing: TimingProfile,
    /// For each root key, a digest of which versions are active and trusted. A host reports the same digest once the
    /// host has those versions.
    pub key_stamps: BTreeMap<KeyName, String>,
    /// The public parts of the trusted recovery keys, for which an encrypted host keeps a copy of its disk key.
    pub recovery_keys: Vec<Recipient>,
    /// The optional PostgreSQL extensions that each zone allows, by the zone's name.
    pub database_extensions: BTreeMap<String, BTreeSet<String>>,
}

/// The shared configuration documents of an environment, prepared for one of its applications.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SharedDocuments {
    /// The stored texts by `GROUP/DATA_ID`.
    pub documents: BTreeMap<String, String>,
    /// The secrets to which the texts refer, each encrypted with the application's key.
    pub secrets: BTreeMap<String, String>,
}

macro_rules! sections {
    ($($(#[$doc:meta])* $name:ident: $key:ty => $value:ty,)*) => {
        /// Everything that one host runs, and the data that the host needs to run it, as of one store revision.
        #[derive(Debug, Clone, Default, PartialEq)]
        pub struct Assignment {
            /// The part that is the same for all hosts.
            pub platform: Arc<PlatformSummary>,
            $($(#[$doc])* pub $name: Section<$key, $value>,)*
        }

        /// An atomic change of an [`Assignment`]. Entries that the patch omits stay unchanged.
        #[derive(Debug, Clone, Default, Serialize, Deserialize)]
        #[serde(default)]
        pub struct AssignmentPatch {
            /// The part that is the same for all hosts.
            #[serde(skip_serializing_if = "Option::is_none")]
            pub platform: Option<Arc<PlatformSummary>>,
            $(
                $(#[$doc])*
                #[serde(skip_serializing_if = "BTreeMap::is_empty")]
                pub $name: SectionPatch<$key, $value>,
            )*
        }

        impl Assignment {
            /// The patch that removes every entry of this assignment.
            pub(crate) fn removal(&self) -> AssignmentPatch {
                AssignmentPatch {
                    platform: Some(Arc::default()),
                    $($name: replacement(&self.$name, Section::new()),)*
                }
            }

            /// Applies a patch to the assignment, and returns the patch reduced to the entries that really changed.
            pub fn apply(&mut self, mut patch: AssignmentPatch) -> AssignmentPatch {
                patch.platform.take_if(|platform| *platform == self.platform);
                if let Some(platform) = &patch.platform {
                    self.platform = Arc::clone(platform);
                }

                $(apply_section(&mut self.$name, &mut patch.$name);)*
                patch
            }
        }

        impl AssignmentPatch {
            /// Removes from this patch the changes that delete entries of the assignment, and returns them as a
            /// separate patch. A host uses this to postpone deletions while its assignment is incomplete.
            pub(crate) fn take_removals(&mut self) -> Self {
                Self {
                    platform: None,
                    $($name: take_removals(&mut self.$name),)*
                }
            }

            /// Whether the patch changes nothing.
            pub fn is_empty(&self) -> bool {
                self.platform.is_none() $(&& self.$name.is_empty())*
            }

            /// Merges a later patch into this patch. Where both change the same entry, the later patch wins.
            pub fn extend(&mut self, later: Self) {
                self.platform = later.platform.or(self.platform.take());
                $(self.$name.extend(later.$name);)*
            }
        }
    };
}

sections! {
    /// The records of all of the platform's data centers, by id.
    data_centers: DcId => DataCenter,
    /// The host itself and the hosts to which it connects: the hosts of its units' replicas, and the telemetry
    /// collectors. A collector also gets all hosts of its data center.
    hosts: HostId => Host,
    /// The units with a replica on the host.
    units: UnitId => Unit,
    /// The backup repositories of the host's units, by name.
    repositories: String => Object<BackupRepositorySpec>,
    /// The applications with instances or replicas on the host. Their placement names no other host.
    applications: AppId => Application,
    /// All units of the host's applications, wherever their replicas are.
    application_units: UnitId => UnitSummary,
    /// The configuration of the applications with instances on the host.
    configs: AppId => ConfigSpec,
    /// The secrets of the applications with instances on the host, each encrypted with its application's key.
    secrets: AppId => SecretSpec,
    /// The shared documents of its environment, for each application with instances on the host.
    shared_documents: AppId => SharedDocuments,
    /// The primary and the replicas of each durable cache of the host's applications.
    caches: AppId => CacheStatus,
    /// The change feeds of the host's units, and the feeds that the host's applications consume, by `FEED/UNIT`.
    change_feeds: String => FeedBinding,
    /// The S3 gateways, nearest first, for each of the host's applications whose bucket has been created.
    s3_gateways: AppId => Vec<SocketAddr>,
    /// The object store by name, if this host is one of the object store's hosts.
    object_stores: String => StorageAssignment,
    /// The quota of each environment in which the host manages Pods.
    pod_quotas: Scope => PodQuota,
    /// The application instances in this data center whose metrics are scraped, by application. Empty unless the host
    /// is a telemetry collector.
    scrape_jobs: AppId => ScrapeJob,
    /// The host's tasks by ID. The removal of a task acknowledges its outcome, or withdraws the task.
    tasks: String => Work,
}

fn apply_section<K: Ord + Clone, V: PartialEq>(
    section: &mut Section<K, V>,
    patch: &mut SectionPatch<K, V>,
) {
    patch.retain(|key, value| match value {
        None => section.remove(key).is_some(),
        Some(new) => {
            let old = section.insert(key.clone(), Arc::clone(new));
            old.is_none_or(|old| !Arc::ptr_eq(&old, new) && old != *new)
        }
    });
}

fn take_removals<K: Ord + Clone, V>(patch: &mut SectionPatch<K, V>) -> SectionPatch<K, V> {
    let mut removals = SectionPatch::new();
    patch.retain(|key, value| {
        if value.is_none() {
            removals.insert(key.clone(), None);
        }
        value.is_some()
    });

    removals
}

/// Builds the patch that turns the assignment section `old` into `new`: the patch sets every entry of `new`, and
/// removes the entries that only `old` has.
pub fn replacement<K: Ord + Clone, V>(
    old: &Section<K, V>,
    new: Section<K, V>,
) -> SectionPatch<K, V> {
    let mut patch = SectionPatch::new();
    for key in old.keys() {
        patch.insert(key.clone(), None);
    }
    for (key, value) in new {
        patch.insert(key, Some(value));
    }

    patch
}

impl Assignment {
    /// The unit, if it has a replica on `host`.
    pub fn unit_on(&self, name: &UnitId, host: &HostId) -> Option<&Arc<Unit>> {
        self.units
            .get(name)
            .filter(|unit| unit.status.placement_on(host).is_some())
    }

    /// The units with a replica on `host`.
    pub fn units_on(&self, host: &HostId) -> impl Iterator<Item = (&UnitId, &Arc<Unit>)> {
        self.units
            .iter()
            .filter(move |(_, unit)| unit.status.placement_on(host).is_some())
    }

    /// The applications with instances on `host`.
    pub fn applications_on(
        &self,
        host: &HostId,
    ) -> impl Iterator<Item = (&AppId, &Arc<Application>)> {
        self.applications
            .iter()
            .filter(move |(_, application)| application.runs_on(host))
    }

    /// [`Self::applications_on`], and the deleted applications whose durable cache still runs on `host`.
    pub fn applications_with_processes_on(
        &self,
        host: &HostId,
    ) -> impl Iterator<Item = (&AppId, &Arc<Application>)> {
        self.applications
            .iter()
            .filter(move |(_, application)| application.has_processes_on(host))
    }

    /// All units of `application`, an application of this host, including the units that have no replica on the host.
    pub fn units_of(
        &self,
        application: &AppId,
    ) -> impl Iterator<Item = (&UnitId, &Arc<UnitSummary>)> {
        self.application_units
            .iter()
            .filter(move |(_, unit)| unit.application == *application)
    }

    /// The host of a unit's replica in `dc`, and the address of that replica's PostgreSQL server. `None` if the
    /// assignment lacks the unit or the host, or the unit has no replica there.
    pub fn replica(&self, unit: &UnitId, dc: &DcId) -> Option<(&HostSpec, SocketAddr)> {
        let placement = self.units.get(unit)?.status.placement.get(dc)?;
        let host = &self.hosts.get(&placement.host)?.spec;

        Some((host, host.socket(placement.port)))
    }

    /// Like [`Self::replica`], for the replica on `host`.
    pub fn replica_on(&self, unit: &UnitId, host: &HostId) -> Option<(&HostSpec, SocketAddr)> {
        self.replica(unit, self.units.get(unit)?.status.replica_on(host)?)
    }
}
