//! Compiles the flow policy into the ACL of a machine's network interface.
//!
//! The destination cannot see who has opened a connection: NAT hides the source machine, and a host's address hides the
//! source application. The source's ACL therefore makes the exact decision. The destination's ACL admits the source's
//! whole network or hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use dujiang_api::Object;
use dujiang_api::application::Application;
use dujiang_types::validation::join;
use ipnet::Ipv4Net;

use crate::application_flows::database_of;
use crate::database_proxies::host_address;
use crate::flow::{
    Peer, Rule, address_of, destinations, grants, inbound_systems, nat_addresses, resolve,
};
use crate::frontend::Frontend;
use crate::inventory::Inventory;
use crate::kinds::{Endpoint, MachineSpec, Protocol, network_of};

/// The UDP port of DHCP servers, which no rule can open.
pub const DHCP_PORT: u16 = 67;
const DNS_PORT: u16 = 53;

/// The direction of traffic relative to a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Direction {
    /// Traffic into the machine.
    Ingress,
    /// Traffic out of the machine.
    Egress,
}

/// The traffic that an ACL rule matches: a transport protocol and a set of destination ports.
pub type Service = (Protocol, BTreeSet<u16>);

/// Traffic that an ACL allows. Everything else is dropped, except the replies of allowed connections.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct AclRule {
    /// Whether the rule allows traffic into the machine or out of the machine.
    pub direction: Direction,
    /// The addresses with which the machine may communicate: the sources of ingress traffic, or the destinations of
    /// egress traffic.
    pub remote: Ipv4Net,
    /// The protocol and destination ports; `None` for all traffic.
    pub service: Option<Service>,
}

impl fmt::Display for AclRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.direction {
            Direction::Ingress => write!(f, "ingress {}", self.remote)?,
            Direction::Egress => write!(f, "egress {}", self.remote)?,
        }
        self.service
            .iter()
            .try_for_each(|(protocol, ports)| write!(f, " {protocol} {}", join(ports)))
    }
}

/// The ACL of one machine. It remembers the flow rule, if any, behind each of its rules.
#[derive(Debug, Default)]
pub struct Acl<'a>(BTreeMap<AclRule, Option<&'a Rule>>);

impl<'a> Acl<'a> {
    /// Compiles the ACL of a machine. The ACL of a deleted machine allows nothing.
    pub fn of(inventory: &'a Inventory, machine: &Object<MachineSpec>) -> Self {
        let mut acl = Self::default();
        if !inventory.is_live(&machine.metadata) {
            return acl;
        }

        acl.allow_own_network(inventory, machine);
        let covers = |endpoint: &Endpoint| match resolve(inventory, endpoint) {
            Some(Peer::Environment) => endpoint.environment == *machine.scope(),
            Some(Peer::Machine(named)) => named.id() == machine.id(),
            _ => false,
        };

        for (rule, from, to) in grants(inventory, machine.scope()) {
            let service = rule.map(|rule| (rule.spec.protocol, rule.spec.ports.clone()));
            if covers(&from) {
                acl.allow(
                    Direction::Egress,
                    destinations(inventory, &to),
                    service.as_ref(),
                    rule,
                );

                let owner = rule.and_then(|rule| database_of(inventory, rule, &from, &to));
                for proxy in owner
                    .iter()
                    .flat_map(|owner| owner.status.flows.database_proxies.values())
                {
                    let database = (Protocol::Tcp, BTreeSet::from([proxy.port()]));
                    acl.allow(Direction::Egress, [*proxy.ip()], Some(&database), rule);
                }
            }

            if covers(&to) {
                acl.allow(
                    Direction::Ingress,
                    sources(inventory, &from),
                    service.as_ref(),
                    rule,
                );
            } else if let Some(Peer::LoadBalancer(balancer)) = resolve(inventory, &to)
                && balancer.serves(inventory, machine)
                && let Some((Protocol::Tcp, allowed)) = &service
                && let Some(ports) = balancer.ports
                && !ports.is_disjoint(allowed)
            {
                let balanced = (Protocol::Tcp, ports & allowed);
                acl.allow(
                    Direction::Ingress,
                    sources(inventory, &from),
                    Some(&balanced),
                    rule,
                );
            }
        }

        acl
    }

    fn allow_own_network(&mut self, inventory: &Inventory, machine: &Object<MachineSpec>) {
        for direction in [Direction::Ingress, Direction::Egress] {
            self.allow(direction, subnet_of(inventory, machine), None, None);
        }

        // A connection that a frontend returns to its source arrives from the frontend's address.
        for frontend in Frontend::all(inventory, machine.scope()) {
            if frontend.serves(inventory, machine) {
                self.allow(
                    Direction::Ingress,
                    frontend.status.external_address,
                    None,
                    None,
                );
            }
        }

        if let Some(pool) = inventory.pools.get(&machine.status.pool) {
            for protocol in [Protocol::Tcp, Protocol::Udp] {
                let dns = (protocol, BTreeSet::from([DNS_PORT]));
                self.allow(
                    Direction::Egress,
                    pool.status.name_servers.iter().copied(),
                    Some(&dns),
                    None,
                );
            }
        }
    }

    fn allow<A: Into<Ipv4Net>>(
        &mut self,
        direction: Direction,
        remotes: impl IntoIterator<Item = A>,
        service: Option<&Service>,
        cause: Option<&'a Rule>,
    ) {
        for remote in remotes {
            let rule = AclRule {
                direction,
                remote: remote.into(),
                service: service.cloned(),
            };
            self.0.entry(rule).or_insert(cause);
        }
    }

    /// The ACL's rules, in a stable order.
    pub fn rules(&self) -> impl Iterator<Item = &AclRule> {
        self.0.keys()
    }

    /// The ACL's rules as text, as they appear in a machine's status.
    pub fn summary(&self) -> Vec<String> {
        self.rules().map(ToString::to_string).collect()
    }

    /// For each ACL rule that allows a connection, the flow rule from which the ACL rule was compiled, if any. Empty if
    /// the connection is rejected.
    pub(crate) fn causes(
        &self,
        direction: Direction,
        remote: Ipv4Net,
        protocol: Protocol,
        port: u16,
    ) -> Vec<Option<&'a Rule>> {
        let allows = |rule: &AclRule| {
            rule.direction == direction
                && rule.remote.contains(&remote)
                && rule
                    .service
                    .as_ref()
                    .is_none_or(|(only, ports)| *only == protocol && ports.contains(&port))
        };
        self.0
            .iter()
            .filter(|(rule, _)| allows(rule))
            .map(|(_, cause)| *cause)
            .collect()
    }
}

/// The IPv4 subnet of the network to which a machine is attached; `None` if the network is missing or has no subnet.
pub(crate) fn subnet_of(inventory: &Inventory, machine: &Object<MachineSpec>) -> Option<Ipv4Net> {
    address_of(&inventory.networks.get(&network_of(machine))?.status)
}

/// The source addresses that a machine in another network sees when this end of a flow rule connects to it: the hosts
/// of applications, the NAT addresses of networks, and external systems. Applications on Kubernetes are left out,
/// because Pods have no flows with machines.
pub(crate) fn sources(inventory: &Inventory, endpoint: &Endpoint) -> Vec<Ipv4Net> {
    let applications: Vec<&Application> = match resolve(inventory, endpoint) {
        Some(Peer::Environment) => inventory.applications_in(&endpoint.environment).collect(),
        Some(Peer::Application(application)) => vec![application],
        _ => Vec::new(),
    };

    applications
        .into_iter()
        .filter(|application| application.spec.image.is_none())
        .flat_map(|application| application.status.placement.keys())
        .filter_map(|host| host_address(inventory, host))
        .map(Ipv4Net::from)
        .chain(nat_addresses(inventory, endpoint))
        .chain(inbound_systems(inventory, endpoint))
        .collect()
}
