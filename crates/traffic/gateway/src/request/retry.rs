//! Repeats a request after an attempt has failed, as far as that is safe and the route's retry policy allows.
//!
//! 1. An attempt finds the unit on hold, is refused without being executed, or gets no response.
//! 2. If the attempt may have been executed, the gateway continues only for a read, or for a write with an
//!    `Idempotency-Key` on a route that deduplicates. Otherwise it reports an unknown outcome.
//! 3. A request for a unit is held. Any other request waits for a short backoff.
//! 4. The request is attempted again.
//!
//! [`dujiang_routing::profile::RetryPolicy`] has the two policies side by side.

use std::time::Instant;

use dujiang_types::{Code, Problem};
use http::{Response, StatusCode};

use super::attempt::attempt;
use super::context::{RequestContext, Route};
use super::hold::{Hold, await_turn, backoff, instance_wait_max, is_on_hold};
use super::outcome::{AttemptResult, is_refusal};
use super::outgoing::UpstreamRequest;
use super::route;
use crate::downstream::response_body::{ResponseBody, problem_response};
use crate::message::sanitize::ValidRequest;
use crate::problem;

/// Takes the result of a request's first attempt, and holds and retries the request where that is safe, until there
/// is a response or a limit is reached. Returns the response for the client, which may be an error from the
/// gateway.
pub(super) async fn run(
    context: &mut RequestContext<'_>,
    outgoing: &mut UpstreamRequest<'_>,
    first: AttemptResult,
) -> Response<ResponseBody> {
    let mut outcome = first;
    let mut hold = Hold::default();
    let mut retry = 0;
    let mut unanswered = 0;
    let failed_at = Instant::now();
    let response = loop {
        let problem = match outcome {
            AttemptResult::Response(response)
                if outgoing.unknown && is_refusal(response.status()) =>
            {
                // Only an overload ends by itself and is worth waiting for.
                if response.status() != StatusCode::TOO_MANY_REQUESTS
                    || !context.profile().retry.is_429_transient
                {
                    break problem_response(&problem::unanswered());
                }

                problem::shed()
            }
            AttemptResult::Response(response) => break response,
            AttemptResult::NotExecuted(problem) => problem,
            AttemptResult::Unknown(reason) => {
                // Reads have no side effects, so their outcome is never unknown.
                outgoing.unknown |= !outgoing.request.is_read();

                unanswered += 1;
                if !may_repeat_unanswered(context, outgoing.request, unanswered) {
                    break give_up(outgoing, &problem::unknown(reason));
                }

                problem::unavailable(reason)
            }
        };

        context.stats.is_overloaded = problem.platform_code() == Some(Code::Overloaded);
        if !context.owns_retries() || !outgoing.payload.is_replayable() {
            break give_up(outgoing, &problem);
        }

        let Ok(route) = route::decide(context, outgoing.request) else {
            break give_up(outgoing, &problem);
        };

        if route.unit().is_none() {
            if !may_retry_keyless(&route, &problem, retry, failed_at) {
                break give_up(outgoing, &problem);
            }
            tokio::time::sleep(backoff(retry)).await;
        } else if let Err(problem) = hold.wait(context, &route, problem, retry).await {
            break give_up(outgoing, &problem);
        }

        let _turn = if is_on_hold(&route) {
            await_turn(context, outgoing).await
        } else {
            None
        };

        retry += 1;
        outcome = attempt(context, outgoing).await;
    };

    context.stats.held = hold.finish();
    response
}

/// Whether a request may be sent again after `unanswered` attempts without a response. If so, the retry is charged to
/// the caller's budget.
fn may_repeat_unanswered(
    context: &RequestContext<'_>,
    request: &ValidRequest<'_>,
    unanswered: u32,
) -> bool {
    let reads_max = context.profile().retry.unanswered_reads_max;
    if request.is_read() && reads_max.is_some_and(|max| unanswered > max) {
        return false;
    }

    let grant = context.route.as_ref().and_then(Route::grant);
    context.may_resend(request) && grant.is_none_or(|(_, edge)| edge.try_retry())
}

/// Whether a request that is routed to no unit gets the retry with the number `retry`, counted from 0.
fn may_retry_keyless(route: &Route, problem: &Problem, retry: u32, failed_at: Instant) -> bool {
    match instance_wait_max(route, problem) {
        Some(max) => failed_at.elapsed() < max,
        None => retry < route.profile().retry.keyless_retries_max,
    }
}

/// Builds the error response for a request that the gateway will not retry again. If an earlier attempt may have been
/// executed, the response reports an unknown outcome, whatever the last `problem` was.
fn give_up(outgoing: &UpstreamRequest<'_>, problem: &Problem) -> Response<ResponseBody> {
    if outgoing.unknown && problem.platform_code() != Some(Code::OutcomeUnknown) {
        return problem_response(&problem::unanswered());
    }
    problem_response(problem)
}
