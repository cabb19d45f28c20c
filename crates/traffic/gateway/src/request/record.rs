//! Records a finished request in the metrics, the response journal and the access log.

use std::time::{Duration, SystemTime};

use dujiang_routing::Target;
use dujiang_routing::boundary::is_internal_path;
use dujiang_types::headers::{HEADER_IDEMPOTENCY_KEY, scoped_key};
use http::{StatusCode, request};

use super::context::{RequestContext, Route};
use crate::limits::SLOW;
use crate::telemetry::access_log::Entry;
use crate::telemetry::cutover;
use crate::telemetry::response_journal::JournalEntry;

/// Updates metrics, journal and access log for a completed request.
pub(super) fn record(context: &RequestContext<'_>, request: &request::Parts, status: StatusCode) {
    let duration = context.started.elapsed();
    let unit = context.route.as_ref().and_then(Route::unit);
    let shard = unit.map_or(&context.worker.counts.unrouted, |unit| &unit.shard);
    shard.record_response(status.as_u16(), duration);

    // Mesh requests are counted by the first gateway.
    if !context.client.is_gateway()
        && let Some(Route {
            view,
            target: Target::Unit(unit),
            ..
        }) = &context.route
    {
        let epoch = view.compiled.units[*unit].epoch;
        shard.record_client_response(status.as_u16());
        // Messages between units are delivered even to an application that refuses its customers' writes.
        if !request.method.is_safe() && !is_internal_path(request.uri.path()) {
            shard.record_client_write(status.as_u16());
        }
        if context.stats.is_overloaded && status == StatusCode::SERVICE_UNAVAILABLE {
            shard.shed.add(1);
        }
        shard
            .cutover
            .record_response(epoch, status.as_u16(), context.stats.held, cutover::wall_us);
    }

    let edge = context.route.as_ref().and_then(|route| {
        let anonymous = || match route.application {
            Some(application) if context.client.is_external() => {
                Some(&route.view.applications[application].anonymous)
            }
            _ => None,
        };
        route.grant().map(|(_, edge)| edge).or_else(anonymous)
    });
    if let Some(edge) = edge {
        edge.shard.record_response(status.as_u16(), duration);
    }

    write_journal(context, request, status);
    let Some(log) = &context.worker.log else {
        return;
    };
    if is_routine(context, status, duration) && !context.worker.may_log(context.started + duration)
    {
        context.worker.counts.log_suppressed.add(1);
        context.worker.suppressed.update(|count| count + 1);
        return;
    }

    let unit = context.route.as_ref().and_then(|route| match route.target {
        Target::Unit(unit) => route.view.compiled.units.get(unit),
        Target::Application(_) | Target::Backend(_) => None,
    });
    let application = context
        .route
        .as_ref()
        .and_then(|route| route.view.compiled.applications.get(route.application?));
    let entry = Entry {
        client: context.address,
        mesh: context.client.is_gateway(),
        method: request.method.clone(),
        path: request.uri.path().to_owned(),
        status: status.as_u16(),
        duration,
        held: context.stats.held,
        attempts: context.stats.attempts,
        application: application.map(|application| application.id.clone()),
        unit: unit.map(|unit| (unit.unit.clone(), unit.epoch)),
        upstream: context.stats.upstream,
        trace: context.trace.clone(),
        suppressed: context.worker.suppressed.take(),
    };

    if !log.write(entry) {
        context.worker.counts.log_dropped.add(1);
    }
}

/// Whether a finished request is routine, so that its access log entry may be dropped by the rate limit. A routine
/// request succeeded or was shed quickly, without a retry or a hold, and is not sampled for tracing.
fn is_routine(context: &RequestContext<'_>, status: StatusCode, duration: Duration) -> bool {
    let is_fast = context.stats.attempts <= 1 && context.stats.held.is_zero() && duration < SLOW;
    // Shed requests are routine, or logging them would add to the overload.
    let is_shed = status == StatusCode::TOO_MANY_REQUESTS
        || context.stats.is_policy_error && context.stats.attempts == 0;
    (status.is_success() || is_shed) && is_fast && context.trace.span().is_none()
}

/// Queues the response to a write with an `Idempotency-Key` for the response journal, which shows after a data loss
/// which writes had been acknowledged. Does nothing for other requests. A request from another gateway is journaled
/// by that gateway.
fn write_journal(context: &RequestContext<'_>, request: &request::Parts, status: StatusCode) {
    if context.client.is_gateway() {
        return;
    }
    let Some(journal) = context.worker.journal.as_ref() else {
        return;
    };

    let Some(Route {
        view,
        target: Target::Unit(unit),
        ..
    }) = &context.route
    else {
        return;
    };

    if request.method.is_safe() {
        return;
    }

    let key = request
        .headers
        .get(HEADER_IDEMPOTENCY_KEY)
        .and_then(|key| key.to_str().ok());
    let (Some(key), Some(unit)) = (key, view.compiled.units.get(*unit)) else {
        return;
    };

    let scope = context
        .stats
        .key_scope
        .as_ref()
        .and_then(|scope| scope.to_str().ok());
    let entry = JournalEntry {
        at: SystemTime::now(),
        unit: unit.unit.clone(),
        epoch: unit.epoch,
        key: scope.map_or_else(|| key.to_owned(), |scope| scoped_key(scope, key)),
        status: status.as_u16(),
        written: context
            .stats
            .written
            .as_ref()
            .and_then(|ids| ids.to_str().ok())
            .map(str::to_owned),
    };

    if !journal.write(entry) {
        context.worker.counts.journal_dropped.add(1);
    }
}
