//! Holds requests while their unit is unavailable, within time and queue limits.
//!
//! During a move or a failover, a unit briefly has no primary. Instead of failing its requests, the gateway makes them
//! wait for a new routing table, or for a short backoff if the unit is not on hold. A request fails if the unit is
//! closed, if too many requests are held, or when the time limit is reached. After a hold, requests take turns, the
//! oldest request first.
//!
//! For example, unit-1 is put on hold at 10:00:00.000 to move from chengdu-1 to chengdu-2. An order that arrives at
//! 10:00:00.100 waits in the gateway. At 10:00:00.400 a new table names chengdu-2 with the next epoch, and the gateway
//! forwards the order there. The client only sees a response that took 300 ms longer.

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dujiang_routing::profile::Deadline;
use dujiang_routing::{Destination, Target};
use dujiang_types::{Code, Problem};
use tokio::sync::OwnedSemaphorePermit;

use super::context::{RequestContext, Route, seconds};
use super::outgoing::UpstreamRequest;
use super::route;
use crate::limits::{BACKOFF_FIRST, BACKOFF_MAX, SIDECAR_HOLD_MAX, TOTAL_MAX};
use crate::problem;
use crate::telemetry::stats::{HoldPermit, Shard};

/// The state of a request that waits in the gateway for its unit to become available: since when it waits, and its
/// place within the unit's limit of held requests.
#[derive(Default)]
pub(super) struct Hold {
    since: Option<Instant>,
    shard: Option<Arc<Shard>>,
    permit: Option<HoldPermit>,
}

impl Hold {
    /// Holds a request until its next attempt: until a new routing table arrives or, if the unit is not on hold, for a
    /// short backoff. Fails with the problem to report if the unit is closed, too many requests are held, or the
    /// request's time is up.
    pub(super) async fn wait(
        &mut self,
        context: &RequestContext<'_>,
        route: &Route,
        problem: Problem,
        retry: u32,
    ) -> Result<(), Problem> {
        let Some(unit) = route.unit() else {
            return Err(problem);
        };

        if matches!(route.target, Target::Unit(index) if route.view.compiled.units[index].is_closed)
        {
            return Err(problem::unavailable(
                "The unit is closed while its database is restored, imported or repaired.",
            ));
        }

        let worker = Rc::clone(context.worker);
        if self.permit.is_none() {
            let full = || problem::overloaded("Too many requests are held for this unit.");
            self.permit = Some(
                unit.waiting
                    .enter(worker.limits.held_per_unit_max)
                    .ok_or_else(full)?,
            );
            self.shard = Some(unit.shard.clone());
        }

        unit.shard.retries.add(1);
        let since = *self.since.get_or_insert_with(Instant::now);
        let until = match route.profile().retry.deadline {
            Deadline::FromArrival => {
                (since + worker.limits.hold_max).min(context.started + TOTAL_MAX)
            }
            Deadline::FromHold => {
                let wait_max = instance_wait_max(route, &problem).unwrap_or_default();
                since + wait_max.max(SIDECAR_HOLD_MAX)
            }
        };
        let remaining = until.saturating_duration_since(Instant::now());
        if remaining.is_zero() {
            return Err(problem);
        }

        let delay = if is_on_hold(route) {
            remaining
        } else {
            backoff(retry).min(remaining)
        };

        let changed = worker.changed.notified();
        if worker.is_current(&route.view) {
            // Retry after a timeout too; the next call checks the deadline.
            let _ = tokio::time::timeout(delay, changed).await;
        }

        Ok(())
    }

    /// Ends a request's hold, adds its duration to the unit's metrics, and returns that duration. Returns zero, and
    /// records nothing, if the request was never held.
    pub(super) fn finish(self) -> Duration {
        let Some((since, shard)) = self.since.zip(self.shard) else {
            return Duration::ZERO;
        };
        let duration = since.elapsed();
        shard.record_hold(duration);
        duration
    }
}

/// How long a request may wait for an instance that is busy, or for a singleton's successor. `None` if there is no such
/// instance to wait for.
pub(super) fn instance_wait_max(route: &Route, problem: &Problem) -> Option<Duration> {
    let application = route.application();
    let is_singleton = application.is_some_and(|application| application.is_singleton);

    busy_wait_max(route, problem).or_else(|| {
        let timeout = route.limits.timeout_s.map_or_default(seconds);
        is_singleton.then(|| timeout.max(SIDECAR_HOLD_MAX))
    })
}

/// Waits until a held request may be forwarded, for at most `release_wait_max`. The turn ends when the result is dropped.
///
/// If all held requests were forwarded at once, each request would open a TLS connection to the new home, and the first
/// commit would wait for hundreds of handshakes.
pub(super) async fn await_turn(
    context: &mut RequestContext<'_>,
    outgoing: &UpstreamRequest<'_>,
) -> Option<OwnedSemaphorePermit> {
    let route = route::decide(context, outgoing.request).ok()?;
    if !route.profile().retry.takes_turns {
        return None;
    }

    let turn = route.unit()?.release.clone().acquire_owned();
    let granted = tokio::time::timeout(context.worker.limits.release_wait_max, turn).await;
    granted.ok()?.ok()
}

pub(super) fn is_on_hold(route: &Route) -> bool {
    match route.target {
        Target::Unit(unit) => route.view.compiled.units[unit].destination == Destination::Hold,
        Target::Application(_) | Target::Backend(_) => false,
    }
}

/// How long a request may wait if `problem` says that the application's programs are busy: the route's timeout, as if
/// the request were in a program's own queue. Returns `None` for any other problem, or if the route sets no timeout.
fn busy_wait_max(route: &Route, problem: &Problem) -> Option<Duration> {
    let is_busy =
        route.profile().retry.waits_while_busy && problem.platform_code() == Some(Code::Overloaded);
    if is_busy {
        route.limits.timeout_s.map(seconds)
    } else {
        None
    }
}

/// The delay before retry number `retry` of a request, counted from 0. It starts at `BACKOFF_FIRST`, and doubles with
/// each retry up to `BACKOFF_MAX`.
pub(super) fn backoff(retry: u32) -> Duration {
    let delay = BACKOFF_FIRST.saturating_mul(1 << retry.min(16));
    delay.min(BACKOFF_MAX)
}
