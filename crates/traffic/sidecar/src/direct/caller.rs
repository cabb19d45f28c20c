//! Makes one attempt to send a program's call to the callee's sidecar.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use bytes::Bytes;
use dujiang_api::application::route::RouteLimits;
use dujiang_routing::direct::{DirectRoute, HEADER_DIRECT};
use dujiang_types::headers::{HEADER_CALLER, HEADER_SERVICE};
use dujiang_types::scope::{name_of, sibling_id};
use dujiang_types::{Code, Problem};
use futures_util::FutureExt as _;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use tokio::time::{Instant, sleep, timeout};

use super::grpc;
use super::idle::with_idle_timeout;
use super::message::{
    HEADER_REFUSED, UPGRADE_GRPC, header_text, is_read, is_small, needs_gateway, read_body,
    response_timeout,
};
use super::pool::Pool;
use crate::context::Context;

/// How often a waiting call checks that its callee's sidecar is still running.
const LIVENESS_INTERVAL: Duration = Duration::from_secs(1);
/// How much longer than the route's timeout the caller waits, so that the callee's sidecar reports the timeout first.
const TIMEOUT_MARGIN: Duration = Duration::from_secs(3);

pub(crate) enum Attempt {
    Response(Response),
    /// The call was not completed directly, and can be sent through the gateway with this body. Either the call was not
    /// executed, or it is a read.
    Declined(Body),
}

pub(crate) struct Caller {
    context: Arc<Context>,
    pool: Pool,
    /// Whether this sidecar runs in a Kubernetes Pod. A Pod's network policy admits only Pods of the same environment,
    /// so calls to other environments go through the gateway.
    is_in_pod: bool,
    id: HeaderValue,
    uid: HeaderValue,
}

impl Caller {
    pub(crate) fn new(context: Arc<Context>, is_in_pod: bool) -> io::Result<Self> {
        let id = HeaderValue::from_str(&context.name).map_err(io::Error::other)?;
        let uid = HeaderValue::from_str(context.identity.name().uid()).map_err(io::Error::other)?;
        let pool = Pool::new(&context.identity, !is_in_pod)?;

        Ok(Self {
            context,
            pool,
            is_in_pod,
            id,
            uid,
        })
    }

    /// Makes one attempt to send a call directly to the sidecar of an instance of `service`. Returns the response, or
    /// gives the body back if the call should go through the gateway instead. `head` must have the callee's path, and
    /// no hop-by-hop headers.
    pub(crate) async fn attempt(
        &self,
        service: &str,
        head: &Parts,
        body: Body,
    ) -> Result<Attempt, Problem> {
        let router = self.context.direct.borrow().clone();
        let direct_router = match router.as_deref() {
            Some(router) if !needs_gateway(head) && !is_sampled(head) => Some(router),
            _ => None,
        };
        let route = direct_router
            .and_then(|router| {
                router.outgoing(service, head.uri.path(), &|name| {
                    header_text(&head.headers, name)
                })
            })
            .filter(|route| {
                !self.is_in_pod || sibling_id(&self.context.name, name_of(route.id)) == route.id
            });
        let Some((route, address)) =
            route.and_then(|route| Some((route, self.pool.select(&route)?)))
        else {
            return Ok(Attempt::Declined(body));
        };

        if grpc::is_grpc(head) {
            return self.attempt_grpc(&route, address, head, body).boxed().await;
        }
        if !is_small(&body) {
            return Ok(Attempt::Declined(body));
        }

        let body = read_body(body)
            .await
            .ok_or_else(|| Problem::new(Code::RequestIncomplete, "the body did not arrive"))?;
        let request = self.request(&route, head, body.clone());
        let Some(response) = self
            .exchange(&route, address, request, is_read(&head.method))
            .await?
        else {
            return Ok(Attempt::Declined(Body::from(body)));
        };

        let media_type = response.headers().get(header::CONTENT_TYPE);
        let is_stream =
            media_type.is_some_and(|value| value.as_bytes().starts_with(b"text/event-stream"));
        let limit = idle_timeout(route.limits, is_stream);
        Ok(Attempt::Response(
            response.map(|body| with_idle_timeout(body, limit)),
        ))
    }

    /// Attempts a direct gRPC call. The callee first authorizes an upgrade request, so after a refusal the call's
    /// messages are still unread and can go to the gateway.
    async fn attempt_grpc(
        &self,
        route: &DirectRoute<'_>,
        address: SocketAddr,
        head: &Parts,
        body: Body,
    ) -> Result<Attempt, Problem> {
        let mut request = self.request(route, head, Bytes::new());
        let headers = request.headers_mut();
        headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(header::UPGRADE, HeaderValue::from_static(UPGRADE_GRPC));

        let Some(response) = self.exchange(route, address, request, true).await? else {
            return Ok(Attempt::Declined(body));
        };
        let Ok(tunnel) = hyper::upgrade::on(response).await else {
            return Ok(Attempt::Declined(body));
        };

        let limit = idle_timeout(route.limits, true);
        let channel = grpc::connect(Box::new(TokioIo::new(tunnel))).await?;
        let call = grpc::send(channel, head.clone(), body);
        let response = timeout(limit, call).await.map_err(|_| unanswered())??;
        Ok(Attempt::Response(
            response.map(|body| with_idle_timeout(body, limit)),
        ))
    }

    fn request(&self, route: &DirectRoute<'_>, head: &Parts, body: Bytes) -> Request {
        let mut headers = head.headers.clone();
        headers.remove(header::CONTENT_LENGTH);
        headers.insert(HEADER_CALLER, self.id.clone());
        headers.insert(HEADER_DIRECT, self.uid.clone());
        if let Ok(callee) = HeaderValue::from_str(route.id) {
            headers.insert(HEADER_SERVICE, callee);
        }

        let mut request = Request::new(Body::from(body));
        *request.method_mut() = head.method.clone();
        *request.uri_mut() = head.uri.clone();
        *request.headers_mut() = headers;
        request
    }

    /// Sends a request to the callee's sidecar and waits for the response head. Returns `None` if the request was not
    /// executed, or if it got no response and `may_resend` is true.
    async fn exchange(
        &self,
        route: &DirectRoute<'_>,
        address: SocketAddr,
        request: Request,
        may_resend: bool,
    ) -> Result<Option<Response<Incoming>>, Problem> {
        let connection = match self.pool.take(address, route) {
            None => self.pool.connect(address, route).boxed().await,
            idle => idle,
        };
        let Some(mut connection) = connection else {
            return Ok(None);
        };

        let sent = connection.sender.try_send_request(request);
        let response = tokio::select! {
            biased;
            result = sent => match result {
                Ok(response) => Some(response),
                Err(error) if error.message().is_some() => return Ok(None),
                Err(_) => None,
            },
            () = self.abandoned(route, address, may_resend) => None,
        };

        match response {
            Some(response) if !response.headers().contains_key(HEADER_REFUSED) => {
                if response.status() != StatusCode::SWITCHING_PROTOCOLS {
                    self.pool.release(address, connection);
                }
                Ok(Some(response))
            }
            refusal => {
                self.pool.eject(address);
                if refusal.is_some() || may_resend {
                    Ok(None)
                } else {
                    Err(unanswered())
                }
            }
        }
    }

    /// Resolves when the caller should stop waiting: at the route's timeout, or, if `may_resend`, when the callee is
    /// down or its unit has moved.
    async fn abandoned(&self, route: &DirectRoute<'_>, address: SocketAddr, may_resend: bool) {
        let deadline = Instant::now() + response_timeout(route.limits) + TIMEOUT_MARGIN;

        while Instant::now() < deadline {
            sleep(LIVENESS_INTERVAL).await;
            let is_down = self.pool.connect(address, route).await.is_none();
            if may_resend && (is_down || self.has_moved(route)) {
                return;
            }
        }
    }

    fn has_moved(&self, route: &DirectRoute<'_>) -> bool {
        let Some((unit, epoch)) = route.unit else {
            return false;
        };

        let router = self.context.direct.borrow();
        let current = router.as_deref().and_then(|router| router.unit(unit));
        current.is_some_and(|(current, _)| current > epoch)
    }
}

/// Whether the call's trace is sampled (W3C Trace Context), so that a gateway must record its span.
fn is_sampled(head: &Parts) -> bool {
    let flags = head
        .headers
        .get("traceparent")
        .and_then(|value| char::from(*value.as_bytes().last()?).to_digit(16));
    flags.is_some_and(|flags| flags & 1 == 1)
}

fn idle_timeout(limits: RouteLimits, is_stream: bool) -> Duration {
    let default = if is_stream {
        RouteLimits::STREAM_IDLE_TIMEOUT_S
    } else {
        RouteLimits::TIMEOUT_S
    };
    Duration::from_secs(limits.idle_timeout_s.unwrap_or(default).into())
}

fn unanswered() -> Problem {
    Problem::new(
        Code::OutcomeUnknown,
        "the call was sent, but received no response",
    )
}
