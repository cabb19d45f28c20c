//! Receives a request: answers a load balancer's health check, identifies the client, and reads the body.

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Instant;

use http::{HeaderValue, Response, header, request};
use hyper::body::Incoming;

use super::context::{RequestContext, RequestStats, Route};
use crate::control::readiness;
use crate::downstream::ClientState;
use crate::downstream::holder::Holder;
use crate::downstream::response_body::{ResponseBody, problem_response};
use crate::message::payload::{Payload, PayloadError};
use crate::message::sanitize::FORWARDED_FOR;
use crate::problem;
use crate::telemetry::trace::{self, TraceContext};
use crate::worker::Worker;

pub(super) fn is_health_check(request: &request::Parts) -> bool {
    let header = request.headers.get(header::HOST);
    let header = header.map(|host| host.to_str().unwrap_or("invalid"));

    request.method.is_safe()
        && readiness::is_health_check(request.uri.path(), request.uri.host().or(header))
}

/// Answers a load balancer. The request is not counted, because the 503 of a drained gateway is not a failure.
pub(super) async fn answer_health_check(worker: &Worker) -> Response<ResponseBody> {
    match worker.readiness.check().await {
        Ok(()) => Response::new(ResponseBody::buffered("ok\n".into())),
        Err(reason) => problem_response(&problem::unavailable(&reason.to_string())),
    }
}

/// Identifies the client and the trace of a request that has arrived at `started`.
pub(super) fn new_context<'r>(
    worker: &'r Rc<Worker>,
    client: &'r Rc<ClientState>,
    request: &request::Parts,
    started: Instant,
) -> RequestContext<'r> {
    let trace = TraceContext::from_header(
        trace::traceparent(&request.headers),
        || worker.random(),
        || worker.may_sample(started),
    );

    RequestContext {
        worker,
        client,
        address: client_address(worker, client, request),
        started,
        trace,
        route: None,
        stats: RequestStats::default(),
    }
}

/// The address of a request's original client. The address comes from the header `X-Forwarded-For`, and has port 0, if
/// the peer is a DMZ gateway or a trusted proxy.
fn client_address(worker: &Worker, client: &ClientState, request: &request::Parts) -> SocketAddr {
    let peer = client.peer.get();
    let Some(first) = request.headers.get(FORWARDED_FOR) else {
        return peer;
    };

    let forwarded = if client.is_dmz_gateway() {
        first.to_str().ok().and_then(|text| text.parse().ok())
    } else if client.is_on_client_port() {
        let headers = request.headers.get_all(FORWARDED_FOR);
        let values = headers.iter().map(HeaderValue::as_bytes);
        let view = worker.view();
        view.map(|view| view.compiled.proxies().client_address(peer.ip(), values))
    } else {
        None
    };

    match forwarded {
        Some(address) if address != peer.ip() => SocketAddr::new(address, 0),
        _ => peer,
    }
}

/// The party that the request's connection and buffer are charged to: the caller of a service call, and otherwise the
/// application that serves the request.
pub(super) fn holder(context: &RequestContext<'_>, route: &Route) -> Holder {
    let caller = context.client.application.get().map(String::as_str);
    let callee = route
        .application()
        .map(|application| application.id.as_str());
    caller.or(callee).map_or(Holder::Unrouted, Holder::of)
}

/// Reads the body into memory or onto disk, so that the request can be repeated. Any other body stays a stream.
pub(super) async fn read_payload(
    context: &RequestContext<'_>,
    route: &Route,
    holder: Holder,
    body: Incoming,
) -> Result<Payload, PayloadError> {
    let worker = context.worker;
    let budget = if holder == Holder::BuiltIn {
        &worker.reserved_budget
    } else {
        &worker.budget
    };
    let payload = Payload::read(
        body,
        budget,
        context.body_bytes_max(),
        worker.limits.body_read_max,
    )
    .await?;

    match payload {
        Payload::Stream(stream) if route.profile().spools_bodies && context.owns_retries() => {
            Box::pin(stream.spool(
                &worker.spool_dir,
                &worker.spool_budget,
                worker.limits.stall_max,
            ))
            .await
        }
        payload => Ok(payload),
    }
}
