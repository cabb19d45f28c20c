//! Applies the rate limits and the application's traffic policies, and builds the policies' error responses.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use dujiang_api::traffic::policy::ANONYMOUS;
use dujiang_routing::boundary::LenientPath;
use dujiang_routing::policy::{Outcome, Rejection};
use dujiang_types::{Code, Problem};
use http::{HeaderValue, Response, StatusCode, header};

use super::context::{RequestContext, Route};
use super::hold::backoff;
use crate::downstream::response_body::{ResponseBody, problem_response};
use crate::message::sanitize::ValidRequest;
use crate::throttle::policies::{ApplicationPolicies, GRPC_STATUS, Permit};

const GRPC_DEADLINE_EXCEEDED: u16 = 4;
const GRPC_RESOURCE_EXHAUSTED: u16 = 8;
const GRPC_UNAVAILABLE: u16 = 14;

/// A request that this gateway must check against traffic policies.
pub(super) struct Governed<'r> {
    request: &'r ValidRequest<'r>,
    route: &'r Route,
    policies: &'r Arc<ApplicationPolicies>,
    caller: &'r str,
}

impl Governed<'_> {
    /// Admits the request. During a move, this can wait until a concurrency limit has room.
    async fn admit(&self) -> Result<Permit, Rejection> {
        let mut permit = self
            .policies
            .admit(self.caller, self.request.parts.uri.path())?;
        let mut retry = 0;
        while !permit.try_start()? {
            tokio::time::sleep(backoff(retry)).await;
            retry += 1;
        }

        Ok(permit)
    }
}

/// Applies the rate limit of the caller's grant, or the default limit for anonymous clients. A retry is not counted.
pub(super) fn check_rate(
    context: &RequestContext<'_>,
    request: &ValidRequest<'_>,
    route: &Route,
) -> Result<(), Problem> {
    if route
        .grant()
        .is_some_and(|(grant, edge)| !edge.admit(grant.requests_per_second, context.started))
    {
        return Err(
            Problem::new(Code::RateLimited, "Slow down, or request a higher limit.")
                .with_retry_after(1),
        );
    }

    limit_anonymous(context, request, route)
}

/// Applies the default rate limit to an external request without an API key. A traffic policy with a rate replaces
/// the default. A DMZ gateway knows no policies, and leaves the limit to its host's gateway.
fn limit_anonymous(
    context: &RequestContext<'_>,
    request: &ValidRequest<'_>,
    route: &Route,
) -> Result<(), Problem> {
    if !context.client.is_external() || route.grant.is_some() || context.worker.is_dmz {
        return Ok(());
    }

    let application = route.application();
    let id = application.map_or("", |application| application.id.as_str());
    let limit = context.worker.limits.anonymous_requests_per_s_max;
    if context
        .worker
        .policies
        .addresses
        .admit(id, context.address.ip(), limit, context.started)
    {
        return Ok(());
    }

    let path = LenientPath::new(request.parts.uri.path());
    let mut policies = application
        .into_iter()
        .flat_map(|application| application.policies.values());
    let has_own_rate = policies.any(|policy| {
        policy.requests_per_second.is_some()
            && policy.covers_caller(ANONYMOUS)
            && policy
                .prefix
                .as_deref()
                .is_none_or(|prefix| path.may_start_with(prefix))
    });
    if has_own_rate {
        return Ok(());
    }

    let detail = format!(
        "This address has sent more than {limit} requests per second. Slow down, or ask the application's owner for a traffic policy with a higher rate."
    );
    Err(Problem::new(Code::RateLimited, detail).with_retry_after(1))
}

/// Returns `None` if the request is exempt from traffic policies: its application has none, another gateway has
/// already applied them, or the application calls itself, as for a message between its units.
pub(super) fn governed<'r>(
    context: &RequestContext<'_>,
    request: &'r ValidRequest<'r>,
    route: &'r Route,
) -> Option<Governed<'r>> {
    let policies = route.view.applications[route.application?]
        .policies
        .as_ref()?;
    let caller = match route.grant() {
        Some((grant, _)) => grant.caller.as_str(),
        None if context.client.is_external() => ANONYMOUS,
        None => return None,
    };

    Some(Governed {
        request,
        route,
        policies,
        caller,
    })
}

/// Runs `forward`, which includes all holding and retries, unless a policy rejects the request or times it out.
pub(super) async fn enforce<'c>(
    context: &mut RequestContext<'c>,
    governed: Governed<'_>,
    forward: impl AsyncFnOnce(&mut RequestContext<'c>) -> Response<ResponseBody>,
) -> Response<ResponseBody> {
    let request = governed.request;
    let mut permit = match governed.admit().await {
        Ok(permit) => permit,
        Err(rejection) => return policy_error(context, request, &rejected(&rejection)),
    };

    let started = Instant::now();
    let result = tokio::select! {
        biased;
        response = forward(context) => Ok(response),
        policy = permit.expired() => Err(policy),
    };

    match result {
        Ok(response) => record_outcome(permit, request, response),
        Err(policy) => {
            permit.finish(Outcome::TimedOut);
            let detail = format!(
                "The application did not respond within the timeout of the traffic policy {policy}."
            );
            let problem = Problem::new(Code::PolicyTimeout, detail);

            // The abandoned attempt has recorded nothing, so a slow canary would otherwise pass its analysis.
            let route = context.route.as_ref().unwrap_or(governed.route);
            if let Some(application) = route.application
                && let Some(tracks) = &route.view.applications[application].tracks
            {
                tracks[usize::from(route.is_canary)]
                    .record_response(problem.status, started.elapsed());
            }

            policy_error(context, request, &problem)
        }
    }
}

/// Builds the response for a policy's error. A gRPC client gets a Trailers-Only response, which keeps the problem's
/// HTTP status until the request has been recorded.
fn policy_error(
    context: &mut RequestContext<'_>,
    request: &ValidRequest<'_>,
    problem: &Problem,
) -> Response<ResponseBody> {
    context.stats.is_policy_error = true;
    let mut response = problem_response(problem);
    if !request.is_grpc() {
        return response;
    }

    let status = match response.status() {
        StatusCode::TOO_MANY_REQUESTS => GRPC_RESOURCE_EXHAUSTED,
        StatusCode::GATEWAY_TIMEOUT => GRPC_DEADLINE_EXCEEDED,
        _ => GRPC_UNAVAILABLE,
    };
    let headers = response.headers_mut();
    headers.insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("application/grpc"),
    );
    headers.insert(GRPC_STATUS, status.into());
    if let Ok(message) =
        HeaderValue::try_from(format!("{}: {}", problem.code, problem.detail).into_bytes())
    {
        headers.insert("grpc-message", message);
    }
    if let Some(seconds) = problem.retry_after {
        headers.insert(
            "grpc-retry-pushback-ms",
            seconds.saturating_mul(1_000).into(),
        );
    }

    response.map(|_| ResponseBody::buffered(Bytes::new()))
}

/// Passes the result of a request to its policies: now, or at the end of a gRPC response whose status is in the trailers.
fn record_outcome(
    mut permit: Permit,
    request: &ValidRequest<'_>,
    mut response: Response<ResponseBody>,
) -> Response<ResponseBody> {
    if !request.is_grpc() || response.status() != StatusCode::OK {
        permit.finish(Outcome::of_http(response.status().as_u16()));
    } else if let Some(status) = response.headers().get(GRPC_STATUS) {
        permit.finish(Outcome::of_grpc(status.as_bytes()));
    } else {
        response.body_mut().finish_at_trailers(permit);
    }

    response
}

fn rejected(rejection: &Rejection) -> Problem {
    let code = match rejection.outcome {
        Outcome::CircuitOpen => Code::PolicyCircuitOpen,
        Outcome::ConcurrencyLimited => Code::PolicyConcurrencyLimited,
        _ => Code::PolicyRateLimited,
    };
    let detail = format!(
        "The traffic policy {} has rejected this attempt. Retry later, or ask the application's owner to change the policy.",
        rejection.policy
    );

    Problem::new(code, detail).with_retry_after(rejection.retry_after_s)
}
