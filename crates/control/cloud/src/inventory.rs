//! Loads only the part of the cloud inventory on which a write depends, so that other tenants' writes neither slow that
//! write down nor force a retry.

use dujiang_api::application::ApplicationSpec;
use dujiang_api::host::HostSpec;
use dujiang_api::service::ServiceSpec;
use dujiang_api::storage::bucket::BucketSpec;
use dujiang_api::storage::replicated_volume::ReplicatedVolumeSpec;
use dujiang_api::unit::UnitSpec;
use dujiang_api::{Document, Kind as _};
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::{Reader, Record};
use dujiang_control_core::error::ApiResult;
use dujiang_iaas::Inventory;
use dujiang_iaas::kinds::{
    Endpoint, EnvironmentSpec, FlowRuleSpec, ProjectSpec, TenantSpec, ZoneSpec,
};
use dujiang_types::{Scope, ScopeLevel};

/// The kinds that consume no capacity of a pool. Admission therefore loads these resources only for the tenant
/// concerned.
const HOSTED_KINDS: [&str; 5] = [
    ApplicationSpec::PLURAL,
    ServiceSpec::PLURAL,
    BucketSpec::PLURAL,
    ReplicatedVolumeSpec::PLURAL,
    UnitSpec::PLURAL,
];

struct Loader<'a> {
    reader: &'a Reader,
    inventory: Inventory,
}

impl Loader<'_> {
    fn load_key(&mut self, key: &str) {
        if let Some(resource) = self.reader.record(key).and_then(Record::decoded) {
            self.inventory.share(resource);
        }
    }

    fn load(&mut self, plurals: &[&str], scope: &Scope) {
        for plural in plurals {
            for resource in self
                .reader
                .records_in(plural, scope)
                .filter_map(Record::decoded)
            {
                self.inventory.share(resource);
            }
        }
    }

    /// Loads what counts toward a tenant's quota, which includes the units of the applications that it shares.
    fn load_tenant(&mut self, tenant: &Scope) {
        self.load(Inventory::KINDS, tenant);

        let reader = self.reader;
        let definition = reader.get::<TenantSpec>(&tenant.id());
        for id in definition
            .into_iter()
            .flat_map(|tenant| shared_ids(&tenant.spec))
        {
            if let Some(application) = reader.get::<ApplicationSpec>(&id) {
                self.load(&HOSTED_KINDS, application.scope());
            }
        }
    }

    /// Loads the tenants whose quota of databases a new unit can exceed. Without such a quota, no unit is read.
    fn load_for_unit(&mut self, unit: &Document) {
        for key in unit.scope().lineage().filter_map(|scope| scope.key()) {
            self.load_key(&key);
        }
        if unit
            .scope()
            .lineage()
            .any(|scope| self.inventory.quota(&scope).databases.is_some())
        {
            self.load_tenant(&unit.scope().truncate(ScopeLevel::Tenant));
        }

        let reader = self.reader;
        for tenant in reader.list::<TenantSpec>() {
            if tenant.spec.quota.databases.is_some()
                && shared_ids(&tenant.spec).any(|id| unit.spec["application"] == id)
            {
                self.load_tenant(&tenant.inner_scope());
            }
        }
    }
}

fn shared_ids(tenant: &TenantSpec) -> impl Iterator<Item = String> {
    tenant
        .shares
        .keys()
        .filter_map(|path| Scope::PLATFORM.resolve_id(path))
}

/// Loads the inventory of all tenants from the cache: every cloud resource, such as pools, machines and networks. For
/// the admission of one write, [`inventory_for`] loads less.
pub(crate) async fn inventory(cluster: &Cluster) -> ApiResult<Inventory> {
    let reader = &cluster.cache.read().await?;
    let mut loader = Loader {
        reader,
        inventory: Inventory::default(),
    };
    loader.load(Inventory::KINDS, &Scope::PLATFORM);

    Ok(loader.inventory)
}

/// Loads the cloud resources that admission needs in order to check a write or deletion of `resource`, such as those
/// that count toward its tenant's quota. Unrelated resources are left out, so that changes to them do not force a
/// retry.
pub(crate) fn inventory_for(reader: &Reader, resource: &Document) -> Inventory {
    let mut loader = Loader {
        reader,
        inventory: Inventory::default(),
    };
    let tenant = resource.inner_scope().truncate(ScopeLevel::Tenant);
    let stays_in_tenant = match &*resource.kind {
        ApplicationSpec::KIND | ProjectSpec::KIND => true,
        EnvironmentSpec::KIND => resource.spec["template"].is_null(),
        _ => false,
    };

    if resource.kind == UnitSpec::KIND {
        loader.load_for_unit(resource);
    } else if resource.kind == TenantSpec::KIND || tenant.is_platform() {
        loader.load(Inventory::KINDS, &Scope::PLATFORM);
    } else if stays_in_tenant {
        loader.load(&[ZoneSpec::PLURAL, HostSpec::PLURAL], &Scope::PLATFORM);
        loader.load_tenant(&tenant);
    } else {
        // Capacity, subnets and flows involve all tenants.
        for plural in Inventory::KINDS
            .iter()
            .filter(|plural| !HOSTED_KINDS.contains(plural))
        {
            loader.load(&[plural], &Scope::PLATFORM);
        }
        loader.load_tenant(&tenant);
    }

    // The source of a rule may be another tenant's application.
    if resource.kind == FlowRuleSpec::KIND
        && let Some(from) = resource.spec["from"].as_str()
        && let Some(id) = Endpoint::parse(resource.scope(), from).and_then(|source| source.id())
    {
        loader.load_key(&ApplicationSpec::key(&id));
    }

    loader.inventory
}
