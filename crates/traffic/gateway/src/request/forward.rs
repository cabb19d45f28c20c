//! Chooses the upstream of one attempt: a local instance, another gateway or an external system.

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dujiang_routing::affinity::AffinityKey;
use dujiang_routing::boundary::is_internal_path;
use dujiang_routing::{Destination, Target};
use dujiang_types::headers::{HEADER_PROGRAM_BUSY, RELAYED_RESPONSE_FIELDS_MAX};
use dujiang_types::{Code, Problem};

use super::context::{RequestContext, Route};
use super::exchange::{ForwardError, exchange, is_sidecar_error};
use super::outcome::{AttemptResult, handle_response, is_refusal};
use super::outgoing::UpstreamRequest;
use crate::downstream::response_body::problem_response;
use crate::problem;
use crate::telemetry::stats::{InFlight, Shard};
use crate::upstream::Upstream;

/// How long a host is tried last after a connection to its gateway has timed out. Without an ejection, every request
/// of a lost host's clients would first wait for that timeout.
const HOST_EJECTION_TIME: Duration = Duration::from_secs(10);

/// Makes one attempt to forward the request to the target of `route`: a local instance, the gateway of the unit's
/// home, or an external system. If the unit is on hold or has too many requests in flight, sends nothing and
/// reports "not executed".
pub(super) async fn attempt_route(
    context: &mut RequestContext<'_>,
    outgoing: &mut UpstreamRequest<'_>,
    route: &Route,
) -> AttemptResult {
    let compiled = match route.target {
        Target::Application(application) => {
            return via_nearest(context, outgoing, route, application).await;
        }
        Target::Backend(backend) => {
            let unreachable = "The external system cannot be reached.";
            return Box::pin(via(
                context,
                outgoing,
                route,
                &route.view.backends[backend],
                None,
                unreachable,
            ))
            .await;
        }
        Target::Unit(unit) => &route.view.compiled.units[unit],
    };

    let Some(unit) = route.unit() else {
        return AttemptResult::Unknown("The route is not known.");
    };
    if compiled.destination == Destination::Hold {
        return AttemptResult::NotExecuted(problem::unavailable("The unit is moving."));
    }

    if unit.shard.in_flight.get() >= context.worker.limits.in_flight_per_unit_max {
        return AttemptResult::NotExecuted(problem::overloaded(
            "Too many requests are in flight for this unit.",
        ));
    }

    if route.is_active_active {
        return via_nearest(context, outgoing, route, compiled.application).await;
    }

    match &unit.mesh {
        None => via_home(context, outgoing, route, compiled.application, &unit.shard).await,
        Some(gateway) => {
            via(
                context,
                outgoing,
                route,
                gateway,
                Some(context.worker.in_flight(&unit.shard)),
                "The unit's home cannot be reached.",
            )
            .await
        }
    }
}

/// Forwards a request to the local instances, for a unit whose home is this host. If the unit is overloaded, sheds
/// the request with an error response instead.
async fn via_home(
    context: &mut RequestContext<'_>,
    outgoing: &mut UpstreamRequest<'_>,
    route: &Route,
    application: usize,
    shard: &Arc<Shard>,
) -> AttemptResult {
    let is_exempt = !route.profile().sheds_load
        || outgoing.unknown
        || is_internal_path(outgoing.request.parts.uri.path());
    let permit = if is_exempt {
        None
    } else if let Some(permit) = shard.shedder.admit(Instant::now()) {
        Some(permit)
    } else {
        shard.shed.add(1);
        if !outgoing.payload.is_replayable() {
            context.client.linger(); // the client is still sending the request body
        }
        return AttemptResult::Response(problem_response(&problem::shed()));
    };

    let mut in_flight = Some(context.worker.in_flight(shard));
    let result = via_instances(context, outgoing, route, application, &mut in_flight).await;

    // Refusals are fast, and would inflate the estimated capacity.
    if let (Some(permit), AttemptResult::Response(response)) = (permit, &result)
        && !is_refusal(response.status())
    {
        permit.complete(Instant::now());
    }

    result
}

/// Forwards a request that any instance of the application may serve. Tries the local instances first and, as long
/// as the request was certainly not executed, the gateways of other hosts, beginning with the unit's home.
async fn via_nearest(
    context: &mut RequestContext<'_>,
    outgoing: &mut UpstreamRequest<'_>,
    route: &Route,
    application: usize,
) -> AttemptResult {
    if let Some(key) = route.affinity
        && !context.client.is_gateway()
    {
        return Box::pin(via_affinity_host(
            context,
            outgoing,
            route,
            application,
            key,
        ))
        .await;
    }

    let worker = context.worker;
    let in_flight = || route.unit().map(|unit| worker.in_flight(&unit.shard));
    let mut result = via_instances(context, outgoing, route, application, &mut in_flight()).await;

    // The home comes first, because it is nearest to the primary, and its lease shows that it is alive.
    let home = route.unit().and_then(|unit| unit.mesh.as_ref());
    let others = route.view.applications[application]
        .fallbacks
        .iter()
        .filter(|gateway| home.is_none_or(|home| home.address != gateway.address));

    for gateway in home.into_iter().chain(others) {
        let AttemptResult::NotExecuted(problem) = &result else {
            break;
        };
        if context.client.is_gateway() || !outgoing.payload.is_replayable() {
            break;
        }

        // A busy instance is worth waiting for, even if the remaining ones are down.
        let is_busy = problem.platform_code() == Some(Code::Overloaded);
        let unreachable = "The application has no ready instance.";
        match Box::pin(via(
            context,
            outgoing,
            route,
            gateway,
            in_flight(),
            unreachable,
        ))
        .await
        {
            AttemptResult::NotExecuted(_) if is_busy => {}
            next => result = next,
        }
    }

    result
}

/// Forwards a request that any host may serve to the hosts in the order of `key`. The next host is tried only if a
/// host is unreachable or has no ready instance.
async fn via_affinity_host(
    context: &mut RequestContext<'_>,
    outgoing: &mut UpstreamRequest<'_>,
    route: &Route,
    application: usize,
    key: AffinityKey,
) -> AttemptResult {
    let unreachable = "The application has no ready instance.";
    let now = Instant::now();
    let mut hosts: Vec<_> = route.view.applications[application]
        .affinity_hosts
        .iter()
        .collect();
    hosts.sort_by_cached_key(|host| {
        let is_ejected = host.ejected_until.get().is_some_and(|until| now < until);
        (is_ejected, key.host_rank(&host.name))
    });

    for host in hosts {
        let started = Instant::now();
        let mut in_flight = route
            .unit()
            .map(|unit| context.worker.in_flight(&unit.shard));
        let result = match &host.gateway {
            Some(gateway) => via(context, outgoing, route, gateway, in_flight, unreachable).await,
            None => via_instances(context, outgoing, route, application, &mut in_flight).await,
        };

        let AttemptResult::NotExecuted(refusal) = &result else {
            return result;
        };
        if refusal.platform_code() == Some(Code::Overloaded) || !outgoing.payload.is_replayable() {
            return result;
        }

        if host.gateway.is_some() && started.elapsed() >= context.worker.limits.connect_max {
            host.ejected_until
                .set(Some(Instant::now() + HOST_EJECTION_TIME));
        }
    }

    AttemptResult::NotExecuted(problem::unavailable(unreachable))
}

/// Makes one attempt to send the request to `target`, another gateway or an external system. If nothing could be
/// sent, the result is "not executed" with the message `unreachable`. `in_flight` keeps the request counted for its
/// unit until the response ends.
async fn via(
    context: &mut RequestContext<'_>,
    outgoing: &mut UpstreamRequest<'_>,
    route: &Route,
    target: &Rc<Upstream>,
    in_flight: Option<InFlight>,
    unreachable: &'static str,
) -> AttemptResult {
    match exchange(context, outgoing, route, target).await {
        Ok((head, connection, fully_sent)) => {
            handle_response(
                context, outgoing, target, head, connection, fully_sent, in_flight,
            )
            .await
        }
        Err(ForwardError::Unsent) => AttemptResult::NotExecuted(problem::unavailable(unreachable)),
        Err(ForwardError::Sent(reason)) => AttemptResult::Unknown(reason),
        Err(ForwardError::TimedOut) => timed_out(),
        Err(ForwardError::ResponseTooLarge) => response_too_large(),
        Err(ForwardError::Payload(error)) => AttemptResult::Response(context.bad_payload(error)),
    }
}

/// Sends the request to the application's healthy instances on this host, one by one, until one responds or may
/// have executed it. Records each instance's success or failure for its circuit breaker. The result is "not
/// executed" if all are busy or unreachable.
async fn via_instances(
    context: &mut RequestContext<'_>,
    outgoing: &mut UpstreamRequest<'_>,
    route: &Route,
    application: usize,
    in_flight: &mut Option<InFlight>,
) -> AttemptResult {
    let view = &route.view.applications[application];
    let mut is_any_busy = false;
    let candidates = view.candidates(route.is_canary, route.affinity);
    for instance in candidates.filter(|instance| {
        instance
            .health
            .as_ref()
            .is_none_or(|health| health.admits())
    }) {
        let track = match &view.tracks {
            Some(tracks) if !context.is_provider_lookup(outgoing.request) => {
                Some((&tracks[usize::from(route.is_canary)], Instant::now()))
            }
            _ => None,
        };
        let result = exchange(context, outgoing, route, instance).await;
        if let Ok((head, ..)) = &result
            && is_sidecar_error(route, head)
            && head.headers.contains_key(HEADER_PROGRAM_BUSY)
        {
            is_any_busy = true;
            // A busy instance still has the client's session, so a request with affinity waits for that instance.
            if outgoing.payload.is_replayable() && route.affinity.is_none() {
                continue;
            }
            break;
        }

        match (&result, track) {
            (Ok((head, ..)), Some((shard, at))) => {
                shard.record_response(head.status.as_u16(), at.elapsed());
            }
            (
                Err(
                    ForwardError::Sent(_) | ForwardError::TimedOut | ForwardError::ResponseTooLarge,
                ),
                Some((shard, at)),
            ) => {
                shard.record_response(502, at.elapsed());
            }
            _ => {}
        }

        match result {
            Ok((head, connection, fully_sent)) => {
                if is_sidecar_error(route, &head) {
                    instance.record_failure();
                } else {
                    instance.record_success();
                }

                return handle_response(
                    context,
                    outgoing,
                    instance,
                    head,
                    connection,
                    fully_sent,
                    in_flight.take(),
                )
                .await;
            }
            Err(ForwardError::Unsent) => instance.record_failure(),
            Err(ForwardError::Sent(reason)) => {
                instance.record_failure();
                return AttemptResult::Unknown(reason);
            }
            Err(ForwardError::TimedOut) => return timed_out(),
            Err(ForwardError::ResponseTooLarge) => return response_too_large(),
            Err(ForwardError::Payload(error)) => {
                return AttemptResult::Response(context.bad_payload(error));
            }
        }
    }

    if is_any_busy {
        return AttemptResult::NotExecuted(problem::overloaded(
            "The application is busy, or does not respond.",
        ));
    }

    AttemptResult::NotExecuted(problem::unavailable(
        "The application has no ready instance for this request.",
    ))
}

fn timed_out() -> AttemptResult {
    AttemptResult::Response(problem_response(&Problem::new(
        Code::RouteTimeout,
        "The application did not respond in time.",
    )))
}

fn response_too_large() -> AttemptResult {
    AttemptResult::Response(problem_response(&Problem::new(
        Code::ResponseTooLarge,
        format!(
            "A response can have at most {RELAYED_RESPONSE_FIELDS_MAX} header fields and 64 KiB of headers. Combine or remove fields."
        ),
    )))
}
