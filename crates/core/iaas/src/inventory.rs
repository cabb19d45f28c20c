//! The decoded resources of the cloud, and the totals and lifetimes that follow from them.

use std::sync::Arc;

use dujiang_api::application::ApplicationSpec;
use dujiang_api::host::HostSpec;
use dujiang_api::service::ServiceSpec;
use dujiang_api::storage::bucket::{BucketBacked, BucketSpec};
use dujiang_api::storage::replicated_volume::ReplicatedVolumeSpec;
use dujiang_api::unit::UnitSpec;
use dujiang_api::{Decoded, Document, Kind, Object};
use dujiang_types::{DcId, ObjectMeta, Scope, ScopeLevel};
use jiff::{SignedDuration, Timestamp};

use crate::allocation::{Allocation, Quota};
use crate::kinds::{
    DiskBackupSpec, EnvironmentSpec, ExternalSystemSpec, FlavorSpec, FloatingAddressSpec,
    FlowRuleSpec, INTERNAL, ImageSpec, LoadBalancerSpec, MachineSpec, NetworkSpec, PoolSpec,
    PriceListSpec, ProjectSpec, ProvisionStatus, SnapshotSpec, TemplateSpec, TenantSpec,
    VolumeSpec, ZoneSpec,
};
pub use crate::table::{Indexed, Table, within};

macro_rules! inventory {
    ($($field:ident: $kind:ty,)*) => {
        /// All resources that quotas, placement, flow policy and metering depend on. Corrupt ones are left out.
        #[derive(Debug, Clone, Default)]
        pub struct Inventory {
            $(#[doc = concat!("The ", stringify!($field), ".")] pub $field: Table<$kind>,)*
        }

        impl Inventory {
            /// The plurals of the kinds that the inventory contains.
            pub const KINDS: &'static [&'static str] = &[$(<$kind>::PLURAL,)*];

            /// Decodes a resource and adds it to the inventory, in place of any earlier version. A corrupt resource, or
            /// a resource of a kind that the inventory does not hold, is ignored.
            pub fn insert(&mut self, document: &Document) {
                $(if document.kind == <$kind>::KIND && let Ok(resource) = document.typed::<$kind>() {
                    self.$field.insert(Arc::new(resource));
                })*
            }

            /// Adds an already decoded resource to the inventory, like [`Self::insert`], but shares the decoded value
            /// instead of decoding or copying it again.
            pub fn share(&mut self, resource: &Decoded) {
                $(if let Some(resource) = resource.shared::<$kind>() {
                    self.$field.insert(resource);
                })*
            }

            /// Replaces a resource, or removes it if there is no document.
            pub fn update(&mut self, plural: &str, name: &str, document: Option<&Document>) {
                $(if plural == <$kind>::PLURAL {
                    self.$field.remove(name);
                })*
                if let Some(document) = document {
                    self.insert(document);
                }
            }
        }
    };
}

inventory! {
    zones: ZoneSpec,
    flavors: FlavorSpec,
    images: ImageSpec,
    templates: TemplateSpec,
    price_lists: PriceListSpec,
    pools: PoolSpec,
    tenants: TenantSpec,
    projects: ProjectSpec,
    environments: EnvironmentSpec,
    networks: NetworkSpec,
    machines: MachineSpec,
    volumes: VolumeSpec,
    snapshots: SnapshotSpec,
    disk_backups: DiskBackupSpec,
    floating_addresses: FloatingAddressSpec,
    load_balancers: LoadBalancerSpec,
    external_systems: ExternalSystemSpec,
    flow_rules: FlowRuleSpec,
    applications: ApplicationSpec,
    buckets: BucketSpec,
    replicated_volumes: ReplicatedVolumeSpec,
    services: ServiceSpec,
    units: UnitSpec,
    hosts: HostSpec,
}

impl Inventory {
    /// Builds an inventory from resource documents. Corrupt documents, and kinds that the inventory does not hold, are
    /// skipped.
    pub fn of(documents: &[Document]) -> Self {
        let mut inventory = Self::default();
        for document in documents {
            inventory.insert(document);
        }
        inventory
    }

    /// The `Environment` resource that defines `scope`, if that scope is an environment. The built-in environment need
    /// not have such a resource.
    pub fn environment_of(&self, scope: &Scope) -> Option<&Object<EnvironmentSpec>> {
        if scope.level() != ScopeLevel::Environment {
            return None;
        }

        self.environments.get(&scope.id()).map(AsRef::as_ref)
    }

    /// Whether an environment exists and is not deleted.
    pub fn has_environment(&self, scope: &Scope) -> bool {
        self.environment_of(scope).map_or_else(
            || *scope == Scope::built_in(),
            |environment| environment.metadata.deleted_at.is_none(),
        )
    }

    /// The zone of an environment; `None` if either is unknown.
    pub fn zone_of(&self, scope: &Scope) -> Option<&Object<ZoneSpec>> {
        let is_known = self.environment_of(scope).is_some() || *scope == Scope::built_in();
        if !is_known {
            return None;
        }

        self.zones.get(self.zone_name(scope)).map(AsRef::as_ref)
    }

    /// When a resource or its environment was deleted, whichever was earlier; `None` if neither is deleted.
    pub fn deleted_at(&self, metadata: &ObjectMeta) -> Option<Timestamp> {
        let environment = self
            .environment_of(&metadata.scope)
            .and_then(|environment| environment.metadata.deleted_at);
        metadata.deleted_at.into_iter().chain(environment).min()
    }

    /// Whether neither the resource nor its environment is deleted.
    pub fn is_live(&self, metadata: &ObjectMeta) -> bool {
        self.deleted_at(metadata).is_none()
    }

    /// When the retention period of a deleted resource ends. `None` if the resource is not deleted, or its zone is
    /// unknown.
    pub fn purge_at(&self, metadata: &ObjectMeta) -> Option<Timestamp> {
        // An environment lies in a project, and has its own zone.
        let environment = metadata
            .scope
            .child(&metadata.name)
            .unwrap_or_else(|_| metadata.scope.clone());
        let retention =
            SignedDuration::from_hours(self.zone_of(&environment)?.spec.retention_hours.into());
        self.deleted_at(metadata)?.checked_add(retention).ok()
    }

    /// Every resource that is provisioned and metered, as the plural of its kind, its metadata and its status:
    /// machines, networks, floating addresses, load balancers, volumes, snapshots and disk backups.
    pub fn workloads(&self) -> impl Iterator<Item = (&'static str, &ObjectMeta, &ProvisionStatus)> {
        fn rows<K>(
            table: &Table<K>,
        ) -> impl Iterator<Item = (&'static str, &ObjectMeta, &ProvisionStatus)>
        where
            K: Kind<Status = ProvisionStatus>,
        {
            table
                .values()
                .map(|resource| (K::PLURAL, &resource.metadata, &resource.status))
        }
        rows(&self.machines)
            .chain(rows(&self.networks))
            .chain(rows(&self.floating_addresses))
            .chain(rows(&self.load_balancers))
            .chain(rows(&self.volumes))
            .chain(rows(&self.snapshots))
            .chain(rows(&self.disk_backups))
    }

    /// The metadata and status of a machine, volume or snapshot.
    pub fn workload(&self, plural: &str, name: &str) -> Option<(&ObjectMeta, &ProvisionStatus)> {
        match plural {
            MachineSpec::PLURAL => self
                .machines
                .get(name)
                .map(|machine| (&machine.metadata, &machine.status)),
            VolumeSpec::PLURAL => self
                .volumes
                .get(name)
                .map(|volume| (&volume.metadata, &volume.status)),
            SnapshotSpec::PLURAL => self
                .snapshots
                .get(name)
                .map(|snapshot| (&snapshot.metadata, &snapshot.status)),
            _ => None,
        }
    }

    /// The metadata of the cloud resources within a scope, such as machines, volumes, networks and flow rules,
    /// including deleted ones. Applications and scheduled backups are not included.
    pub fn contents(&self, scope: &Scope) -> Vec<&ObjectMeta> {
        let mut all: Vec<_> = within(&self.machines, scope)
            .map(|machine| &machine.metadata)
            .collect();
        all.extend(within(&self.volumes, scope).map(|volume| &volume.metadata));
        all.extend(
            within(&self.disk_backups, scope)
                .filter(|backup| !backup.status.is_scheduled())
                .map(|backup| &backup.metadata),
        );
        all.extend(within(&self.snapshots, scope).map(|snapshot| &snapshot.metadata));
        all.extend(within(&self.networks, scope).map(|network| &network.metadata));
        all.extend(within(&self.floating_addresses, scope).map(|address| &address.metadata));
        all.extend(within(&self.load_balancers, scope).map(|balancer| &balancer.metadata));
        all.extend(within(&self.external_systems, scope).map(|system| &system.metadata));
        all.extend(within(&self.flow_rules, scope).map(|rule| &rule.metadata));

        all
    }

    /// The applications within a tenant, project or environment, including deleted ones that are not yet purged.
    pub fn applications_in<'a>(
        &'a self,
        scope: &Scope,
    ) -> impl Iterator<Item = &'a Object<ApplicationSpec>> + use<'a> {
        within(&self.applications, scope)
    }

    /// The number of hosts for which an application is charged.
    ///
    /// In each data center, this is the number of hosts that the application asks for, limited to the hosts that exist.
    /// If more hosts hold its replicas, that larger number counts. A temporary extra host during a replacement is free.
    pub fn host_count(&self, application: &Object<ApplicationSpec>) -> u64 {
        let hosts_in = |dc: &DcId| {
            let existing = self
                .hosts
                .values()
                .filter(|host| host.spec.dc == *dc)
                .count();
            let with_replicas = application
                .status
                .placement
                .values()
                .filter(|placement| placement.has_replica && placement.dc == *dc)
                .count();

            application
                .spec
                .hosts_wanted()
                .min(existing)
                .max(with_replicas)
                .max(1) as u64
        };

        application.spec.data_centers.iter().map(hosts_in).sum()
    }

    /// The total memory of an application's cache servers in MiB, for quota and billing; 0 without a cache. A durable
    /// cache has one server in each data center, and any other cache has one on each host.
    pub fn cache_mib(&self, application: &Object<ApplicationSpec>) -> u64 {
        let Some(cache) = application.spec.cache else {
            return 0;
        };

        let servers = if cache.is_durable() {
            application.spec.data_centers.len() as u64
        } else {
            self.host_count(application)
        };
        servers * u64::from(cache.memory_mib)
    }

    /// The name of an environment's security zone. An unknown environment, and any scope that is not an environment,
    /// counts as `internal`, the strictest zone.
    pub fn zone_name(&self, scope: &Scope) -> &str {
        self.environment_of(scope)
            .map_or(INTERNAL, |environment| &environment.spec.zone)
    }

    /// The resources that count toward a scope's quota. Deleted resources count until they are purged, because they can
    /// be restored.
    pub fn used(&self, scope: &Scope) -> Allocation {
        let mut cpu_millis = 0_u64;
        let mut memory_mib = 0;
        let mut storage_mib = 0;

        for application in self.applications_in(scope) {
            let spec = &application.spec;
            let hosts = self.host_count(application);
            let processes = spec.process_count(hosts);
            cpu_millis += processes * u64::from(spec.cpu_millis.unwrap_or_default());

            memory_mib += processes * u64::from(spec.memory_mib.unwrap_or_default());
            memory_mib += self.cache_mib(application);
            storage_mib += self.database_storage_mib(application) + spec.member_storage_mib();
        }

        let databases = self.database_count(scope);
        let machines = within(&self.machines, scope).map(|machine| machine.status.requested);
        let volumes = within(&self.volumes, scope).map(|volume| volume.status.requested);
        let snapshots = within(&self.snapshots, scope).map(|snapshot| snapshot.status.requested);

        machines
            .chain(volumes)
            .chain(snapshots)
            .chain(within(&self.disk_backups, scope).map(|backup| backup.status.requested))
            .chain(self.applications_in(scope).flat_map(|application| {
                [
                    Self::bucket_storage(application, self.buckets.get(application.id())),
                    Self::bucket_storage(
                        application,
                        self.replicated_volumes.get(application.id()),
                    ),
                ]
            }))
            .chain([Allocation {
                cpu: cpu_millis.div_ceil(1_000),
                memory_mib,
                storage_gib: storage_mib.div_ceil(1_024),
                databases,
                networks: within(&self.networks, scope).count() as u64,
                floating_addresses: within(&self.floating_addresses, scope).count() as u64,
                load_balancers: within(&self.load_balancers, scope).count() as u64,
                ..Allocation::default()
            }])
            .sum()
    }

    /// The units of the application with the id `application`.
    pub(crate) fn units_of<'a>(
        &'a self,
        scope: &'a Scope,
        application: &'a str,
    ) -> impl Iterator<Item = &'a Object<UnitSpec>> {
        within(&self.units, scope).filter(move |unit| unit.spec.application.as_str() == application)
    }

    /// The storage that an application's databases reserve, in MiB: the size limit, once for each replica of each unit.
    fn database_storage_mib(&self, application: &Object<ApplicationSpec>) -> u64 {
        let spec = &application.spec;
        let Some(size_mib) = spec.database_options.size_mib else {
            return 0;
        };

        let mut replicas: usize = self
            .units_of(application.scope(), application.id())
            .map(|unit| unit.spec.replicas.len())
            .sum();
        if replicas == 0 && spec.database {
            // The unit is about to be created.
            replicas = spec.data_centers.len();
        }

        replicas as u64 * u64::from(size_mib)
    }

    /// The storage that an application's bucket or volume reserves, from its declaration until it is purged.
    fn bucket_storage<K: BucketBacked>(
        application: &Object<ApplicationSpec>,
        stored: Option<&Arc<Object<K>>>,
    ) -> Allocation {
        let spec = K::declared_by(application).or(stored.map(|bucket| bucket.spec));
        let usage = stored.and_then(|bucket| bucket.status.usage);

        Allocation::storage(spec.map_or(0, |spec| spec.storage_gib(usage)))
    }

    /// The resource limits that a tenant, project or environment declares. An unknown scope has no limits.
    pub fn quota(&self, scope: &Scope) -> Quota {
        let id = scope.id();
        let quota = match scope.level() {
            ScopeLevel::Tenant => self.tenants.get(&id).map(|tenant| tenant.spec.quota),
            ScopeLevel::Project => self.projects.get(&id).map(|project| project.spec.quota),
            _ => self
                .environments
                .get(&id)
                .map(|environment| environment.spec.quota),
        };

        quota.unwrap_or_default()
    }

    /// The number of databases that count toward a scope's quota: the scope's units, and one for each application that
    /// declares a database but has no unit yet. If a tenant has a share in an application outside the tenant, each unit
    /// of that application also counts as a whole database.
    fn database_count(&self, scope: &Scope) -> u64 {
        let unit_count = |application: &Object<ApplicationSpec>| {
            self.units_of(application.scope(), application.id()).count()
        };

        let own = within(&self.units, scope).count();
        let pending = self
            .applications_in(scope)
            .filter(|application| application.spec.database && unit_count(application) == 0)
            .count();
        let shared: usize = self
            .tenants
            .get(scope.as_str())
            .into_iter()
            .flat_map(|tenant| tenant.spec.shares.keys())
            .filter_map(|path| self.applications.get(&Scope::PLATFORM.resolve_id(path)?))
            .filter(|application| !scope.contains(application.scope()))
            .map(|application| unit_count(application))
            .sum();

        (own + pending + shared) as u64
    }

    /// The total resources that are requested of a pool. Each resource counts once, in the pool that its record names.
    ///
    /// Resources on cluster members that are down are excluded, because the pool's capacity excludes those members too.
    /// Their disks still count if the storage is shared.
    pub fn allocated(&self, pool: &str) -> Allocation {
        let has_shared_storage = self.has_shared_storage(pool);
        self.workloads()
            .filter(|(_, _, status)| status.pool == pool)
            .map(
                |(_, _, status)| match (self.is_host_down(status), has_shared_storage) {
                    (false, _) => status.requested,
                    (true, true) => Allocation::storage(status.requested.storage_gib),
                    (true, false) => Allocation::default(),
                },
            )
            .sum()
    }

    /// Whether the Incus cluster member that holds a resource, such as a machine, is offline or fenced. False if the
    /// member is not known.
    pub fn is_host_down(&self, status: &ProvisionStatus) -> bool {
        self.pools
            .get(&status.pool)
            .and_then(|pool| pool.status.members.get(status.member.as_ref()?))
            .is_some_and(|state| state.is_down())
    }

    /// Whether every host of the pool reaches all of the pool's disks, so that a disk never has to be copied.
    pub fn has_shared_storage(&self, pool: &str) -> bool {
        let pool = self.pools.get(pool);
        pool.is_some_and(|pool| pool.status.shared_storage)
    }

    /// The volumes that a machine should mount.
    pub fn attached_volumes<'a>(
        &'a self,
        machine: &'a str,
    ) -> impl Iterator<Item = &'a Object<VolumeSpec>> {
        let stored = self.machines.get(machine).into_iter();
        stored
            .flat_map(|machine| within(&self.volumes, machine.scope()))
            .filter(move |volume| {
                volume.spec.machine() == Some(machine) && volume.metadata.deleted_at.is_none()
            })
    }
}
