//! The flow policy for applications, which have no address of their own.
//!
//! An application opens TCP connections to external systems, and calls other applications through the gateways. [`compile`]
//! yields what sandboxes and gateways enforce, and [`check`] explains one connection from the same rules.

use dujiang_api::isolation::{ApplicationFlows, EgressRule};
use dujiang_api::platform::Application;
use dujiang_api::{Code, Object, Problem};

use crate::applications::DEV_TEST;
use crate::flow::{FlowVerdict, active_rules, resolve};
use crate::inventory::{Inventory, within};
use crate::kinds::{Endpoint, ExternalSystemSpec, FlowRuleSpec, Protocol};

/// The port that stands for service calls in a flow rule.
pub const SERVICE_PORT: u16 = 443;

type Rule = Object<FlowRuleSpec>;

/// The application that an endpoint names. A machine or external system of the same name takes precedence.
pub fn application_at<'a>(
    inventory: &'a Inventory,
    endpoint: &Endpoint,
) -> Option<&'a Application> {
    let application: &Application = inventory.applications.get(&endpoint.id()?)?;
    let is_named =
        inventory.is_live(&application.metadata) && resolve(inventory, endpoint).is_none();
    is_named.then_some(application)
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

/// Why no rule can allow a connection of which one end is an application.
pub(crate) fn obstacle(
    inventory: &Inventory,
    from: &Endpoint,
    to: &Endpoint,
    protocol: Protocol,
    port: u16,
) -> Option<&'static str> {
    let is_from_application = application_at(inventory, from).is_some();
    let is_to_application = application_at(inventory, to).is_some();

    if !is_from_application && !is_to_application {
        None
    } else if protocol != Protocol::Tcp {
        Some("applications use only TCP")
    } else if !is_to_application {
        let is_machine = to.name.is_some() && system_at(inventory, to).is_none();
        is_machine.then_some("an application cannot connect to a machine")
    } else if from.name.is_some() && !is_from_application {
        Some("machines and external systems reach an application only as clients of a gateway")
    } else if port != SERVICE_PORT {
        Some("an application accepts only service calls, which count as port 443")
    } else {
        crosses_dev_test(inventory, from, to)
            .then_some("calls cannot enter or leave the dev/test zone")
    }
}

/// What an application may connect to, with the rule that allows it. Its own environment needs none.
fn egress<'a>(
    inventory: &'a Inventory,
    application: &Application,
) -> Vec<(EgressRule, Option<&'a Rule>)> {
    let mut allowed = Vec::new();
    for system in within(&inventory.external_systems, application.scope()) {
        let network = system.spec.network();
        allowed.push((
            EgressRule {
                network,
                port: None,
            },
            None,
        ));
    }

    for (rule, from, to) in active_rules(inventory) {
        if rule.spec.protocol != Protocol::Tcp
            || !covers(inventory, &from, application)
            || !inventory.has_environment(&to.environment)
        {
            continue;
        }

        for system in within(&inventory.external_systems, &to.environment) {
            if to.name.as_deref().is_none_or(|name| name == system.name()) {
                let network = system.spec.network();
                let ports = rule.spec.ports.iter().copied().map(Some);
                allowed.extend(ports.map(|port| (EgressRule { network, port }, Some(rule))));
            }
        }
    }

    allowed
}

/// The applications that a rule lets call `callee`.
fn callers<'a>(inventory: &'a Inventory, callee: &Application) -> Vec<(&'a Application, &'a Rule)> {
    let mut allowed = Vec::new();
    for (rule, from, to) in active_rules(inventory) {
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

/// Compiles the policy for one application.
pub fn compile(inventory: &Inventory, application: &Application) -> ApplicationFlows {
    ApplicationFlows {
        egress: egress(inventory, application)
            .into_iter()
            .map(|(allowed, _)| allowed)
            .collect(),
        callers: callers(inventory, application)
            .into_iter()
            .map(|(caller, _)| caller.id().to_owned())
            .collect(),
    }
}

/// Decides on a connection of which one end is an application. The caller fills in [`FlowVerdict::enforced`].
///
/// `grant` describes the subscription or the entry in `services` that lets `from` call `to`, if there is one. Fails if the
/// other end does not exist, or is a whole environment.
pub fn check(
    inventory: &Inventory,
    from: &Endpoint,
    to: &Endpoint,
    protocol: Protocol,
    port: u16,
    grant: Option<String>,
) -> Result<FlowVerdict, Problem> {
    for endpoint in [from, to] {
        let exists =
            resolve(inventory, endpoint).is_some() || application_at(inventory, endpoint).is_some();
        if !exists || endpoint.name.is_none() {
            let detail = format!("{endpoint} is not an application, machine or external system");
            return Err(Problem::new(Code::NotFound, detail));
        }
    }

    let verdict = |allowed: bool, reason: String| FlowVerdict {
        allowed,
        rule: None,
        reason,
        enforced: false,
    };
    let allowed_by = |rule: &Rule| FlowVerdict {
        rule: Some(rule.name().to_owned()),
        ..verdict(
            true,
            format!("flow rule {} allows it: {}", rule.name(), rule.spec.reason),
        )
    };
    if let Some(reason) = obstacle(inventory, from, to, protocol, port) {
        return Ok(verdict(false, reason.to_owned()));
    }

    let source = application_at(inventory, from);
    if let Some((source, system)) = source.zip(system_at(inventory, to)) {
        let found = egress(inventory, source).into_iter().find(|(allowed, _)| {
            allowed.network.contains(&system.network())
                && allowed.port.is_none_or(|only| only == port)
        });

        return Ok(match found {
            Some((_, Some(rule))) => allowed_by(rule),
            Some((_, None)) => verdict(
                true,
                format!("both are in the environment {}", from.environment),
            ),
            None => verdict(
                false,
                format!("no flow rule allows tcp port {port} from {from} to {to}"),
            ),
        });
    }

    let found = application_at(inventory, to)
        .into_iter()
        .flat_map(|callee| callers(inventory, callee))
        .find(|(caller, _)| covers(inventory, from, caller));

    Ok(match (found, grant) {
        (Some((_, rule)), _) => allowed_by(rule),
        (None, Some(grant)) => verdict(true, grant),
        (None, None) => verdict(
            false,
            format!("no flow rule, subscription or entry in `services` lets {from} call {to}"),
        ),
    })
}
