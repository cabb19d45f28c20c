//! Derives a host's assignment from the cache. This file decides what a host may learn.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dujiang_api::Kind;
use dujiang_api::application::instances::ApplicationStatus;
use dujiang_api::application::singleton::SingletonStatus;
use dujiang_api::application::{Application, ApplicationSpec};
use dujiang_api::backup::BackupRepositorySpec;
use dujiang_api::config::{ConfigSpec, SecretSpec};
use dujiang_api::datacenter::DataCenter;
use dujiang_api::deletion::TombstoneSpec;
use dujiang_api::host::{self, Host, HostSpec};
use dujiang_api::settings::security::SecurityProfile;
use dujiang_api::status::Restored;
use dujiang_api::storage::object_store::{OBJECT_STORE, ObjectStoreSpec};
use dujiang_api::unit::UnitSpec;
use dujiang_assignment::{
    Assignment, AssignmentPatch, PlatformSummary, PodQuota, ScrapeJob, Section, Task, UnitSummary,
    Work, replacement,
};
use dujiang_control_core::accounts::persons::ended_certificates;
use dujiang_control_core::cache::{ResourceCache, TASKS_PREFIX};
use dujiang_control_core::database_certificates::{revocation_checksum, revoked_serial_numbers};
use dujiang_database::command::Command;
use dujiang_database::lineage::SourceAccess;
use dujiang_pki::{KeyName, MAINTENANCE_DATABASE_ROLE, REPLICATION_DATABASE_ROLE};
use dujiang_types::isolation::ApplicationFlows;
use dujiang_types::keys::RevokedHolders;
use dujiang_types::{AppId, DcId, HostId, ObjectMeta, Revision, Secret, UnitId};

use crate::keys::KeySnapshot;
use crate::shared_documents;
use crate::{change_feeds, records, storage, zone_extensions};

/// The number of most recently purged units that an assignment lists for erasure. A host that is down while more units
/// are purged keeps the older units' files, which no unit can open.
const PURGED_UNITS_MAX: usize = 256;

/// The entries of one host's assignment that may be outdated. The assignment's small sections, such as hosts and tasks,
/// are not listed here because they are always compared.
#[derive(Debug, Default)]
pub(crate) struct Outdated {
    pub(crate) everything: bool,
    pub(crate) applications: BTreeSet<AppId>,
    pub(crate) units: BTreeSet<UnitId>,
}

/// The source from which hosts' assignments are built: a snapshot of the resource cache, and the parts that many
/// assignments share.
pub(crate) struct Catalog {
    pub(crate) cache: Arc<ResourceCache>,
    /// The hosts of the primary and standby telemetry collectors, each with its data center.
    pub(crate) collectors: BTreeMap<HostId, DcId>,
    /// The snapshot of the root keys from which the credentials in assignments are derived. Call
    /// [`Self::load_platform`] after replacing it.
    pub(crate) keys: KeySnapshot,
    pub(crate) platform: Arc<PlatformSummary>,
    data_centers: Section<DcId, DataCenter>,
    hosts: Section<HostId, Host>,
    storage: Option<storage::StorageAssignments>,
    /// The tasks that belong in hosts' assignments, by store key. Each task is paired with the work that hosts receive,
    /// in which the passwords are filled in.
    tasks: BTreeMap<String, (Task, Arc<Work>)>,
}

impl Catalog {
    pub(crate) fn new(cache: &Arc<ResourceCache>, keys: KeySnapshot) -> Self {
        let mut catalog = Self {
            cache: Arc::clone(cache),
            collectors: BTreeMap::new(),
            keys,
            platform: Arc::new(PlatformSummary {
                is_production: true,
                ..PlatformSummary::default()
            }),
            data_centers: Section::new(),
            hosts: Section::new(),
            storage: None,
            tasks: BTreeMap::new(),
        };

        catalog.load_platform();
        for record in cache.records(TASKS_PREFIX) {
            catalog.load_task(&record.entry.key);
        }

        catalog
    }

    /// Refreshes the catalog's platform-wide data from the cache: data centers, hosts, hostnames, telemetry collectors
    /// and the object store.
    pub(crate) fn load_platform(&mut self) {
        let cache = &self.cache;
        let collectors = |dc: &DcId| {
            let primary = host::collector(cache.hosts.values(), dc);
            let standby = host::standby_collector(cache.hosts.values(), dc);
            let hosts = primary.into_iter().chain(standby);
            hosts.filter_map(|host| Some((HostId::new(host.id()).ok()?, host.spec.dc.clone())))
        };

        // Corrupt settings must not stop programs that were allowed to run.
        let is_production = if cache.has_corrupt_settings() {
            self.platform.is_production
        } else {
            cache.settings().production
        };

        let console = cache.settings().console.clone();
        self.platform = Arc::new(PlatformSummary {
            console_certificates: console
                .tls
                .into_iter()
                .chain(console.sm_certificate)
                .collect(),
            is_incomplete: cache.is_incomplete(),
            is_version_final: !cache.is_platform_upgrading(),
            dns_names: cache.dns_names(false),
            dmz_dns_names: cache.dns_names(true),
            revoked_hosts: cache.revoked_hosts.len(),
            revoked_certificates: revocation_checksum(cache),
            revoked_holders: RevokedHolders {
                hosts: cache.revoked_hosts.clone(),
                operators: ended_certificates(cache),
                serial_numbers: revoked_serial_numbers(cache).into_iter().collect(),
            },
            store_generation: cache.restored.as_ref().map_or_default(Restored::generation),
            purged_units: purged_units(cache),
            key_stamps: KeyName::ALL
                .map(|name| (name, self.keys.stamp(name)))
                .into(),
            recovery_keys: self.keys.recovery_keys(),
            is_production,
            timing: cache.timing(),
            database_extensions: zone_extensions::by_zone(cache),
        });
        self.storage = storage::assignments(cache, &self.keys);
        self.collectors = cache.datacenters.keys().flat_map(collectors).collect();

        // Corrupt settings may have had a profile, and must not make the collectors delete logs.
        let logs_days_min = if cache.has_corrupt_settings() {
            SecurityProfile::Mlps3.limits().logs_days
        } else {
            cache.settings().security.logs_days_min()
        };
        self.data_centers = cache
            .datacenters
            .iter()
            .map(|(id, dc)| {
                let mut dc = dc.clone();
                let retention = &mut dc.spec.telemetry.retention;
                retention.logs_days = retention.logs_days.max(logs_days_min);
                (id.clone(), Arc::new(dc))
            })
            .collect();
        self.hosts = cache
            .hosts
            .iter()
            .map(|(id, host)| (id.clone(), Arc::new(host.clone())))
            .collect();
    }

    /// Reloads one task from the cache into the catalog. Returns the hosts to which the task was assigned before, or is
    /// assigned now.
    pub(crate) fn load_task(&mut self, key: &str) -> BTreeSet<HostId> {
        let mut hosts = self
            .tasks
            .remove(key)
            .map_or_default(|(task, _)| task.hosts);
        let task = self.cache.record(key).and_then(records::decode);

        if let Some(task) = task.filter(|task| records::is_wanted(&self.cache, task)) {
            let work = self.with_passwords(task.work.clone());
            hosts.extend(task.hosts.iter().cloned());
            self.tasks.insert(key.to_owned(), (task, Arc::new(work)));
        }

        hosts
    }

    fn with_passwords(&self, mut work: Work) -> Work {
        if let Work::Volume(task) = &mut work {
            task.passwords = self.keys.volume_backup_passwords(&task.volume_uid);
        }
        if let Work::Member(task) = &mut work {
            task.passwords = self.keys.volume_backup_passwords(task.backup_uid());
        }

        if let Work::Database { command, .. } = &mut work
            && let Some(source) = command.source_mut()
            && let Some(repository) = self.cache.get::<BackupRepositorySpec>(&source.repository)
        {
            source.access = Some(SourceAccess {
                repository: repository.spec.clone(),
                passphrases: self.keys.keyring().backup_passphrases(&source.unit),
            });
        }

        if let Work::Database {
            command: Command::RestoreMasked {
                source, masking, ..
            },
            ..
        } = &mut work
            && let Some(origin) = self.cache.applications.get(&source.application)
        {
            masking.key =
                self.keys
                    .masking_key(origin.scope(), &masking.environment, masking.secret_version);
        }

        if let Work::Database { command, .. } = &mut work {
            for peer in command.peers_mut() {
                let password = self
                    .keys
                    .keyring()
                    .password(&peer.publisher.unit, MAINTENANCE_DATABASE_ROLE);
                peer.publisher.maintenance_password = Secret(password);
            }
        }

        if let Work::Database {
            command: Command::Transfer { step, .. },
            ..
        } = &mut work
            && let Some(publisher) = step.publisher_mut()
        {
            let password = |role| Secret(self.keys.keyring().password(&publisher.unit, role));
            publisher.replication_password = password(REPLICATION_DATABASE_ROLE);
            publisher.maintenance_password = password(MAINTENANCE_DATABASE_ROLE);
        }

        work
    }

    /// Updates a host's `assignment` in place from the catalog, and returns the patch to send to the host. `outdated`
    /// says which units and applications must be compared again.
    pub(crate) fn update(
        &self,
        host: &HostId,
        assignment: &mut Assignment,
        outdated: &Outdated,
    ) -> AssignmentPatch {
        let mut units = outdated.units.clone();
        let mut applications = outdated.applications.clone();
        if outdated.everything {
            let local = self
                .cache
                .referring::<UnitSpec>(&HostSpec::key(host.as_str()));
            units.extend(local.filter_map(|unit| UnitId::new(unit.id()).ok()));
            units.extend(assignment.units.keys().cloned());
            applications.extend(self.cache.applications.keys().cloned());
            applications.extend(assignment.applications.keys().cloned());
        }

        // Each part depends on the ones before it.
        let mut change = assignment.apply(self.replicas(host, &units));
        change.extend(assignment.apply(self.applications(host, assignment, &applications)));
        change.extend(assignment.apply(self.unit_summaries(assignment, &change, &units)));
        change.extend(assignment.apply(self.small_sections(host, assignment)));
        change.extend(assignment.apply(self.storage(host, assignment)));
        if !applications.is_empty() {
            change.extend(assignment.apply(self.pod_quotas(host, assignment)));
        }

        change
    }

    fn replicas(&self, host: &HostId, units: &BTreeSet<UnitId>) -> AssignmentPatch {
        let mut patch = AssignmentPatch::default();
        for id in units {
            let unit = self
                .cache
                .units
                .get(id)
                .filter(|unit| unit.status.placement_on(host).is_some());
            patch.units.insert(id.clone(), unit.cloned().map(Arc::new));
        }

        patch
    }

    fn applications(
        &self,
        host: &HostId,
        assignment: &Assignment,
        ids: &BTreeSet<AppId>,
    ) -> AssignmentPatch {
        let with_replicas: BTreeSet<&AppId> = assignment
            .units
            .values()
            .map(|unit| &unit.spec.application)
            .collect();

        let mut patch = AssignmentPatch::default();
        for id in ids {
            let application = self.cache.applications.get(id);
            let runs = application.is_some_and(|application| application.runs_on(host));
            let has_processes =
                application.is_some_and(|application| application.has_processes_on(host));

            // A replica needs its application's hooks, even while the application has no instances on this host.
            let record = if has_processes || with_replicas.contains(id) {
                application
            } else {
                None
            };
            let (config, secret) = if runs {
                (
                    self.cache.get::<ConfigSpec>(id.as_str()),
                    self.cache.get::<SecretSpec>(id.as_str()),
                )
            } else {
                (None, None)
            };
            let durable = if has_processes {
                self.cache.caches.get(id)
            } else {
                None
            };
            let shared = match application {
                Some(application) if runs => {
                    let previous = assignment.shared_documents.get(id).map(Arc::as_ref);
                    shared_documents::prepare(&self.cache, &self.keys, application, previous)
                }
                _ => None,
            };
            let scrape_job = application.and_then(|application| self.scrape_job(host, application));

            patch.applications.insert(
                id.clone(),
                record.map(|record| Arc::new(share_of(record, Some(host)))),
            );
            patch.configs.insert(
                id.clone(),
                config.map(|config| Arc::new(config.spec.clone())),
            );
            patch
                .shared_documents
                .insert(id.clone(), shared.map(Arc::new));
            patch.caches.insert(
                id.clone(),
                durable.map(|durable| Arc::new(durable.status.clone())),
            );
            patch.secrets.insert(
                id.clone(),
                secret.map(|secret| Arc::new(secret.spec.clone())),
            );
            patch
                .scrape_jobs
                .insert(id.clone(), scrape_job.map(Arc::new));
        }

        patch
    }

    /// The data center whose telemetry the host collects, or would collect as the standby; `None` if the host is not a
    /// collector.
    fn collected_by(&self, host: &HostId) -> Option<&DcId> {
        self.collectors.get(host)
    }

    fn scrape_job(&self, host: &HostId, application: &Application) -> Option<ScrapeJob> {
        if !application.is_active() {
            return None;
        }

        let dc = self.collected_by(host)?;
        let placed = application
            .status
            .placement
            .keys()
            .filter_map(|id| self.cache.hosts.get(id));
        let local: Vec<&Host> = placed.filter(|host| host.spec.dc == *dc).collect();

        ScrapeJob::of(application, dc, &local)
    }

    fn unit_summaries(
        &self,
        assignment: &Assignment,
        change: &AssignmentPatch,
        units: &BTreeSet<UnitId>,
    ) -> AssignmentPatch {
        let mut units = units.clone();
        for (id, application) in &change.applications {
            // An application brings all its units when it arrives, and takes them along when it leaves.
            if application.is_none() || assignment.units_of(id).next().is_none() {
                let all = self
                    .cache
                    .referring::<UnitSpec>(&ApplicationSpec::key(id.as_str()));
                units.extend(all.filter_map(|unit| UnitId::new(unit.id()).ok()));
            }
        }

        let mut patch = AssignmentPatch::default();
        for id in units {
            let unit = self
                .cache
                .units
                .get(&id)
                .filter(|unit| assignment.applications.contains_key(&unit.spec.application));
            patch
                .application_units
                .insert(id, unit.map(|unit| Arc::new(UnitSummary::from(unit))));
        }

        patch
    }

    fn small_sections(&self, host: &HostId, assignment: &Assignment) -> AssignmentPatch {
        let mut peers: BTreeSet<&HostId> = self.collectors.keys().chain([host]).collect();
        let members = self
            .hosts
            .iter()
            .filter(|(_, other)| other.spec.is_store_member());
        peers.extend(members.map(|(id, _)| id));
        if let Some(dc) = self.collected_by(host) {
            peers.extend(
                self.hosts
                    .iter()
                    .filter(|(_, other)| other.spec.dc == *dc)
                    .map(|(id, _)| id),
            );
        }

        let mut repositories = BTreeSet::new();
        for unit in assignment.units.values() {
            peers.extend(
                unit.status
                    .placement
                    .values()
                    .map(|placement| &placement.host),
            );
            repositories.insert(unit.spec.repository());

            for repository in self.cache.list::<BackupRepositorySpec>() {
                let application = unit.spec.application.as_str();
                if repository.spec.keeps_files_of(application) {
                    repositories.insert(repository.id());
                }
            }
        }

        let hosts = peers
            .into_iter()
            .filter_map(|id| Some((id.clone(), Arc::clone(self.hosts.get(id)?))));
        let repositories = repositories.into_iter().filter_map(|name| {
            let repository = self.cache.get::<BackupRepositorySpec>(name)?;
            Some((name.to_owned(), Arc::new(repository.clone())))
        });
        let tasks = self
            .tasks
            .values()
            .filter(|(task, _)| task.hosts.contains(host))
            .map(|(task, work)| (task.id.clone(), Arc::clone(work)));
        let feeds = change_feeds::section(&self.cache, &self.keys, host, assignment);

        AssignmentPatch {
            platform: Some(Arc::clone(&self.platform)),
            data_centers: replacement(&assignment.data_centers, self.data_centers.clone()),
            hosts: replacement(&assignment.hosts, hosts.collect()),
            repositories: replacement(&assignment.repositories, repositories.collect()),
            change_feeds: replacement(&assignment.change_feeds, feeds),
            tasks: replacement(&assignment.tasks, tasks.collect()),
            ..AssignmentPatch::default()
        }
    }

    fn storage(&self, host: &HostId, assignment: &Assignment) -> AssignmentPatch {
        let mut patch = AssignmentPatch::default();
        let exists = self
            .cache
            .record(&ObjectStoreSpec::key(OBJECT_STORE))
            .is_some();
        // While the store or one of its hosts is unreadable, every host keeps what it has.
        if exists && self.storage.is_none() {
            return patch;
        }
        let Some(own) = self.hosts.get(host) else {
            return patch;
        };

        let share = self
            .storage
            .as_ref()
            .and_then(|storage| storage.get(host).cloned());
        patch.object_stores.insert(OBJECT_STORE.to_owned(), share);

        let mut gateways = Section::new();
        if exists {
            for (id, _) in assignment.applications_on(host) {
                let addresses = storage::s3_gateways(&self.cache, id.as_str(), &own.spec.dc);
                gateways.extend(addresses.map(|addresses| (id.clone(), Arc::new(addresses))));
            }
        }
        patch.s3_gateways = replacement(&assignment.s3_gateways, gateways);

        patch
    }

    fn pod_quotas(&self, host: &HostId, assignment: &Assignment) -> AssignmentPatch {
        let mut quotas = Section::new();
        for (_, application) in assignment.applications_on(host) {
            if application.status.has_pods() {
                let scope = application.scope();
                quotas.entry(scope.clone()).or_insert_with(|| {
                    Arc::new(PodQuota::of(self.cache.list_in::<ApplicationSpec>(scope)))
                });
            }
        }

        AssignmentPatch {
            pod_quotas: replacement(&assignment.pod_quotas, quotas),
            ..AssignmentPatch::default()
        }
    }
}

/// Returns the ids of the tombstones of the most recently purged units, whose files hosts erase. See
/// [`PlatformSummary::purged_units`].
fn purged_units(cache: &ResourceCache) -> BTreeSet<String> {
    let mut purged: Vec<_> = cache
        .list::<TombstoneSpec>()
        .filter(|tombstone| tombstone.spec.application_uid.is_none())
        .collect();
    purged.sort_by_key(|tombstone| tombstone.metadata.revision);

    purged
        .iter()
        .rev()
        .take(PURGED_UNITS_MAX)
        .map(|tombstone| tombstone.id().to_owned())
        .collect()
}

/// Returns the copy of an application that goes into a host's assignment. The copy omits the placements of other hosts,
/// and the revision, which changes with those placements too.
pub(crate) fn share_of(application: &Application, host: Option<&HostId>) -> Application {
    let status = &application.status;
    let own = host.and_then(|host| Some((host.clone(), status.placement.get(host)?.clone())));

    Application {
        api_version: application.api_version.clone(),
        kind: application.kind.clone(),
        metadata: ObjectMeta {
            revision: Revision(0),
            ..application.metadata.clone()
        },
        spec: application.spec.clone(),
        status: ApplicationStatus {
            revisions: status.revisions.clone(),
            held_revision: status.held_revision,
            first_instance: status.first_instance.clone(),
            target_revision: status.target_revision,
            singleton: status.singleton.clone().map(|singleton| SingletonStatus {
                ready: false,
                reason: None,
                ..singleton
            }),
            members: status.members.clone(),
            bindings: status.bindings.clone(),
            data_centers: status.data_centers.clone(),
            placement: own.into_iter().collect(),
            flows: ApplicationFlows {
                callers: BTreeSet::new(),
                ..status.flows.clone()
            },
            ..ApplicationStatus::default()
        },
    }
}
