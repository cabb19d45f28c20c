//! Forwards a request whose routing key is an alias, such as a legacy account number.
//!
//! The unit that the alias hashes to knows the alias's owner. Each attempt resolves the alias again, so that a held
//! request follows a cutover. A stale result is harmless, because each side refuses requests for records that it does
//! not own.

use std::ops::Range;

use dujiang_routing::Target;
use dujiang_types::headers::HEADER_IDEMPOTENCY_KEY;
use dujiang_types::import::{ALIASES_PATH, AliasTarget};
use dujiang_types::{Code, Problem};
use http::{Request, StatusCode, header, request};
use http_body_util::{BodyExt as _, Limited};

use super::context::{RequestContext, RequestStats, Route};
use super::forward::attempt_route;
use super::outcome::AttemptResult;
use super::outgoing::UpstreamRequest;
use crate::downstream::response_body::problem_response;
use crate::limits::{PROBLEM_BYTES_MAX, STALL_MAX};
use crate::message::payload::Payload;
use crate::message::sanitize::ValidRequest;
use crate::problem;

fn unresolved() -> AttemptResult {
    AttemptResult::NotExecuted(problem::unavailable(
        "The owner of the routing key cannot be determined.",
    ))
}

/// Makes one attempt to forward a request whose routing key is an alias, such as a legacy account number. Looks the
/// alias up, and then sends the request to the legacy system, or with the real routing key to that key's unit.
/// `alias` is the alias's byte range in the path, and `route` leads to the unit that resolves it.
pub(super) async fn attempt_alias(
    context: &mut RequestContext<'_>,
    outgoing: &mut UpstreamRequest<'_>,
    route: Route,
    alias: Range<usize>,
) -> AttemptResult {
    let request = outgoing.request;
    let prefix = &request.path[..alias.start];
    let rest = &request.path[alias.end..];
    let lookup = format!("{ALIASES_PATH}{}?prefix={prefix}", &request.path[alias]);
    let key = match resolve(context, request, &route, &lookup).await {
        Ok(AliasTarget::Key(key)) => key,
        Ok(AliasTarget::Legacy) => {
            // Without a legacy system, the application reports the unknown key.
            let backend = route
                .application()
                .and_then(|application| route.view.compiled.legacy_backend(&application.id));
            let target = backend.map_or(route.target, Target::Backend);
            return attempt_route(context, outgoing, &Route { target, ..route }).await;
        }
        Err(result) => return result,
    };

    let mut parts = request.parts.clone();
    let Ok(uri) = format!("{prefix}{key}{rest}").parse() else {
        return unresolved();
    };

    parts.uri = uri;
    let Some((rewritten, route)) = reroute(&parts, &route) else {
        return unresolved();
    };

    let mut inner = UpstreamRequest::new(
        context,
        &rewritten,
        &route,
        std::mem::replace(&mut outgoing.payload, Payload::None),
    );
    inner.unknown = outgoing.unknown;

    let result = attempt_route(context, &mut inner, &route).await;
    outgoing.payload = inner.payload;
    outgoing.unknown = inner.unknown;
    if matches!(result, AttemptResult::Response(_)) {
        // Metrics and the response journal name the unit that executed the request.
        context.route = Some(route);
    }

    result
}

/// Asks the application whether an alias belongs to the legacy system or to one of its routing keys, with a GET of
/// `path`. The request's idempotency key is passed on, to identify a retry of a request that the legacy system has
/// executed. An error is the result of the whole forwarding attempt.
#[expect(
    clippy::result_large_err,
    reason = "the caller returns the error as its own result"
)]
async fn resolve(
    context: &RequestContext<'_>,
    request: &ValidRequest<'_>,
    route: &Route,
    path: &str,
) -> Result<AliasTarget, AttemptResult> {
    let mut lookup = Request::get(path).header(header::HOST, "gateway");
    if let Some(key) = request.text(HEADER_IDEMPOTENCY_KEY) {
        lookup = lookup.header(HEADER_IDEMPOTENCY_KEY, key.as_bytes());
    }

    let (parts, ()) = lookup.body(()).map_err(|_| unresolved())?.into_parts();
    let (lookup, route) = reroute(&parts, route).ok_or_else(unresolved)?;
    let mut inner = RequestContext {
        stats: RequestStats::default(),
        trace: context.trace.clone(),
        route: None,
        ..*context
    };
    let mut outgoing = UpstreamRequest::new(&inner, &lookup, &route, Payload::None);

    let response = match attempt_route(&mut inner, &mut outgoing, &route).await {
        AttemptResult::Response(response) if response.status() == StatusCode::OK => response,
        AttemptResult::Response(response) if response.status() == StatusCode::NOT_FOUND => {
            let problem = Problem::new(
                Code::RoutingKeyInvalid,
                "The application does not resolve aliases.",
            );
            return Err(AttemptResult::Response(problem_response(&problem)));
        }
        held @ AttemptResult::NotExecuted(_) => return Err(held),
        AttemptResult::Response(_) | AttemptResult::Unknown(_) => return Err(unresolved()),
    };

    let body = Limited::new(response.into_body(), PROBLEM_BYTES_MAX).collect();
    let body = tokio::time::timeout(STALL_MAX, body)
        .await
        .ok()
        .and_then(Result::ok);
    body.and_then(|body| serde_json::from_slice(&body.to_bytes()).ok())
        .ok_or_else(unresolved)
}

/// Validates and routes a request that the gateway has built itself, such as an alias lookup, with the same application
/// and routing table as `route`. Returns `None` if the request is invalid or has no route.
fn reroute<'p>(parts: &'p request::Parts, route: &Route) -> Option<(ValidRequest<'p>, Route)> {
    let request = ValidRequest::new(parts).ok()?;
    let target = route
        .view
        .compiled
        .target(route.application, request.path, |name| request.header(name))
        .ok()?;
    Some((
        request,
        Route {
            target,
            ..route.clone()
        },
    ))
}
