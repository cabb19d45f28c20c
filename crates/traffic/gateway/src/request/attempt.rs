//! One attempt to forward a request, under the current routing table.

use super::alias::attempt_alias;
use super::context::RequestContext;
use super::forward::attempt_route;
use super::outcome::AttemptResult;
use super::outgoing::UpstreamRequest;
use super::route;
use crate::downstream::response_body::problem_response;

/// Makes one attempt to forward the request, using the current routing table. The result is a response for the
/// client, or says whether the request was certainly not executed or may have been, so that the caller can decide
/// on a retry.
pub(super) async fn attempt(
    context: &mut RequestContext<'_>,
    outgoing: &mut UpstreamRequest<'_>,
) -> AttemptResult {
    let route = match route::decide(context, outgoing.request) {
        Ok(route) => route,
        Err(problem) if problem.is_not_executed() || outgoing.unknown => {
            return AttemptResult::NotExecuted(problem);
        }
        Err(problem) => return AttemptResult::Response(problem_response(&problem)),
    };
    if outgoing.unknown && !route.may_resend(outgoing.request) {
        return AttemptResult::Unknown(
            "The route changed after an attempt that received no response.",
        );
    }

    let alias = route
        .application()
        .and_then(|application| application.alias(outgoing.request.path));
    match alias {
        Some(alias) if !context.client.is_gateway() => {
            Box::pin(attempt_alias(context, outgoing, route, alias)).await
        }
        _ => attempt_route(context, outgoing, &route).await,
    }
}
