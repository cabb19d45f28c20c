//! The admission rules for subnets, external addresses and flow rules.

use std::net::Ipv4Addr;

use dujiang_api::application::ApplicationSpec;
use dujiang_api::{Document, Kind as _, Object};
use dujiang_types::{Code, Problem};
use ipnet::Ipv4Net;

use crate::application_flows::database_of;
use crate::flow;
use crate::inventory::{Inventory, within};
use crate::kinds::{
    Endpoint, ExternalSystemSpec, FlowRuleSpec, LoadBalancerSpec, MachineSpec, NetworkSpec,
    PoolSpec, ProvisionStatus, network_of,
};
use crate::machine_flows::obstacle;
use crate::placement::{self, Needs};
use crate::rejection::invalid;

/// The maximum number of networks per environment, each of which adds a rule to every ACL in it.
const NETWORKS_MAX: usize = 8;
const DEFAULT_SUBNET: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(172, 16, 0, 0), 24);

fn refuse<T>(field: &str, message: String) -> Result<T, Problem> {
    Err(invalid(field, message))
}

fn overlap(left: Ipv4Net, right: Ipv4Net) -> bool {
    left.contains(&right) || right.contains(&left)
}

/// Admits a new network, and records its pool, subnet and NAT address in its status. Fails if the environment has too
/// many networks, the subnet overlaps an uplink, or no pool has room.
pub(crate) fn network(inventory: &Inventory, new: &mut Object<NetworkSpec>) -> Result<(), Problem> {
    let environment = new.scope();
    if within(&inventory.networks, environment).count() >= NETWORKS_MAX {
        return Err(Problem::new(
            Code::QuotaExceeded,
            format!("{environment} has {NETWORKS_MAX} networks; delete one"),
        ));
    }

    let subnet = new.spec.subnet.unwrap_or(DEFAULT_SUBNET);
    for pool in inventory.pools.values() {
        let uplink = pool
            .status
            .gateway
            .unwrap_or_else(|| pool.spec.address_range.net())
            .trunc();
        if overlap(subnet, uplink) {
            let message = format!(
                "{subnet} overlaps the uplink {uplink}; create a network with another subnet"
            );
            return refuse("spec.subnet", message);
        }
    }

    let needs = Needs {
        data_center: new.spec.data_center.as_ref(),
        ..Needs::default()
    };
    let pool = placement::choose_pool(inventory, inventory.zone_name(environment), &needs)?;
    new.status.address = Some(subnet.to_string());
    new.status.external_address = Some(placement::free_external_address(inventory, pool.name())?);
    pool.name().clone_into(&mut new.status.pool);

    Ok(())
}

/// Admits a floating address or load balancer: checks that its `machines` exist and are in one network, and records
/// that network and its pool in `status`. A new resource also gets an external address. Errors refer to the spec field
/// `field`.
pub(crate) fn frontend(
    inventory: &Inventory,
    field: &str,
    machines: &[String],
    status: &mut ProvisionStatus,
) -> Result<(), Problem> {
    for id in machines {
        let found = inventory.machines.get(id);
        let Some(machine) = found.filter(|machine| inventory.is_live(&machine.metadata)) else {
            return refuse(field, format!("machine {id} does not exist or is deleted"));
        };

        let network = status.network.get_or_insert_with(|| network_of(machine));
        if *network != network_of(machine) {
            return refuse(
                field,
                format!("machine {id} is not in the network {network}"),
            );
        }
        status.pool.clone_from(&machine.status.pool);
    }

    if status.external_address.is_none() {
        status.external_address = Some(placement::free_external_address(inventory, &status.pool)?);
    }
    Ok(())
}

/// Checks the name of a new application, external system, machine or load balancer. Flow rules refer to their ends by
/// name, so the new resource must neither take over the rules of another resource nor share a name with a load
/// balancer.
pub(crate) fn endpoint_name(inventory: &Inventory, new: &Document) -> Result<(), Problem> {
    let id = new.id();
    let holders = [
        (
            ApplicationSpec::KIND,
            inventory.applications.contains_key(id),
        ),
        (
            ExternalSystemSpec::KIND,
            inventory.external_systems.contains_key(id),
        ),
        (MachineSpec::KIND, inventory.machines.contains_key(id)),
        (
            LoadBalancerSpec::KIND,
            inventory.load_balancers.contains_key(id),
        ),
    ];
    if !holders.iter().any(|(kind, _)| new.kind == *kind) {
        return Ok(());
    }
    let Some((holder, _)) = holders
        .into_iter()
        .find(|(kind, exists)| *exists && new.kind != *kind)
    else {
        return Ok(());
    };

    let is_in_rule = flow::active_rules(inventory, new.scope())
        .into_iter()
        .any(|(_, from, to)| from.id().as_deref() == Some(id) || to.id().as_deref() == Some(id));
    if is_in_rule || holder == LoadBalancerSpec::KIND || new.kind == LoadBalancerSpec::KIND {
        let message = format!(
            "flow rules would confuse it with the {holder} of this name; choose another name"
        );
        return refuse("metadata.name", message);
    }
    Ok(())
}

/// Admits a flow rule: checks that both ends exist, and that the rule is needed and could allow a connection between
/// them. Records the zones of both ends, and the UID of the source's environment, in the rule's status.
pub(crate) fn flow_rule(
    inventory: &Inventory,
    new: &mut Object<FlowRuleSpec>,
) -> Result<(), Problem> {
    let endpoint = |field: &str, text: &str| match Endpoint::parse(new.scope(), text) {
        Some(endpoint) if flow::resolve(inventory, &endpoint).is_some() => Ok(endpoint),
        _ => refuse(
            field,
            format!(
                "{text} is not an environment, application, machine, load balancer or external system"
            ),
        ),
    };

    let from = endpoint("spec.from", &new.spec.from)?;
    let to = endpoint("spec.to", &new.spec.to)?;
    for port in &new.spec.ports {
        if let Some(cause) = obstacle(inventory, &from, &to, new.spec.protocol, *port) {
            return refuse("spec.to", cause.to_owned());
        }
    }

    let opens_only_database =
        new.spec.ports.len() == 1 && database_of(inventory, new, &from, &to).is_some();
    if from.environment == to.environment && !opens_only_database {
        return refuse(
            "spec.from",
            "traffic within an environment needs no rule".to_owned(),
        );
    }

    flow::environment_uid(inventory, &from.environment).clone_into(&mut new.status.from_uid);
    inventory
        .zone_name(&from.environment)
        .clone_into(&mut new.status.from_zone);
    inventory
        .zone_name(&to.environment)
        .clone_into(&mut new.status.to_zone);
    Ok(())
}

/// Rejects an external system whose addresses overlap a pool's range. The system's flow rules would otherwise apply to
/// other tenants' machines.
pub(crate) fn external_system(
    inventory: &Inventory,
    new: &ExternalSystemSpec,
) -> Result<(), Problem> {
    for pool in inventory.pools.values() {
        if overlap(pool.spec.address_range.net(), new.network()) {
            return refuse("spec.address", format!("belongs to pool {}", pool.name()));
        }
    }
    Ok(())
}

/// Rejects a pool whose address range overlaps an external system. This check is the counterpart of
/// [`external_system`].
pub(crate) fn pool(inventory: &Inventory, new: &PoolSpec) -> Result<(), Problem> {
    let systems = inventory
        .external_systems
        .values()
        .map(|system| (system.spec.network(), system.path()));
    for (addresses, owner) in systems {
        if overlap(new.address_range.net(), addresses) {
            return refuse(
                "spec.address_range",
                format!("overlaps {addresses} of {owner}"),
            );
        }
    }
    Ok(())
}
