//! Sends a request to one upstream, and waits for the head of the response.

use std::rc::Rc;
use std::time::Instant;

use dujiang_routing::Target;
use dujiang_routing::profile::Deadline;

use super::context::{RequestContext, Route, seconds};
use super::outgoing::UpstreamRequest;
use crate::limits::{TICK, TOTAL_MAX};
use crate::message::payload::PayloadError;
use crate::message::response_head::{ResponseError, ResponseHead};
use crate::upstream::{Connection, Exchange, ExchangeError, Upstream};

pub(super) enum ForwardError {
    /// No byte of the request was sent to the upstream, so the request was certainly not executed.
    Unsent,
    /// The attempt has failed after bytes were sent to the upstream, so the request may have been executed. The text
    /// says why it failed.
    Sent(&'static str),
    /// The upstream has not responded within the route's own timeout. The request is not retried, because a retry must
    /// not extend that timeout.
    TimedOut,
    /// The upstream has responded with more headers than the gateway accepts, and would do so again.
    ResponseTooLarge,
    /// The gateway could not read the client's request body while it was forwarding the request.
    Payload(PayloadError),
}

/// Sends the request to `target` over a pooled connection, or over a new one if there is none or the pooled one was
/// closed. Returns the response head, the connection from which to read the body, and whether the request was fully
/// sent.
pub(super) async fn exchange(
    context: &mut RequestContext<'_>,
    outgoing: &mut UpstreamRequest<'_>,
    route: &Route,
    target: &Rc<Upstream>,
) -> Result<(ResponseHead, Connection, bool), ForwardError> {
    context.stats.upstream = Some(target.address);
    let retryable = route.may_resend(outgoing.request);
    if let Some(idle) = target.take_idle(!retryable) {
        context.worker.counts.upstream_reused.add(1);
        match exchange_over(context, idle, outgoing, route, target).await {
            // A connection closed while idle does not count against the upstream's health.
            Err((ForwardError::Unsent, _)) => {}
            Err((ForwardError::Sent(_), true)) if retryable && outgoing.payload.is_replayable() => {
                outgoing.unknown |= !outgoing.request.is_read();
            }
            other => return other.map_err(|(failed, _)| failed),
        }
    }

    context.worker.counts.upstream_opened.add(1);
    let result = target.connect(context.worker.limits.connect_max).await;
    let connection = result.map_err(|error| {
        tracing::debug!(upstream = %target.address, %error, "cannot connect");
        ForwardError::Unsent
    })?;
    exchange_over(context, connection, outgoing, route, target)
        .await
        .map_err(|(failed, _)| failed)
}

/// Sends the request over `connection`, and returns the response head, the connection, and whether the request was
/// fully sent. The flag in the error is true if the connection was closed.
async fn exchange_over(
    context: &mut RequestContext<'_>,
    mut connection: Connection,
    outgoing: &mut UpstreamRequest<'_>,
    route: &Route,
    target: &Rc<Upstream>,
) -> Result<(ResponseHead, Connection, bool), (ForwardError, bool)> {
    context.stats.attempts += 1;
    outgoing.complete(
        route
            .unit()
            .map(|unit| (&unit.headers[..], target.health.is_none())),
    );

    let method = &outgoing.request.parts.method;
    let mut exchange = Exchange::new(
        &mut connection,
        method,
        &mut outgoing.head,
        &mut outgoing.payload,
    );
    let mut watchdog = Watchdog {
        last_progress_at: Instant::now(),
        progress: 0,
    };

    let result = loop {
        if let Ok(result) = tokio::time::timeout(TICK, exchange.run()).await {
            break result.map_err(|error| classify_error(&error, exchange.sent, target));
        }
        let retryable = route.may_resend(outgoing.request);
        if let Some(failed) = watchdog.check(context, retryable, route, target, &exchange) {
            break Err((failed, false));
        }
    };

    let (head, fully_sent) = result?;
    Ok((head, connection, fully_sent))
}

fn classify_error(broken: &ExchangeError, sent: u64, target: &Upstream) -> (ForwardError, bool) {
    tracing::debug!(upstream = %target.address, sent, error = %broken, "upstream request failed");
    let closed = matches!(broken, ExchangeError::Closed | ExchangeError::Io(_));
    let failed = match broken {
        ExchangeError::Payload(error) => ForwardError::Payload(*error),
        _ if sent == 0 => ForwardError::Unsent,
        ExchangeError::Response(ResponseError::TooLarge) => ForwardError::ResponseTooLarge,
        ExchangeError::Response(_) => ForwardError::Sent("The upstream response is invalid."),
        ExchangeError::Closed | ExchangeError::Io(_) => {
            ForwardError::Sent("The upstream connection closed before the response.")
        }
    };

    (failed, closed)
}

/// Watches one attempt while the gateway waits for the upstream's response. It detects that the attempt has stalled, or
/// has become pointless because the unit has moved or the instance is down.
struct Watchdog {
    last_progress_at: Instant,
    progress: u64,
}

impl Watchdog {
    /// Returns the reason to abandon a forwarding attempt, or `None` to keep waiting. An attempt is abandoned after a
    /// timeout and, if it is `retryable`, when the unit has moved or the instance is down.
    fn check(
        &mut self,
        context: &RequestContext<'_>,
        retryable: bool,
        route: &Route,
        target: &Upstream,
        exchange: &Exchange<'_>,
    ) -> Option<ForwardError> {
        if exchange.progress != self.progress {
            self.progress = exchange.progress;
            self.last_progress_at = Instant::now();
        }

        let stalled_for = self.last_progress_at.elapsed();
        if exchange.starved && stalled_for >= context.worker.limits.stall_max {
            return Some(ForwardError::Payload(PayloadError::TimedOut));
        }

        let failed = |reason| {
            if exchange.sent == 0 {
                ForwardError::Unsent
            } else {
                ForwardError::Sent(reason)
            }
        };
        let timeout = route.limits.timeout_s.map(seconds);

        if !exchange.starved
            && stalled_for >= timeout.unwrap_or(context.worker.limits.first_byte_max)
            || route.profile().retry.deadline == Deadline::FromArrival
                && context.started.elapsed() >= TOTAL_MAX + timeout.unwrap_or_default()
        {
            let is_final = timeout.is_some() && exchange.sent > 0;
            return Some(if is_final {
                ForwardError::TimedOut
            } else {
                failed("Timed out waiting for the upstream response.")
            });
        }

        // A former home or a dead instance will not respond, so retry elsewhere if that is safe.
        let obsolete = has_moved(context, route)
            || target
                .health
                .as_ref()
                .is_some_and(|health| health.is_down());
        (retryable && obsolete).then(|| failed("The unit has moved, or the instance is down."))
    }
}

/// Whether the request's unit has moved or failed over since the request was routed, as shown by a higher epoch in
/// the current routing table. False for a request without a unit.
fn has_moved(context: &RequestContext<'_>, route: &Route) -> bool {
    let Target::Unit(unit) = route.target else {
        return false;
    };

    let original = &route.view.compiled.units[unit];
    let Some(view) = context.worker.view() else {
        return false;
    };

    view.compiled
        .units
        .iter()
        .any(|now| now.unit == original.unit && now.epoch > original.epoch)
}
