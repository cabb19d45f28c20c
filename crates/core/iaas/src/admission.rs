//! The admission rules that span resources: catalog, placement and quota.
//!
//! The API server calls [`admit`] and [`admit_deletion`] in a serializable transaction, so two requests cannot both take the last
//! unit of a quota, an address or a host.

use dujiang_api::resource::finalizers::RETENTION_FINALIZER;
use dujiang_api::unit::UnitSpec;
use dujiang_api::{ConditionStatus, Document, Kind, Object, Resource};
use dujiang_types::scope::is_name;
use dujiang_types::validation::join;
use dujiang_types::{Code, Problem, Scope, ScopeLevel};
use jiff::Timestamp;

use crate::allocation::{Allocation, Quota};
use crate::backups::{self, Disk};
use crate::frontend::Frontend;
use crate::inventory::{Inventory, within};
use crate::kinds::{
    DEFAULT_NETWORK, DNS_DOMAIN, DiskBackupSpec, Endpoint, EnvironmentSpec, ExternalSystemSpec,
    FloatingAddressSpec, FlowRuleSpec, ImageSpec, LoadBalancerSpec, MachineSpec, NetworkSpec,
    PoolSpec, PriceListSpec, ProjectSpec, ProvisionState, ProvisionStatus, SnapshotSpec,
    TenantSpec, VolumeSpec, network_of, set_ready,
};
use crate::placement::{self, Needs};
use crate::rejection::{invalid, rejected};
use crate::{applications, lineage, network_admission};

/// The per-tenant limit that applies separately to the number of projects, the number of environments, and the number
/// of resources in environments.
const PER_TENANT_MAX: usize = 5_000;

const FINALIZED_KINDS: [&str; 9] = [
    MachineSpec::KIND,
    VolumeSpec::KIND,
    SnapshotSpec::KIND,
    DiskBackupSpec::KIND,
    NetworkSpec::KIND,
    FloatingAddressSpec::KIND,
    LoadBalancerSpec::KIND,
    EnvironmentSpec::KIND,
    ImageSpec::KIND,
];

/// The result of admitting a write of a cloud resource: the completed resource, any further resources to create with
/// it, and whether the write needs extra approval.
#[derive(Debug)]
pub struct Admitted {
    /// The admitted resource, with the labels, the finalizer and the placement that admission has added.
    pub document: Document,
    /// Resources to create in the same transaction: a default network, or a template's machines.
    pub created: Vec<Document>,
    /// Whether the resource is a flow rule between zones or tenants. Such a rule needs approval even in a zone that
    /// otherwise needs none.
    pub crosses_boundary: bool,
}

/// Applies the cloud's admission rules to a validated creation or update: checks the catalog and the quotas, and
/// assigns a pool and addresses. Returns the resources to store, and stores nothing itself. `new_uid` generates the
/// UIDs of implied resources, such as a default network.
///
/// # Errors
/// `quota.exceeded`, `capacity.exhausted`, `operation.rejected` or `request.invalid`.
pub fn admit(
    inventory: &Inventory,
    new: &Document,
    old: Option<&Document>,
    now: Timestamp,
    new_uid: &mut (dyn FnMut() -> String + Send),
) -> Result<Admitted, Problem> {
    let mut plan = Plan {
        inventory: inventory.clone(),
        created: Vec::new(),
        now,
        new_uid,
    };
    let document = plan.add(new.clone(), old)?;

    // A unit counts toward the quota of every tenant that shares its application.
    let own = new.inner_scope();
    let mut scopes: Vec<Scope> = own.lineage().collect();
    if new.kind == UnitSpec::KIND {
        scopes.extend(
            inventory
                .tenants
                .values()
                .map(|tenant| tenant.inner_scope()),
        );
    }

    for scope in &scopes {
        if let Some(violation) = plan
            .inventory
            .quota(scope)
            .violation(inventory.used(scope), plan.inventory.used(scope))
        {
            let remedy =
                "delete resources, which count until they are purged, or ask for a higher quota";
            // A tenant can read this message in its application's status, so it must not name another tenant. The
            // built-in tenant administers the shares, and may see the name.
            let detail = if scope.contains(&own) || own.is_built_in() {
                format!("{scope} is over quota for {violation}; {remedy}")
            } else {
                "a tenant that shares the application is over quota; ask an administrator"
                    .to_owned()
            };
            return Err(Problem::new(Code::QuotaExceeded, detail));
        }
    }

    let crosses_boundary = crosses_boundary(&plan.inventory, &document);
    Ok(Admitted {
        document,
        created: plan.created,
        crosses_boundary,
    })
}

/// Checks that a resource may be deleted: nothing that depends on it may remain. In a zone with approval, an
/// environment must be empty, so that the deletion of each resource is approved separately.
pub fn admit_deletion(
    inventory: &Inventory,
    old: &Document,
    now: Timestamp,
) -> Result<(), Problem> {
    let name = old.name();
    let scope = &old.inner_scope();
    let approval = inventory
        .zone_of(scope)
        .is_none_or(|zone| zone.spec.approval);
    let dependents: Vec<&str> = match &*old.kind {
        NetworkSpec::KIND => {
            let live = within(&inventory.machines, scope)
                .filter(|machine| inventory.is_live(&machine.metadata));
            let frontends = Frontend::all(inventory, scope)
                .into_iter()
                .filter(|frontend| frontend.is_in(old.id()) && inventory.is_live(frontend.metadata))
                .map(|frontend| frontend.metadata.name.as_str());
            live.filter(|machine| network_of(machine) == old.id())
                .map(Resource::name)
                .chain(frontends)
                .collect()
        }

        EnvironmentSpec::KIND if approval => inventory
            .contents(scope)
            .into_iter()
            .filter(|metadata| metadata.deleted_at.is_none())
            .map(|metadata| metadata.name.as_str())
            .collect(),
        PoolSpec::KIND => inventory
            .workloads()
            .filter(|(.., status)| status.pool == name)
            .map(|(_, metadata, _)| metadata.name.as_str())
            .collect(),
        PriceListSpec::KIND
            if inventory
                .price_lists
                .get(name)
                .is_some_and(|price_list| price_list.spec.effective_from <= now) =>
        {
            return Err(rejected(format!(
                "{name} has taken effect; add a later price list to change prices"
            )));
        }
        _ => Vec::new(),
    };

    if !dependents.is_empty() {
        return Err(rejected(format!(
            "{name} is in use by {}; delete those first",
            join(dependents.iter().take(10))
        )));
    }

    Ok(())
}

fn crosses_boundary(inventory: &Inventory, new: &Document) -> bool {
    let rule = inventory.flow_rules.get(new.id());
    new.kind == FlowRuleSpec::KIND
        && rule.is_some_and(|rule| {
            rule.status.from_zone != rule.status.to_zone
                || Endpoint::of_rule(rule)
                    .is_none_or(|(from, to)| from.environment.tenant() != to.environment.tenant())
        })
}

/// The working state of one admission: a copy of the cloud's inventory as it will be after the write, and the further
/// resources that the write creates.
struct Plan<'a> {
    inventory: Inventory,
    created: Vec<Document>,
    now: Timestamp,
    new_uid: &'a mut (dyn FnMut() -> String + Send),
}

type Rule<'a, K> = fn(&mut Plan<'a>, &mut Object<K>, Option<&Object<K>>) -> Result<(), Problem>;

impl<'a> Plan<'a> {
    fn add(&mut self, mut new: Document, old: Option<&Document>) -> Result<Document, Problem> {
        self.set_metadata(&mut new, old)?;
        applications::admit(&self.inventory, &mut new, old)?;
        if old.is_none() {
            network_admission::endpoint_name(&self.inventory, &new)?;
        }

        if old.is_none_or(|old| old.spec != new.spec) {
            new = match &*new.kind {
                MachineSpec::KIND => self.apply(&new, old, Self::machine)?,
                VolumeSpec::KIND => self.apply(&new, old, Self::volume)?,
                SnapshotSpec::KIND => self.apply(&new, old, Self::snapshot)?,
                DiskBackupSpec::KIND => {
                    self.apply::<DiskBackupSpec>(&new, old, |plan, backup, _| {
                        backups::admit(&plan.inventory, backup, plan.now)
                    })?
                }
                NetworkSpec::KIND => self.apply(&new, old, Self::network)?,
                FloatingAddressSpec::KIND => self.apply(&new, old, Self::floating_address)?,
                LoadBalancerSpec::KIND => self.apply(&new, old, Self::load_balancer)?,
                FlowRuleSpec::KIND => self.apply::<FlowRuleSpec>(&new, old, |plan, rule, _| {
                    network_admission::flow_rule(&plan.inventory, rule)
                })?,
                ExternalSystemSpec::KIND => {
                    self.apply::<ExternalSystemSpec>(&new, old, |plan, system, _| {
                        network_admission::external_system(&plan.inventory, &system.spec)
                    })?
                }
                PoolSpec::KIND => self.apply::<PoolSpec>(&new, old, |plan, pool, _| {
                    network_admission::pool(&plan.inventory, &pool.spec)
                })?,
                EnvironmentSpec::KIND => self.apply(&new, old, Self::environment)?,
                TenantSpec::KIND => self.apply(&new, old, Self::tenant)?,
                PriceListSpec::KIND => self.apply(&new, old, Self::price_list)?,
                _ => new,
            };
        }

        self.inventory.insert(&new);
        Ok(new)
    }

    fn apply<K: Kind>(
        &mut self,
        new: &Document,
        old: Option<&Document>,
        rule: Rule<'a, K>,
    ) -> Result<Document, Problem> {
        let corrupt = |error| {
            Problem::new(
                Code::Internal,
                format!("{} is corrupt: {error}", new.name()),
            )
        };
        let mut typed = new.typed().map_err(corrupt)?;
        let old = old.map(Document::typed).transpose().map_err(corrupt)?;
        rule(self, &mut typed, old.as_ref())?;

        Ok(typed.to_document())
    }

    /// Creates an additional resource that the request implies, such as a default network or a template's machine.
    fn create<K: Kind>(&mut self, scope: &Scope, name: &str, spec: K) -> Result<(), Problem> {
        if !is_name(name) || dujiang_types::ids::check_name(&scope.id_of(name)).is_err() {
            return Err(invalid(
                "spec.template",
                format!("{name:?} is not a valid name"),
            ));
        }

        let status = spec.initial_status(self.now);
        let mut resource = Resource::new(name, spec, status).in_scope(scope);
        resource.metadata.uid = (self.new_uid)();
        resource.metadata.created_at = Some(self.now);

        let document = self.add(resource.to_document(), None)?;
        self.created.push(document);
        Ok(())
    }

    /// Sets the finalizer and the labels that clients cannot choose, and rejects writes to deleted resources.
    fn set_metadata(&self, new: &mut Document, old: Option<&Document>) -> Result<(), Problem> {
        let name = new.name().to_owned();
        let is_scope =
            [TenantSpec::KIND, ProjectSpec::KIND, EnvironmentSpec::KIND].contains(&&*new.kind);
        let is_content = [FlowRuleSpec::KIND, ExternalSystemSpec::KIND].contains(&&*new.kind)
            || FINALIZED_KINDS[..7].contains(&&*new.kind);
        if FINALIZED_KINDS.contains(&&*new.kind) {
            new.metadata.finalizers = [RETENTION_FINALIZER.to_owned()].into();
        } else if is_scope || is_content {
            new.metadata.finalizers.clear();
        }

        if !is_scope && !is_content {
            return Ok(());
        }

        if !self.inventory.is_live(&new.metadata) {
            let remedy = "restore it with `dujiang undelete`, or wait until it is purged";
            return Err(rejected(format!(
                "{name} or its environment is deleted; {remedy}"
            )));
        }

        let tenant = &new.inner_scope().truncate(ScopeLevel::Tenant);
        let counts = [
            self.inventory.contents(tenant).len(),
            within(&self.inventory.environments, tenant).count(),
            within(&self.inventory.projects, tenant).count(),
        ];

        if old.is_none() && counts.iter().any(|count| *count >= PER_TENANT_MAX) {
            return Err(Problem::new(
                Code::QuotaExceeded,
                format!("{tenant} has {PER_TENANT_MAX} resources; delete some"),
            ));
        }

        // An owner reference could keep an administrator from deleting a catalog entry.
        new.metadata.owners.clear();

        let zone = if is_content {
            Some(self.inventory.zone_name(new.scope()))
        } else {
            new.spec["zone"].as_str()
        };
        match zone {
            Some(zone) => new
                .metadata
                .labels
                .insert("zone".to_owned(), zone.to_owned()),
            None => new.metadata.labels.remove("zone"),
        };

        Ok(())
    }

    fn zone(&self, scope: &Scope) -> String {
        self.inventory.zone_name(scope).to_owned()
    }

    /// Returns the status of the machine or volume to which the spec field `field` refers. Fails with an error for that
    /// field if the resource is missing or deleted.
    fn live(&self, field: &str, plural: &str, name: &str) -> Result<ProvisionStatus, Problem> {
        let found = self
            .inventory
            .workload(plural, name)
            .filter(|(metadata, _)| self.inventory.is_live(metadata));
        found
            .map(|(_, status)| status.clone())
            .ok_or_else(|| invalid(field, format!("{name} is deleted")))
    }

    /// Sets the amounts that a resource requests to `requested`, and fails if the resource's pool has no room for the
    /// increase. Also marks the resource as not ready until the engine has applied the change.
    fn reserve(
        &self,
        status: &mut ProvisionStatus,
        requested: Allocation,
        machine: Option<&MachineSpec>,
    ) -> Result<(), Problem> {
        let before = std::mem::replace(&mut status.requested, requested);
        let allocation = Allocation {
            cpu: requested.cpu.saturating_sub(before.cpu),
            memory_mib: requested.memory_mib.saturating_sub(before.memory_mib),
            ..Allocation::storage(requested.storage_gib.saturating_sub(before.storage_gib))
        };

        if allocation != Allocation::default() {
            placement::require_pool(
                &self.inventory,
                &status.pool,
                &Needs {
                    allocation,
                    machine,
                    data_center: None,
                },
            )?;
        }

        if status.state == ProvisionState::Failed {
            status.state = ProvisionState::Pending;
        }

        set_ready(
            &mut status.conditions,
            ConditionStatus::False,
            "waiting for the engine",
            self.now,
        );
        Ok(())
    }

    fn machine(
        &mut self,
        new: &mut Object<MachineSpec>,
        old: Option<&Object<MachineSpec>>,
    ) -> Result<(), Problem> {
        let zone = self.zone(new.scope());
        let spec = new.spec.clone();
        let catalog = self
            .inventory
            .zones
            .get(&zone)
            .map(|zone| zone.spec.clone());
        let (flavors, images) = catalog.map_or_default(|catalog| (catalog.flavors, catalog.images));
        let is_offered =
            flavors.contains(&spec.flavor) || old.is_some_and(|old| old.spec.flavor == spec.flavor);

        let flavor = if is_offered {
            self.inventory.flavors.get(&spec.flavor)
        } else {
            None
        };
        let not_offered = |field, name: &str, offered| {
            invalid(
                field,
                format!(
                    "{zone} does not offer {name}; choose from [{}]",
                    join(offered)
                ),
            )
        };

        let requested = flavor
            .ok_or_else(|| not_offered("spec.flavor", &spec.flavor, &flavors))?
            .spec
            .allocation();
        if requested.storage_gib < new.status.requested.storage_gib {
            let message = format!(
                "the disk cannot shrink from {} GiB",
                new.status.requested.storage_gib
            );
            return Err(invalid("spec.flavor", message));
        }

        if old.is_none() {
            new.status.origin = backups::admit_restore(
                &self.inventory,
                Disk::of_machine(new),
                requested.storage_gib,
            )?;
            new.status.confirmed_stopped = true;
        }
        lineage::admit_power(&self.inventory, new)?;

        if old.is_some() {
            return self.reserve(&mut new.status, requested, None);
        }

        if let Some(name) = &spec.image {
            let image = if images.contains(name) {
                self.inventory.images.get(name)
            } else {
                None
            };
            if image
                .ok_or_else(|| not_offered("spec.image", name, &images))?
                .spec
                .kind
                != spec.kind
            {
                return Err(invalid(
                    "spec.type",
                    format!("does not match the type of image {name}"),
                ));
            }
        }

        self.place_machine(new, requested)
    }

    /// Chooses the network, pool and address of a new machine.
    fn place_machine(
        &mut self,
        new: &mut Object<MachineSpec>,
        requested: Allocation,
    ) -> Result<(), Problem> {
        let zone = self.zone(new.scope());
        let spec = new.spec.clone();
        let name = network_of(new);
        if spec.network.is_none() && !self.inventory.networks.contains_key(&name) {
            let needs = Needs {
                allocation: requested,
                machine: Some(&spec),
                data_center: None,
            };
            let data_center = Some(
                placement::choose_pool(&self.inventory, &zone, &needs)?
                    .spec
                    .data_center
                    .clone(),
            );
            self.create(
                new.scope(),
                DEFAULT_NETWORK,
                NetworkSpec {
                    data_center,
                    subnet: None,
                },
            )?;
        }

        let network = self
            .inventory
            .networks
            .get(&name)
            .filter(|network| self.inventory.is_live(&network.metadata));
        let network = network.ok_or_else(|| {
            invalid(
                "spec.network",
                format!("network {name} does not exist or is deleted"),
            )
        })?;
        new.status.pool.clone_from(&network.status.pool);
        new.status.address = Some(placement::free_address(&self.inventory, network)?);
        new.status.dns_name = Some(format!("{}.{DNS_DOMAIN}", new.id()));
        self.reserve(&mut new.status, requested, Some(&spec))?;
        new.status.member = placement::exclusive_member(&self.inventory, new)?;

        Ok(())
    }

    fn volume(
        &mut self,
        new: &mut Object<VolumeSpec>,
        old: Option<&Object<VolumeSpec>>,
    ) -> Result<(), Problem> {
        if old.is_none() {
            new.status.origin =
                backups::admit_restore(&self.inventory, Disk::of_volume(new), new.spec.size_gib)?;
        }

        let field = "spec.attachment.machine";
        let allocation = Allocation::storage(new.spec.size_gib);
        let machine = new
            .spec
            .machine()
            .map(|name| self.live(field, MachineSpec::PLURAL, name))
            .transpose()?;

        match (machine, old) {
            (Some(machine), None) => new.status.pool = machine.pool,
            (Some(machine), Some(_)) if machine.pool != new.status.pool => {
                return Err(invalid(
                    field,
                    format!(
                        "the volume is in pool {}, and the machine in {}",
                        new.status.pool, machine.pool
                    ),
                ));
            }
            (None, None) => {
                // Beside the environment's machines, if it has any.
                let environment = new.scope();
                new.status.pool =
                    if let Some(network) = within(&self.inventory.networks, environment).next() {
                        network.status.pool.clone()
                    } else {
                        let needs = Needs {
                            allocation,
                            ..Needs::default()
                        };
                        placement::choose_pool(&self.inventory, &self.zone(environment), &needs)?
                            .name()
                            .to_owned()
                    };
            }
            (_, Some(_)) => {}
        }

        if let Some(attachment) = &new.spec.attachment {
            let mut others = self
                .inventory
                .attached_volumes(&attachment.machine)
                .filter(|other| other.name() != new.name());
            if let Some(other) =
                others.find(|other| other.spec.attachment.as_ref() == Some(attachment))
            {
                return Err(invalid(
                    "spec.attachment.path",
                    format!("{} is mounted there", other.name()),
                ));
            }
        }

        self.reserve(&mut new.status, allocation, None)
    }

    fn snapshot(
        &mut self,
        new: &mut Object<SnapshotSpec>,
        _: Option<&Object<SnapshotSpec>>,
    ) -> Result<(), Problem> {
        let (plural, name) = new.spec.source();
        let source = self.live("spec", plural, name)?;
        if source.provisioned.is_none() {
            return Err(rejected(format!(
                "{name} has not been created yet; wait until it is ready"
            )));
        }

        new.status.pool = source.pool;
        self.reserve(
            &mut new.status,
            Allocation::storage(source.requested.storage_gib),
            None,
        )
    }

    fn network(
        &mut self,
        new: &mut Object<NetworkSpec>,
        _: Option<&Object<NetworkSpec>>,
    ) -> Result<(), Problem> {
        network_admission::network(&self.inventory, new)?;
        let requested = Allocation {
            networks: 1,
            ..Allocation::default()
        };
        self.reserve(&mut new.status, requested, None)
    }

    fn floating_address(
        &mut self,
        new: &mut Object<FloatingAddressSpec>,
        _: Option<&Object<FloatingAddressSpec>>,
    ) -> Result<(), Problem> {
        let machines = std::slice::from_ref(&new.spec.machine);
        network_admission::frontend(&self.inventory, "spec.machine", machines, &mut new.status)?;
        let requested = Allocation {
            floating_addresses: 1,
            ..Allocation::default()
        };
        self.reserve(&mut new.status, requested, None)
    }

    fn load_balancer(
        &mut self,
        new: &mut Object<LoadBalancerSpec>,
        _: Option<&Object<LoadBalancerSpec>>,
    ) -> Result<(), Problem> {
        let machines = &new.spec.machines;
        network_admission::frontend(&self.inventory, "spec.machines", machines, &mut new.status)?;
        let requested = Allocation {
            load_balancers: 1,
            ..Allocation::default()
        };
        self.reserve(&mut new.status, requested, None)
    }

    fn environment(
        &mut self,
        new: &mut Object<EnvironmentSpec>,
        old: Option<&Object<EnvironmentSpec>>,
    ) -> Result<(), Problem> {
        if new.spec.expires_at.is_some_and(|expiry| expiry <= self.now) {
            return Err(invalid("spec.expires_at", "is in the past".to_owned()));
        }

        if old.is_some() {
            return Ok(());
        }
        let Some(name) = new.spec.template.as_ref() else {
            return Ok(());
        };

        let unknown = || {
            invalid(
                "spec.template",
                format!("{name} does not exist; see `dujiang get templates`"),
            )
        };
        let template = self
            .inventory
            .templates
            .get(name)
            .ok_or_else(unknown)?
            .spec
            .clone();

        if new.spec.quota == Quota::default() {
            new.spec.quota = template.quota;
        }

        self.inventory.insert(&new.to_document());
        for (name, machine) in template.machines {
            let flavor = machine.flavor;
            let user_data = machine.user_data;
            let kind = self
                .inventory
                .images
                .get(&machine.image)
                .map_or_default(|image| image.spec.kind);
            let spec = MachineSpec {
                flavor,
                image: Some(machine.image),
                kind,
                user_data,
                ..MachineSpec::default()
            };

            self.create(&new.inner_scope(), &name, spec)?;
        }

        Ok(())
    }

    fn tenant(
        &mut self,
        new: &mut Object<TenantSpec>,
        _: Option<&Object<TenantSpec>>,
    ) -> Result<(), Problem> {
        for (application, percent) in &new.spec.shares {
            let others = self
                .inventory
                .tenants
                .values()
                .filter(|other| other.name() != new.name());
            let taken: u64 = others
                .filter_map(|other| other.spec.shares.get(application))
                .map(|share| u64::from(*share))
                .sum();

            if taken + u64::from(*percent) > 100 {
                return Err(invalid(
                    &format!("spec.shares.{application}"),
                    format!("other tenants already pay {taken} %"),
                ));
            }
        }
        Ok(())
    }

    fn price_list(
        &mut self,
        new: &mut Object<PriceListSpec>,
        _: Option<&Object<PriceListSpec>>,
    ) -> Result<(), Problem> {
        if new.spec.effective_from <= self.now && !self.inventory.price_lists.is_empty() {
            return Err(invalid(
                "spec.effective_from",
                "must be in the future, because past usage keeps its price".to_owned(),
            ));
        }
        Ok(())
    }
}
