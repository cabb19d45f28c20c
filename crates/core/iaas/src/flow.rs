//! The flow policy: traffic is allowed within an environment, and otherwise only by a flow rule.
//!
//! This module resolves the ends of rules. `acl` and `application_flows` compile the policy for machines and for applications.

use std::net::Ipv4Addr;

use dujiang_api::Object;
use dujiang_api::application::Application;
use dujiang_types::{Code, Problem, Scope};
use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::frontend::Frontend;
use crate::inventory::{Inventory, within};
use crate::kinds::{
    Endpoint, ExternalSystemSpec, FlowRuleSpec, MachineSpec, Protocol, ProvisionStatus, network_of,
};

pub(crate) type Rule = Object<FlowRuleSpec>;

/// Parses the address in a resource's status: the subnet of a network, or a machine's address as a /32. `None` if the
/// status has no valid address.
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

/// The environment or resource that one end of a flow rule names. If several resources have that name, the first of
/// these variants applies.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Peer<'a> {
    Environment,
    System(&'a ExternalSystemSpec),
    Machine(&'a Object<MachineSpec>),
    Application(&'a Application),
    LoadBalancer(Frontend<'a>),
}

/// Finds the environment or resource that an endpoint names; `None` if it does not exist or is deleted.
pub(crate) fn resolve<'a>(inventory: &'a Inventory, endpoint: &Endpoint) -> Option<Peer<'a>> {
    let has_environment = inventory.has_environment(&endpoint.environment);
    let Some(id) = endpoint.id() else {
        return has_environment.then_some(Peer::Environment);
    };

    if let Some(system) = inventory.external_systems.get(&id)
        && has_environment
    {
        return Some(Peer::System(&system.spec));
    }
    if let Some(machine) = inventory.machines.get(&id)
        && inventory.is_live(&machine.metadata)
    {
        return Some(Peer::Machine(machine));
    }
    if let Some(application) = inventory.applications.get(&id)
        && inventory.is_live(&application.metadata)
    {
        return Some(Peer::Application(application));
    }

    let balancer = Frontend::from(&**inventory.load_balancers.get(&id)?);
    inventory
        .is_live(balancer.metadata)
        .then_some(Peer::LoadBalancer(balancer))
}

/// The floating addresses and load balancers through which one end of a flow rule is reached: all in an environment,
/// the floating addresses of a machine, or the named load balancer. Empty for an application or an external system.
pub(crate) fn frontends<'a>(inventory: &'a Inventory, endpoint: &Endpoint) -> Vec<Frontend<'a>> {
    let mut all = Frontend::all(inventory, &endpoint.environment);
    match resolve(inventory, endpoint) {
        Some(Peer::Environment) => all.retain(|frontend| inventory.is_live(frontend.metadata)),
        Some(Peer::Machine(machine)) => {
            all.retain(|frontend| frontend.ports.is_none() && frontend.serves(inventory, machine));
        }
        Some(Peer::LoadBalancer(balancer)) => return vec![balancer],
        _ => all.clear(),
    }

    all
}

/// The address ranges of the external systems that one end of a flow rule covers: the named system, or all systems of
/// an environment. Empty for any other end.
pub(crate) fn systems(inventory: &Inventory, endpoint: &Endpoint) -> Vec<Ipv4Net> {
    system_specs(inventory, endpoint)
        .into_iter()
        .map(ExternalSystemSpec::network)
        .collect()
}

/// The address ranges of [`systems`] from which connections may come. Systems with `outbound_only` are left out.
pub(crate) fn inbound_systems(inventory: &Inventory, endpoint: &Endpoint) -> Vec<Ipv4Net> {
    system_specs(inventory, endpoint)
        .into_iter()
        .filter(|system| !system.outbound_only)
        .map(ExternalSystemSpec::network)
        .collect()
}

fn system_specs<'a>(
    inventory: &'a Inventory,
    endpoint: &'a Endpoint,
) -> Vec<&'a ExternalSystemSpec> {
    let mut systems = match resolve(inventory, endpoint) {
        Some(Peer::Environment) => within(&inventory.external_systems, &endpoint.environment)
            .map(|system| &system.spec)
            .collect(),
        Some(Peer::System(system)) => vec![system],
        _ => Vec::new(),
    };

    systems.retain(|system| !is_suspended(inventory, system));
    systems
}

/// Whether outbound access allows nothing at present, because a host has gained one of its addresses since the approval.
pub fn is_suspended(inventory: &Inventory, system: &ExternalSystemSpec) -> bool {
    system.outbound_only && inventory.hosts.values().any(|host| system.exposes(host))
}

/// The explanation for a system that [`is_suspended`].
pub const SUSPENDED: &str =
    "the outbound access is suspended, because the platform now uses one of its addresses";

/// The addresses from which the connections of an endpoint's machines leave their networks.
pub(crate) fn nat_addresses(inventory: &Inventory, endpoint: &Endpoint) -> Vec<Ipv4Net> {
    let peer = resolve(inventory, endpoint);
    within(&inventory.networks, &endpoint.environment)
        .filter(|network| match peer {
            Some(Peer::Environment) => true,
            Some(Peer::Machine(machine)) => network_of(machine) == network.id(),
            _ => false,
        })
        .filter_map(|network| network.status.external_address)
        .map(Ipv4Net::from)
        .collect()
}

/// The addresses at which an endpoint accepts connections from outside its networks.
pub(crate) fn destinations(inventory: &Inventory, endpoint: &Endpoint) -> Vec<Ipv4Net> {
    frontends(inventory, endpoint)
        .into_iter()
        .filter_map(|frontend| frontend.status.external_address)
        .map(Ipv4Net::from)
        .chain(systems(inventory, endpoint))
        .collect()
}

/// The UID that distinguishes an environment from earlier environments with the same scope. Empty for the built-in
/// environment, which is never replaced.
pub fn environment_uid<'a>(inventory: &'a Inventory, scope: &Scope) -> &'a str {
    if scope.is_built_in() {
        return "";
    }

    inventory
        .environment_of(scope)
        .map_or("", |environment| &environment.metadata.uid)
}

/// The flow rules with an end in `environment`, each with its source and destination. A rule is omitted if its source
/// environment has been replaced since the rule was admitted.
pub(crate) fn active_rules<'a>(
    inventory: &'a Inventory,
    environment: &Scope,
) -> Vec<(&'a Rule, Endpoint, Endpoint)> {
    let mut active = Vec::new();
    for rule in inventory.flow_rules.values() {
        // Comparing the text first saves parsing every rule for every machine.
        let is_inbound = rule.scope() == environment;
        if (is_inbound || rule.spec.from.starts_with(environment.as_str()))
            && let Some((from, to)) = Endpoint::of_rule(rule)
            && (is_inbound || from.environment == *environment)
            && environment_uid(inventory, &from.environment) == rule.status.from_uid
        {
            active.push((&**rule, from, to));
        }
    }

    active
}

/// The traffic that the flow policy allows for an environment, each as rule, source and destination. The first entry is
/// the traffic within the environment, which has no rule; the others are the [`active_rules`].
pub(crate) fn grants<'a>(
    inventory: &'a Inventory,
    environment: &Scope,
) -> Vec<(Option<&'a Rule>, Endpoint, Endpoint)> {
    let own = Endpoint {
        environment: environment.clone(),
        name: None,
    };
    let mut grants = vec![(None, own.clone(), own)];
    for (rule, from, to) in active_rules(inventory, environment) {
        grants.push((Some(rule), from, to));
    }

    grants
}

/// Whether the flow policy, which controls network connections between environments, allows a particular connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FlowVerdict {
    /// Whether the flow policy allows the connection.
    pub allowed: bool,
    /// The flow rule that allows the connection, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rule: Option<String>,
    /// A sentence that explains why the connection is allowed or refused.
    pub reason: String,
    /// Whether the engines, sandboxes and gateways of both ends were observed to have the current rules.
    pub enforced: bool,
    /// Where the source connects, as `ADDRESS:PORT`. Only for an allowed connection from or to a machine.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<String>,
}

impl FlowVerdict {
    pub(crate) fn new(allowed: bool, reason: impl Into<String>) -> Self {
        Self {
            allowed,
            rule: None,
            reason: reason.into(),
            enforced: false,
            addresses: Vec::new(),
        }
    }

    /// Builds the verdict that a connection is allowed: by `rule`, or without a rule because both ends are in the
    /// environment of `from`.
    pub(crate) fn granted(rule: Option<&Rule>, from: &Endpoint) -> Self {
        let Some(rule) = rule else {
            return Self::new(
                true,
                format!("both are in the environment {}", from.environment),
            );
        };

        let reason = format!("flow rule {} allows it: {}", rule.name(), rule.spec.reason);
        Self {
            rule: Some(rule.name().to_owned()),
            ..Self::new(true, reason)
        }
    }

    pub(crate) fn without_rule(
        from: &Endpoint,
        to: &Endpoint,
        protocol: Protocol,
        port: u16,
    ) -> Self {
        Self::new(
            false,
            format!("no flow rule allows {protocol} port {port} from {from} to {to}"),
        )
    }
}

/// Decides from the flow rules alone whether a connection is allowed, for a question about a whole environment or about
/// two external systems. Such a question has no single network path, so the verdict is never `enforced`. Fails if
/// either end does not exist.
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
            format!(
                "{missing} is not an environment, application, machine, load balancer or external system"
            ),
        ));
    }

    for (rule, source, destination) in grants(inventory, &to.environment) {
        let has_port = rule
            .is_none_or(|rule| rule.spec.protocol == protocol && rule.spec.ports.contains(&port));
        if has_port && source.contains(from) && destination.contains(to) {
            return Ok(FlowVerdict::granted(rule, from));
        }
    }

    Ok(FlowVerdict::without_rule(from, to, protocol, port))
}
