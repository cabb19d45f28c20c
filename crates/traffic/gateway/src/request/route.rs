//! Decides where a request goes according to the current routing table.

use std::time::UNIX_EPOCH;

use dujiang_routing::affinity::AffinityKey;
use dujiang_routing::canary::Customer;
use dujiang_routing::{CompiledTable, Destination, RoutingRejection, Target};
use dujiang_types::headers::{HEADER_CALLER, HEADER_DEADLINE};
use dujiang_types::{Code, Problem};

use super::authorize;
use super::context::{RequestContext, Route};
use super::revocation::check_sender;
use super::session_affinity::affinity_key;
use crate::message::sanitize::ValidRequest;
use crate::problem;

/// Decides where the request goes according to the current routing table, after checking the caller's access and
/// the request's deadline. The decision is remembered, and reused until the table changes. An error is the problem
/// to report or to retry.
pub(super) fn decide(
    context: &mut RequestContext<'_>,
    request: &ValidRequest<'_>,
) -> Result<Route, Problem> {
    check_deadline(context, request)?;
    if let Some(route) = context
        .route
        .as_ref()
        .filter(|route| context.worker.is_current(&route.view))
    {
        return Ok(route.clone());
    }

    let no_table = || problem::unavailable("This gateway has not received a routing table yet.");
    let view = context.worker.view().ok_or_else(no_table)?;
    if context
        .client
        .host
        .get()
        .is_some_and(|host| view.compiled.revoked.contains(host))
    {
        return Err(Problem::new(
            Code::Forbidden,
            "The caller's host was removed from the platform.",
        ));
    }

    check_sender(context.client, &view.compiled, request)?;
    let (owner, grant) = authorize::check_caller(context, &view.compiled, request)?;
    let target = match owner {
        Some(owner) if context.is_provider_lookup(request) => Ok(Target::Application(owner)),
        _ => view
            .compiled
            .target(owner, request.path, |name| request.header(name)),
    };
    let application = target
        .ok()
        .and_then(|target| view.compiled.application_of(target));
    let compiled = application.map(|index| &view.compiled.applications[index]);

    // The DMZ gateway may be compromised, so its own table proves nothing. Here a grant is that of an API key.
    if context.client.is_dmz_gateway() {
        let is_exposed = match target {
            Ok(_) => compiled.is_some_and(|compiled| compiled.is_in_dmz || grant.is_some()),
            Err(_) => {
                grant.is_some()
                    || owner.is_some_and(|owner| view.compiled.applications[owner].is_in_dmz)
            }
        };
        if !is_exposed {
            return Err(problem::from_rejection(RoutingRejection::NO_ROUTE));
        }
    }

    let target = target.map_err(problem::from_rejection)?;
    let is_active_active = compiled.is_some_and(|compiled| compiled.is_active_active(request.path));
    if context.client.is_gateway()
        && let Target::Unit(unit) = target
    {
        // Mesh requests are never held or forwarded again; the first gateway retries.
        match view.compiled.units[unit].destination {
            Destination::Hold => return Err(problem::unavailable("The unit is moving.")),
            Destination::Mesh { .. } if !is_active_active => {
                return Err(problem::moved("The unit's primary is on another host."));
            }
            Destination::Local | Destination::Mesh { .. } => {}
        }
    }

    let limits = compiled.map_or_default(|compiled| compiled.limits(request.path));
    let affinity = compiled.and_then(|compiled| affinity_key(context, compiled, request));
    let (customer, is_canary) = select_canary(context, &view.compiled, target, request, affinity);
    let route = Route {
        view,
        target,
        application,
        grant: application.and(grant),
        limits,
        customer,
        is_canary,
        is_active_active,
        affinity,
    };

    context.route = Some(route.clone());
    Ok(route)
}

/// Refuses an outbox message whose deadline has passed, because its relay has not heard from the database for too
/// long. This check works even if the gateway's routes are stale.
///
/// Only the sender's own gateway checks the deadline, because the clocks of other hosts may differ.
fn check_deadline(context: &RequestContext<'_>, request: &ValidRequest<'_>) -> Result<(), Problem> {
    if context.client.application.get().is_some()
        && let Some(Ok(deadline_s)) = request.text(HEADER_DEADLINE).map(str::parse::<u64>)
        && UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() > deadline_s
    {
        return Err(problem::unavailable(
            "The message's deadline has passed. If that persists, compare the clocks of the instance and its gateway.",
        ));
    }

    Ok(())
}

/// Identifies the request's customer, and decides whether the canary serves the request. An application's requests
/// to itself, such as messages between its units, are background work and always go to the stable instances.
fn select_canary(
    context: &RequestContext<'_>,
    table: &CompiledTable,
    target: Target,
    request: &ValidRequest<'_>,
    affinity: Option<AffinityKey>,
) -> (Option<Customer>, bool) {
    if table.canaries.is_empty() || context.is_provider_lookup(request) {
        return (None, false);
    }

    let inherited = if context.client.is_external() {
        None
    } else {
        request.baggage().find_map(Customer::from_baggage)
    };

    // A client with an affinity cookie must not switch between stable and canary when its address changes.
    let client = affinity.map_or_else(|| context.address.ip().to_string(), |key| key.to_string());
    let (customer, is_selected) = table.select_canary(
        (target, request.path),
        |name| request.header(name),
        inherited,
        client.as_bytes(),
    );
    let forwarded = if context.client.is_gateway() {
        request.text(HEADER_CALLER)
    } else {
        None
    };

    let caller = context
        .client
        .application
        .get()
        .map(String::as_str)
        .or(forwarded);
    let is_own =
        caller.is_some_and(|caller| table.application(caller) == table.application_of(target));

    (Some(customer), is_selected && !is_own)
}
