//! Sends a request to one upstream, and waits for the head of the response.

use std::rc::Rc;
use std::time::Instant;

use dujiang_ingress::bypass::Bypass;
use dujiang_routing::Target;
use dujiang_routing::profile::Deadline;
use dujiang_types::headers::{HEADER_PROGRAM_ERROR, PROGRAM_RESPONSE_FIELDS_MAX};
use http::{HeaderValue, StatusCode};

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

/// The head of a response, the connection from which to read the body, and whether the request was fully sent.
type Exchanged = (ResponseHead, Connection, bool);

/// Sends the request to `target` on the shortest path that keeps the request's guarantees.
pub(super) async fn exchange(
    context: &mut RequestContext<'_>,
    outgoing: &mut UpstreamRequest<'_>,
    route: &Route,
    target: &Rc<Upstream>,
) -> Result<Exchanged, ForwardError> {
    context.stats.upstream = Some(target.address);
    let may_skip_sidecar =
        target.health.is_some() && route.has_sidecar() && outgoing.is_plain_read();
    if may_skip_sidecar
        && let Some(exchanged) = over_bypass(context, outgoing, route, target).await?
    {
        return Ok(exchanged);
    }

    let may_share =
        target.health.is_some() && !route.has_sidecar() && outgoing.may_share_connection();
    let exchanged = over_connection(context, outgoing, route, target, may_share).await?;
    if may_skip_sidecar && !is_sidecar_error(route, &exchanged.0) {
        target.program.record_response(Instant::now());
    }
    Ok(exchanged)
}

/// Sends a read straight to the program of the instance `target`. Returns `None` if the read must pass the sidecar.
///
/// That is also the result if the program closes the connection, or responds in an unusual way. A read may be repeated,
/// and only the sidecar then decides what the program's behavior means.
async fn over_bypass(
    context: &mut RequestContext<'_>,
    outgoing: &mut UpstreamRequest<'_>,
    route: &Route,
    target: &Rc<Upstream>,
) -> Result<Option<Exchanged>, ForwardError> {
    let application = route
        .application()
        .map_or("", |application| application.id.as_str());
    let unit = match route.target {
        Target::Unit(unit) => Some(&route.view.compiled.units[unit]),
        Target::Application(_) | Target::Backend(_) => None,
    };
    let permits =
        |bypass: &Bypass| bypass.permits(application, unit.map(|unit| (&unit.unit, unit.epoch)));

    let program = &target.program;
    let connection = program.connection(target.address, &context.worker.limits, permits);
    let Some(connection) = connection.await else {
        return Ok(None);
    };

    context.worker.counts.upstream_borrowed.add(1);
    match exchange_over(context, connection, outgoing, route, target).await {
        Ok((mut head, mut connection, fully_sent))
            if head.fields <= PROGRAM_RESPONSE_FIELDS_MAX =>
        {
            let now = Instant::now();
            program.record_response(now);
            if let Some(bypass) = &mut connection.bypass {
                bypass.record_response(head.status.as_u16(), now);
            }
            // Some servers close each connection after one response.
            if !head.keep_alive && !connection.reused {
                program.pause();
            }

            if head.status >= StatusCode::BAD_REQUEST {
                head.headers
                    .insert(HEADER_PROGRAM_ERROR, HeaderValue::from_static("1"));
            }
            Ok(Some((head, connection, fully_sent)))
        }
        Err((failed, Cause::Abandoned)) => Err(failed),
        Ok(_) | Err(_) => {
            program.pause();
            Ok(None)
        }
    }
}

/// Sends the request to `target` over a multiplexed or a pooled connection, or over a new one if there is none or the
/// old one was closed.
async fn over_connection(
    context: &mut RequestContext<'_>,
    outgoing: &mut UpstreamRequest<'_>,
    route: &Route,
    target: &Rc<Upstream>,
    may_share: bool,
) -> Result<Exchanged, ForwardError> {
    let worker = context.worker;
    let retryable = route.may_resend(outgoing.request);
    let open = if may_share && let Some(call) = target.call(retryable, worker.limits.connect_max) {
        worker.counts.upstream_multiplexed.add(1);
        Some(call)
    } else {
        target
            .take_idle(!retryable)
            .inspect(|_| worker.counts.upstream_reused.add(1))
    };

    if let Some(open) = open {
        match exchange_over(context, open, outgoing, route, target).await {
            // A connection closed while idle does not count against the upstream's health.
            Err((ForwardError::Unsent, _)) => {}
            Err((ForwardError::Sent(_), Cause::Closed))
                if retryable && outgoing.payload.is_replayable() =>
            {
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

/// What has ended an exchange that has failed.
#[derive(Clone, Copy)]
enum Cause {
    /// The connection was closed.
    Closed,
    /// The request's body or the response is not valid.
    Invalid,
    /// The gateway has stopped waiting.
    Abandoned,
}

/// Sends the request over `connection`, and waits for the head of the response.
async fn exchange_over(
    context: &mut RequestContext<'_>,
    mut connection: Connection,
    outgoing: &mut UpstreamRequest<'_>,
    route: &Route,
    target: &Rc<Upstream>,
) -> Result<Exchanged, (ForwardError, Cause)> {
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
            break result.map_err(|error| classify_error(&error, exchange.is_sent(), target));
        }
        let retryable = route.may_resend(outgoing.request);
        if let Some(failed) = watchdog.check(context, retryable, route, target, &exchange) {
            break Err((failed, Cause::Abandoned));
        }
    };

    let (head, fully_sent) = result?;
    Ok((head, connection, fully_sent))
}

/// Whether a 503 or 504 response comes from an instance's sidecar, because the application's program has not responded,
/// and not from the program itself. Such a response counts against the instance's health.
pub(super) fn is_sidecar_error(route: &Route, head: &ResponseHead) -> bool {
    matches!(head.status.as_u16(), 503 | 504)
        && route.has_sidecar()
        && !head.headers.contains_key(HEADER_PROGRAM_ERROR)
}

fn classify_error(
    broken: &ExchangeError,
    is_sent: bool,
    target: &Upstream,
) -> (ForwardError, Cause) {
    tracing::debug!(upstream = %target.address, is_sent, error = %broken, "upstream request failed");
    let cause = match broken {
        ExchangeError::Closed | ExchangeError::Io(_) => Cause::Closed,
        ExchangeError::Response(_) | ExchangeError::Payload(_) => Cause::Invalid,
    };
    let failed = match broken {
        ExchangeError::Payload(error) => ForwardError::Payload(*error),
        _ if !is_sent => ForwardError::Unsent,
        ExchangeError::Response(ResponseError::TooLarge) => ForwardError::ResponseTooLarge,
        ExchangeError::Response(_) => ForwardError::Sent("The upstream response is invalid."),
        ExchangeError::Closed | ExchangeError::Io(_) => {
            ForwardError::Sent("The upstream connection closed before the response.")
        }
    };

    (failed, cause)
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
            if exchange.is_sent() {
                ForwardError::Sent(reason)
            } else {
                ForwardError::Unsent
            }
        };
        let timeout = route.limits.timeout_s.map(seconds);

        if !exchange.starved
            && stalled_for >= timeout.unwrap_or(context.worker.limits.first_byte_max)
            || route.profile().retry.deadline == Deadline::FromArrival
                && context.started.elapsed() >= TOTAL_MAX + timeout.unwrap_or_default()
        {
            let is_final = timeout.is_some() && exchange.is_sent();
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
