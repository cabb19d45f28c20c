//! The path of one request through the gateway. This file has the stages in order, and each module has one stage.
//!
//! | Stage | Modules | What happens |
//! | --- | --- | --- |
//! | Admit | `admit` | The request is validated, and its client is identified. |
//! | Route | `route` | The routing table names a unit, an application or an external system. |
//! | Authorize | `authorize`, `revocation` | The caller's access is checked, also under each later table. |
//! | Limit | `limit` | Rate limits apply at once, and traffic policies when the body has arrived. |
//! | Forward | `outgoing`, `attempt`, `forward`, `exchange`, `outcome` | One attempt goes to one upstream. |
//! | Hold and retry | `retry`, `hold` | After a failed attempt, the request waits, and is routed and forwarded again. |
//! | Respond | `respond`, `record` | The response is completed, counted and logged. |

mod admit;
mod alias;
mod attempt;
mod authorize;
mod context;
mod exchange;
mod forward;
mod grpc;
mod hold;
mod limit;
mod outcome;
mod outgoing;
mod record;
mod respond;
mod retry;
mod revocation;
mod route;
mod session_affinity;

use std::rc::Rc;
use std::time::Instant;

use dujiang_types::{Code, Problem};
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;

use self::attempt::attempt;
use self::context::{RequestContext, Route};
pub(crate) use self::grpc::LocalExecutor;
use self::outcome::AttemptResult;
use self::outgoing::UpstreamRequest;
use self::record::record;
pub(crate) use self::respond::mark_unknown_outcome;
use self::revocation::revoked;
use crate::downstream::ClientState;
use crate::downstream::holder::Holder;
use crate::downstream::response_body::{ResponseBody, problem_response};
use crate::message::payload::Payload;
use crate::message::sanitize::ValidRequest;
use crate::problem;
use crate::throttle::policies::GRPC_STATUS;
use crate::worker::Worker;

/// Serves one HTTP request of a client or of another gateway. Any failure becomes an error response.
pub(crate) async fn serve(
    worker: Rc<Worker>,
    client: Rc<ClientState>,
    request: Request<Incoming>,
) -> Result<Response<ResponseBody>, !> {
    client.on_request();
    let started = Instant::now();
    let (parts, body) = request.into_parts();
    if client.is_on_client_port() && admit::is_health_check(&parts) {
        let response = Box::pin(admit::answer_health_check(&worker)).await;
        client.on_response();
        return Ok(response);
    }

    let mut context = admit::new_context(&worker, &client, &parts, started);
    let request = ValidRequest::new(&parts);
    let is_lookup = request
        .as_ref()
        .is_ok_and(|request| context.is_provider_lookup(request));
    let mut response = match request {
        Ok(request) => handle(&mut context, &request, body).await,
        Err(rejection) => {
            respond::reject_unread(&context, &problem::from_rejection(rejection), &body)
        }
    };
    client.on_response();

    respond::finish(&mut context, &parts, &mut response);
    if !is_lookup {
        record(&context, &parts, response.status());
    }

    // Metrics and logs have recorded a policy's error under its HTTP status, but gRPC requires 200.
    if context.stats.is_policy_error && response.headers().contains_key(GRPC_STATUS) {
        *response.status_mut() = StatusCode::OK;
    }

    Ok(response)
}

/// Checks a valid request, and delivers the request unless its permission is revoked in the meantime.
async fn handle(
    context: &mut RequestContext<'_>,
    request: &ValidRequest<'_>,
    body: Incoming,
) -> Response<ResponseBody> {
    let route = match check(context, request) {
        Ok(route) => route,
        Err(problem) => return respond::reject_unread(context, &problem, &body),
    };

    let grant = authorize::stream_grant(request, &route);
    let RequestContext { worker, client, .. } = *context;
    let result = tokio::select! {
        biased;
        refusal = revoked(worker, client, request, grant.as_deref()) => Err(refusal),
        response = deliver(context, request, &route, body) => Ok(response),
    };

    match result {
        Ok(mut response) => {
            respond::apply_route(context, request, &route, grant, &mut response);
            response
        }
        Err(refusal) => respond::abandon(context, request, &refusal),
    }
}

/// The stages that need only the request's head. Returns the route, or the problem with which to refuse the request.
fn check(context: &mut RequestContext<'_>, request: &ValidRequest<'_>) -> Result<Route, Problem> {
    let route = route::decide(context, request)?;
    authorize::check_route(context, request, &route)?;
    limit::check_rate(context, request, &route)?;
    Ok(route)
}

/// Reads the body, and forwards the request under the application's traffic policies.
async fn deliver<'c>(
    context: &mut RequestContext<'c>,
    request: &ValidRequest<'_>,
    route: &Route,
    body: Incoming,
) -> Response<ResponseBody> {
    let holder = admit::holder(context, route);
    if request.is_grpc() {
        context.client.holder.set(holder);
        let send = async |context: &mut RequestContext<'c>| {
            Box::pin(forward_grpc(context, request, route, body)).await
        };
        return match limit::governed(context, request, route) {
            Some(governed) => Box::pin(limit::enforce(context, governed, send)).await,
            None => send(context).await,
        };
    }

    let payload = match admit::read_payload(context, route, holder, body).await {
        Ok(payload) => payload,
        Err(error) => return context.bad_payload(error),
    };
    // A client that is still sending its body could otherwise keep a protected connection by sending slowly.
    if holder != Holder::BuiltIn || !matches!(payload, Payload::Stream(_)) {
        context.client.holder.set(holder);
    }

    // Policies apply once the body has arrived, so that a slow client cannot use up a limit or a timeout.
    let mut outgoing = UpstreamRequest::new(context, request, route, payload);
    let Some(governed) = limit::governed(context, request, route) else {
        return forward(context, &mut outgoing).await;
    };

    let send = async |context: &mut RequestContext<'c>| forward(context, &mut outgoing).await;
    let response = Box::pin(limit::enforce(context, governed, send)).await;
    if context.stats.is_policy_error && matches!(outgoing.payload, Payload::Stream(_)) {
        context.client.linger(); // the client is still sending the request body
    }

    response
}

/// Makes the first attempt. If that attempt fails, holds and retries the request.
async fn forward(
    context: &mut RequestContext<'_>,
    outgoing: &mut UpstreamRequest<'_>,
) -> Response<ResponseBody> {
    match attempt(context, outgoing).await {
        AttemptResult::Response(response) if !outgoing.unknown => response,
        // Boxed to keep this large, rarely used future out of the fast path.
        failed => Box::pin(retry::run(context, outgoing, failed)).await,
    }
}

/// Forwards a request for a tunnel, and then runs the gRPC call through that tunnel.
async fn forward_grpc(
    context: &mut RequestContext<'_>,
    request: &ValidRequest<'_>,
    route: &Route,
    body: Incoming,
) -> Response<ResponseBody> {
    if !route.profile().serves_grpc {
        return problem_response(&Problem::new(
            Code::RouteUnknown,
            "This path does not serve gRPC.",
        ));
    }

    let mut outgoing = UpstreamRequest::new(context, request, route, Payload::None);
    let response = forward(context, &mut outgoing).await;
    let Some(tunnel) = context.client.tunnel.take() else {
        return response;
    };

    match tokio::time::timeout(
        route.stream_idle_max(),
        grpc::call(tunnel, &outgoing.head, body, context.body_bytes_max()),
    )
    .await
    {
        Ok(Ok(response)) => response,
        Ok(Err(error)) => problem_response(&problem::unknown(&format!(
            "The gRPC call failed: {error}."
        ))),
        Err(_) => problem_response(&problem::unknown(
            "Timed out waiting for the upstream response.",
        )),
    }
}
