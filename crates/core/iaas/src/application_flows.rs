//! The flow policy for applications, which have no address of their own.
//!
//! An application opens TCP connections to external systems and machines, and calls other applications through the gateways.
//! [`compile`] yields what sandboxes and gateways enforce, and [`check`] explains one connection from the same rules.

use dujiang_api::application::Application;
use dujiang_api::datacenter::DEV_TEST;
use dujiang_types::isolation::{ApplicationFlows, EgressRule};
use dujiang_types::{Code, Problem};

use crate::database_proxies::{self, DATABASE_PORT};
use crate::flow::{
    FlowVerdict, Peer, Rule, SUSPENDED, active_rules, destinations, grants, is_suspended,
    nat_addresses, resolve, systems,
};
use crate::inventory::Inventory;
use crate::kinds::{Endpoint, ExternalSystemSpec, Protocol};

/// The port that stands for service calls in a flow rule.
pub const SERVICE_PORT: u16 = 443;

/// The application that one end of a flow rule names; `None` if that end is anything else. A machine or external system
/// of the same name takes precedence.
pub fn application_at<'a>(
    inventory: &'a Inventory,
    endpoint: &Endpoint,
) -> Option<&'a Application> {
    match resolve(inventory, endpoint)? {
        Peer::Application(application) => Some(application),
        _ => None,
    }
}

fn system_at<'a>(inventory: &'a Inventory, endpoint: &Endpoint) -> Option<&'a ExternalSystemSpec> {
    Some(&inventory.external_systems.get(&endpoint.id()?)?.spec)
}

fn covers(inventory: &Inventory, endpoint: &Endpoint, application: &Application) -> bool {
    let is_named =
        || application_at(inventory, endpoint).is_some_and(|named| named.id() == application.id());
    endpoint.environment == *application.scope() && (endpoint.name.is_none() || is_named())
}

fn crosses_dev_test(inventory: &Inventory, from: &Endpoint, to: &Endpoint) -> bool {
    let is_dev_test = |endpoint: &Endpoint| inventory.zone_name(&endpoint.environment) == DEV_TEST;
    is_dev_test(from) != is_dev_test(to)
}

/// Returns the reason why no flow rule could allow a connection from or to an application, such as a protocol other
/// than TCP. `None` if a rule could allow the connection.
pub(crate) fn obstacle(
    inventory: &Inventory,
    from: &Endpoint,
    to: &Endpoint,
    protocol: Protocol,
    port: u16,
) -> Option<&'static str> {
    let source = resolve(inventory, from)?;
    let destination = resolve(inventory, to)?;
    let on_kubernetes = "applications on Kubernetes have no flows with machines";

    match (source, destination) {
        (Peer::Application(_), _) | (_, Peer::Application(_)) if protocol != Protocol::Tcp => {
            Some("applications use only TCP")
        }
        (Peer::Application(caller), Peer::Machine(_) | Peer::LoadBalancer(_)) => {
            caller.spec.image.is_some().then_some(on_kubernetes)
        }
        (Peer::Machine(_) | Peer::Environment, Peer::Application(owner))
            if port == DATABASE_PORT =>
        {
            if owner.spec.image.is_some() {
                Some(on_kubernetes)
            } else if !owner.spec.workload().has_bindings() || !owner.spec.database {
                Some(
                    "machines can use only the database of an application that has `database: true` and is not on the SDK",
                )
            } else {
                crosses_dev_test(inventory, from, to)
                    .then_some("database connections cannot enter or leave the dev/test zone")
            }
        }
        (Peer::Application(_) | Peer::Environment, Peer::Application(_)) => {
            if port == SERVICE_PORT {
                crosses_dev_test(inventory, from, to)
                    .then_some("calls cannot enter or leave the dev/test zone")
            } else {
                Some("an application accepts only service calls, which count as port 443")
            }
        }
        (_, Peer::Application(_)) => {
            Some("machines and external systems call an application only as clients of a gateway")
        }
        _ => None,
    }
}

/// The application whose database a flow rule opens to machines, if any. The rule's destination must name that
/// application, and not only its environment.
pub(crate) fn database_of<'a>(
    inventory: &'a Inventory,
    rule: &Rule,
    from: &Endpoint,
    to: &Endpoint,
) -> Option<&'a Application> {
    let application = application_at(inventory, to)?;
    let is_opened = rule.spec.ports.contains(&DATABASE_PORT)
        && obstacle(inventory, from, to, rule.spec.protocol, DATABASE_PORT).is_none();
    is_opened.then_some(application)
}

/// The addresses and ports to which an application may connect, each with the flow rule that allows it. Connections
/// within the application's own environment need no rule.
pub(crate) fn egress<'a>(
    inventory: &'a Inventory,
    application: &Application,
) -> Vec<(EgressRule, Option<&'a Rule>)> {
    let mut allowed = Vec::new();
    for (rule, from, to) in grants(inventory, application.scope()) {
        if rule.is_some_and(|rule| rule.spec.protocol != Protocol::Tcp)
            || !covers(inventory, &from, application)
        {
            continue;
        }

        // The source address of a Pod is unknown, so no machine's ACL could admit it.
        let networks = if application.spec.image.is_some() {
            systems(inventory, &to)
        } else {
            destinations(inventory, &to)
        };
        let ports: Vec<Option<u16>> = match rule {
            Some(rule) => rule.spec.ports.iter().copied().map(Some).collect(),
            None => vec![None],
        };
        for network in networks {
            allowed.extend(
                ports
                    .iter()
                    .map(|&port| (EgressRule { network, port }, rule)),
            );
        }
    }

    allowed
}

/// The applications that flow rules allow to make service calls to `callee`, each with its rule. Calls that are allowed
/// by a subscription or by `services` are not included.
fn callers<'a>(inventory: &'a Inventory, callee: &Application) -> Vec<(&'a Application, &'a Rule)> {
    let mut allowed = Vec::new();
    for (rule, from, to) in active_rules(inventory, callee.scope()) {
        let is_for_calls =
            rule.spec.protocol == Protocol::Tcp && rule.spec.ports.contains(&SERVICE_PORT);
        if !is_for_calls
            || !covers(inventory, &to, callee)
            || crosses_dev_test(inventory, &from, &to)
        {
            continue;
        }

        for caller in inventory.applications_in(&from.environment) {
            if covers(inventory, &from, caller) && inventory.is_live(&caller.metadata) {
                allowed.push((caller, rule));
            }
        }
    }

    allowed
}

/// The sources whose machines may connect to an application's database, each with the flow rule that allows the
/// connection.
pub(crate) fn database_clients<'a>(
    inventory: &'a Inventory,
    application: &Application,
) -> Vec<(Endpoint, &'a Rule)> {
    let mut clients = Vec::new();
    for (rule, from, to) in active_rules(inventory, application.scope()) {
        if database_of(inventory, rule, &from, &to)
            .is_some_and(|owner| owner.id() == application.id())
        {
            clients.push((from, rule));
        }
    }

    clients
}

/// Derives from the flow rules what sandboxes and gateways enforce for one application: where it may connect, which
/// applications may call it, and which machines may reach its database. Also allocates database proxy addresses if
/// machines need them.
pub fn compile(inventory: &Inventory, application: &Application) -> ApplicationFlows {
    let mut flows = ApplicationFlows {
        egress: egress(inventory, application)
            .into_iter()
            .map(|(allowed, _)| allowed)
            .collect(),
        callers: callers(inventory, application)
            .into_iter()
            .map(|(caller, _)| caller.id().to_owned())
            .collect(),
        ..ApplicationFlows::default()
    };

    let clients = database_clients(inventory, application);
    if !clients.is_empty() {
        flows.database_proxies = database_proxies::allocate(inventory, application);
        flows.database_clients = clients
            .iter()
            .flat_map(|(from, _)| nat_addresses(inventory, from))
            .collect();
    }

    flows
}

/// Decides whether the flow policy allows a connection between an application and another application or an external
/// system. The caller fills in [`FlowVerdict::enforced`].
///
/// `grant` describes the subscription or the entry in `services` that lets `from` call `to`, if there is one. Fails if
/// either end does not exist, or is a whole environment.
pub fn check(
    inventory: &Inventory,
    from: &Endpoint,
    to: &Endpoint,
    protocol: Protocol,
    port: u16,
    grant: Option<String>,
) -> Result<FlowVerdict, Problem> {
    for endpoint in [from, to] {
        if resolve(inventory, endpoint).is_none() || endpoint.name.is_none() {
            let detail = format!("{endpoint} is not an application, machine or external system");
            return Err(Problem::new(Code::NotFound, detail));
        }
    }

    if let Some(reason) = obstacle(inventory, from, to, protocol, port) {
        return Ok(FlowVerdict::new(false, reason));
    }

    let source = application_at(inventory, from);
    if let Some((source, system)) = source.zip(system_at(inventory, to)) {
        let found = egress(inventory, source).into_iter().find(|(allowed, _)| {
            allowed.network.contains(&system.network())
                && allowed.port.is_none_or(|only| only == port)
        });

        return Ok(match found {
            Some((_, rule)) => FlowVerdict::granted(rule, from),
            None if is_suspended(inventory, system) => FlowVerdict::new(false, SUSPENDED),
            None => FlowVerdict::without_rule(from, to, protocol, port),
        });
    }

    let found = application_at(inventory, to)
        .into_iter()
        .flat_map(|callee| callers(inventory, callee))
        .find(|(caller, _)| covers(inventory, from, caller));

    Ok(match (found, grant) {
        (Some((_, rule)), _) => FlowVerdict::granted(Some(rule), from),
        (None, Some(grant)) => FlowVerdict::new(true, grant),
        (None, None) => FlowVerdict::new(
            false,
            format!("no flow rule, subscription or entry in `services` lets {from} call {to}"),
        ),
    })
}
