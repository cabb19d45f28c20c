//! The flow policy: traffic is allowed within an environment, and otherwise only by a flow rule.
//!
//! [`check`] explains the policy for one connection, and [`acl`] compiles it for one network.

use std::collections::BTreeSet;
use std::fmt;
use std::net::Ipv4Addr;

use dujiang_api::validation::join;
use dujiang_api::{Code, Object, Problem, Scope};
use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::inventory::{Inventory, within};
use crate::kinds::{
    Endpoint, FlowRuleSpec, NetworkSpec, Protocol, ProvisionStatus, is_ready, network_of,
};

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
pub fn resolve(inventory: &Inventory, endpoint: &Endpoint) -> Option<Vec<Ipv4Net>> {
    let environment = &endpoint.environment;
    if !inventory.has_environment(environment) {
        return None;
    }

    let Some(id) = endpoint.id() else {
        let systems =
            within(&inventory.external_systems, environment).map(|system| system.spec.network());
        let subnets = within(&inventory.networks, environment)
            .filter_map(|network| address_of(&network.status));
        return Some(systems.chain(subnets).collect());
    };

    let system = inventory
        .external_systems
        .get(&id)
        .map(|system| system.spec.network());
    let machine = inventory
        .machines
        .get(&id)
        .filter(|machine| inventory.is_live(&machine.metadata))
        .and_then(|machine| address_of(&machine.status));
    let addresses: Vec<Ipv4Net> = system.into_iter().chain(machine).collect();

    (!addresses.is_empty()).then_some(addresses)
}

/// Distinguishes an environment from earlier ones with the same scope. Empty for the built-in one, which never ends.
pub(crate) fn environment_uid<'a>(inventory: &'a Inventory, scope: &Scope) -> &'a str {
    inventory
        .environment_of(scope)
        .filter(|_| !scope.is_built_in())
        .map_or("", |environment| &environment.metadata.uid)
}

/// The rules whose source is still the environment that they were approved for, each with its source and destination.
pub(crate) fn active_rules(
    inventory: &Inventory,
) -> impl Iterator<Item = (&Object<FlowRuleSpec>, Endpoint, Endpoint)> {
    inventory.flow_rules.values().filter_map(|rule| {
        let (from, to) = Endpoint::of_rule(rule)?;
        let is_active = environment_uid(inventory, &from.environment) == rule.status.from_uid;
        is_active.then_some((&**rule, from, to))
    })
}

/// Compiles the ACL of a network.
pub fn acl(inventory: &Inventory, network: &Object<NetworkSpec>) -> BTreeSet<AclRule> {
    let mut rules = BTreeSet::new();
    let own = Endpoint {
        environment: network.scope().clone(),
        name: None,
    };
    let Some(subnet) = address_of(&network.status) else {
        return rules;
    };

    let mut allow = |from: &Endpoint, to: &Endpoint, service: Option<(Protocol, BTreeSet<u16>)>| {
        let [sources, destinations] =
            [from, to].map(|endpoint| resolve(inventory, endpoint).unwrap_or_default());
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

    allow(&own, &own, None);
    for (rule, from, to) in active_rules(inventory) {
        if own.contains(&from) || own.contains(&to) {
            allow(
                &from,
                &to,
                Some((rule.spec.protocol, rule.spec.ports.clone())),
            );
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
    /// Whether the engines, sandboxes and gateways of both ends were observed to have the current rules.
    pub enforced: bool,
}

/// Decides on a connection between two environments, machines or external systems. Fails if one does not exist.
pub fn check(
    inventory: &Inventory,
    from: &Endpoint,
    to: &Endpoint,
    protocol: Protocol,
    port: u16,
) -> Result<FlowVerdict, Problem> {
    if let Some(missing) = [from, to]
        .into_iter()
        .find(|endpoint| resolve(inventory, endpoint).is_none())
    {
        return Err(Problem::new(
            Code::NotFound,
            format!("{missing} is not an environment, application, machine or external system"),
        ));
    }

    let rule = active_rules(inventory)
        .filter(|(_, source, destination)| source.contains(from) && destination.contains(to))
        .map(|(rule, ..)| rule)
        .find(|rule| rule.spec.protocol == protocol && rule.spec.ports.contains(&port));

    let is_internal = from.environment == to.environment;
    let reason = match rule {
        _ if is_internal => format!("both are in the environment {}", from.environment),
        Some(rule) => format!("flow rule {} allows it: {}", rule.name(), rule.spec.reason),
        None => format!(
            "no flow rule allows {protocol} port {port} from {} in {} to {} in {}",
            from,
            inventory.zone_name(&from.environment),
            to,
            inventory.zone_name(&to.environment)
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
        .flat_map(|endpoint| networks_of(inventory, endpoint))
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
fn networks_of<'a>(inventory: &'a Inventory, endpoint: &Endpoint) -> Vec<&'a Object<NetworkSpec>> {
    let Some(id) = endpoint.id() else {
        return within(&inventory.networks, &endpoint.environment).collect();
    };

    inventory
        .machines
        .get(&id)
        .and_then(|machine| inventory.networks.get(&network_of(machine)))
        .map(AsRef::as_ref)
        .into_iter()
        .collect()
}
