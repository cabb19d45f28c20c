//! The flow policy: traffic is allowed within an environment, and otherwise only by a flow rule.
//!
//! [`check`] explains the policy for one connection, and [`acl`] compiles it for one network.

use std::collections::BTreeSet;
use std::fmt;
use std::net::Ipv4Addr;

use dujiang_api::validation::join;
use dujiang_api::{Object, tenancy};
use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::inventory::{Inventory, within};
use crate::kinds::{FlowRuleSpec, NetworkSpec, Protocol, ProvisionStatus, is_ready, network_of};

/// The direction of traffic relative to a network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Direction {
    /// Into it.
    Ingress,
    /// Out of it.
    Egress,
}

/// Traffic that a network's ACL allows. Everything else is rejected, except the replies of allowed connections.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct AclRule {
    /// The direction.
    pub direction: Direction,
    /// The source addresses.
    pub source: Ipv4Net,
    /// The destination addresses.
    pub destination: Ipv4Net,
    /// The protocol and destination ports; `None` for all traffic.
    pub service: Option<(Protocol, BTreeSet<u16>)>,
}

impl fmt::Display for AclRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let direction = if self.direction == Direction::Ingress {
            "ingress"
        } else {
            "egress"
        };
        write!(f, "{direction} {} -> {}", self.source, self.destination)?;
        self.service
            .iter()
            .try_for_each(|(protocol, ports)| write!(f, " {protocol} {}", join(ports)))
    }
}

/// The subnet of a network, or the /32 of a machine.
pub fn address_of(status: &ProvisionStatus) -> Option<Ipv4Net> {
    let address = status.address.as_ref()?;
    address
        .parse()
        .ok()
        .or_else(|| address.parse::<Ipv4Addr>().ok().map(Ipv4Net::from))
}

/// The gateway of a subnet: its first host address.
pub fn gateway(subnet: Ipv4Net) -> Ipv4Addr {
    subnet.hosts().next().unwrap_or(subnet.addr())
}

/// The addresses of an environment, machine or external system; `None` if it does not exist or is deleted.
pub fn resolve(inventory: &Inventory, name: &str) -> Option<Vec<Ipv4Net>> {
    let environment = inventory
        .environment_of(name)
        .filter(|environment| environment.metadata.deleted_at.is_none())?
        .name();
    let is_environment = environment == name;
    let external = within(&inventory.external_systems, environment)
        .filter(|system| is_environment || system.name() == name);
    let mut addresses: Vec<Ipv4Net> = external.map(|system| system.spec.address.into()).collect();

    if is_environment {
        addresses.extend(
            within(&inventory.networks, name).filter_map(|network| address_of(&network.status)),
        );
        return Some(addresses);
    }

    let machine = inventory
        .machines
        .get(name)
        .filter(|machine| inventory.is_live(&machine.metadata));
    addresses.extend(machine.and_then(|machine| address_of(&machine.status)));
    (!addresses.is_empty()).then_some(addresses)
}

/// The rules whose source is still the environment that they were approved for.
fn active_rules(inventory: &Inventory) -> impl Iterator<Item = &Object<FlowRuleSpec>> {
    inventory
        .flow_rules
        .values()
        .map(AsRef::as_ref)
        .filter(|rule| {
            inventory
                .environment_of(&rule.spec.from)
                .is_some_and(|source| source.metadata.uid == rule.status.from_uid)
        })
}

/// Compiles the ACL of a network.
pub fn acl(inventory: &Inventory, network: &Object<NetworkSpec>) -> BTreeSet<AclRule> {
    let mut rules = BTreeSet::new();
    let environment = tenancy::environment(network.name()).unwrap_or_default();
    let Some(subnet) = address_of(&network.status) else {
        return rules;
    };

    let mut allow = |from: &str, to: &str, service: Option<(Protocol, BTreeSet<u16>)>| {
        let [sources, destinations] =
            [from, to].map(|name| resolve(inventory, name).unwrap_or_default());
        for (&source, &destination) in sources
            .iter()
            .flat_map(|from| destinations.iter().map(move |to| (from, to)))
        {
            for (direction, local) in [
                (Direction::Egress, source),
                (Direction::Ingress, destination),
            ] {
                if subnet.contains(&local) {
                    rules.insert(AclRule {
                        direction,
                        source,
                        destination,
                        service: service.clone(),
                    });
                }
            }
        }
    };

    allow(environment, environment, None);
    for FlowRuleSpec {
        from,
        to,
        protocol,
        ports,
        ..
    } in active_rules(inventory).map(|rule| &rule.spec)
    {
        if [from, to]
            .into_iter()
            .any(|name| tenancy::is_within(name, environment))
        {
            allow(from, to, Some((*protocol, ports.clone())));
        }
    }

    rules
}

/// The policy's decision about a connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FlowVerdict {
    /// Whether the policy allows it.
    pub allowed: bool,
    /// The flow rule that allows it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rule: Option<String>,
    /// The explanation.
    pub reason: String,
    /// Whether the engines were observed to have the current ACLs for both ends. False if neither end is in a pool.
    pub enforced: bool,
}

/// Decides on a connection between two environments, machines or external systems. Fails if one does not exist.
pub fn check(
    inventory: &Inventory,
    from: &str,
    to: &str,
    protocol: Protocol,
    port: u16,
) -> Result<FlowVerdict, String> {
    let environment = |name: &str| {
        let environment = resolve(inventory, name).and(inventory.environment_of(name));
        environment
            .ok_or_else(|| format!("{name} is not an environment, machine or external system"))
    };
    let source = environment(from)?;
    let destination = environment(to)?;
    let matches =
        |pattern: &str, name: &str| pattern == name || tenancy::environment(name) == Some(pattern);

    let rule = active_rules(inventory).find(|Object::<FlowRuleSpec> { spec, .. }| {
        matches(&spec.from, from)
            && matches(&spec.to, to)
            && spec.protocol == protocol
            && spec.ports.contains(&port)
    });
    let is_internal = source.name() == destination.name();
    let reason = match rule {
        _ if is_internal => format!("both are in the environment {}", source.name()),
        Some(rule) => format!("flow rule {} allows it: {}", rule.name(), rule.spec.reason),
        None => format!(
            "no flow rule allows {protocol} port {port} from {} in {} to {} in {}",
            from, source.spec.zone, to, destination.spec.zone
        ),
    };

    let is_current = |network: &Object<NetworkSpec>| {
        is_ready(&network.status.conditions)
            && acl(inventory, network)
                .iter()
                .map(ToString::to_string)
                .eq(network.status.acl.iter().cloned())
    };
    let networks: Vec<_> = [from, to]
        .into_iter()
        .flat_map(|name| networks_of(inventory, name))
        .collect();

    Ok(FlowVerdict {
        allowed: is_internal || rule.is_some(),
        rule: rule
            .filter(|_| !is_internal)
            .map(|rule| rule.name().to_owned()),
        reason,
        enforced: !networks.is_empty() && networks.into_iter().all(is_current),
    })
}

/// The networks of an environment, or the network of a machine.
fn networks_of<'a>(inventory: &'a Inventory, name: &str) -> Vec<&'a Object<NetworkSpec>> {
    match inventory.machines.get(name) {
        Some(machine) => inventory
            .networks
            .get(&network_of(machine))
            .map(AsRef::as_ref)
            .into_iter()
            .collect(),
        None if inventory.environments.contains_key(name) => {
            within(&inventory.networks, name).collect()
        }
        None => Vec::new(),
    }
}
