//! Authorizes, sanitizes and counts the direct calls that an instance receives. It trusts nothing but the caller's identity.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, StatusCode, Version, header};
use axum::response::{IntoResponse as _, Response};
use dujiang_api::application::route::RouteLimits;
use dujiang_pki::Peer;
use dujiang_routing::Mode;
use dujiang_routing::boundary::{is_forwarding_header, is_proxy_header};
use dujiang_routing::counts::CallCounts;
use dujiang_routing::direct::{CallerIdentity, DrainRequest, HEADER_DIRECT};
use dujiang_service::http::{ClientAddr, problem_response};
use dujiang_service::lock;
use dujiang_types::headers::{
    HEADER_CALLER, HEADER_EPOCH, HEADER_HOP, HEADER_KEY_SCOPE, HEADER_SERVICE, HEADER_UNIT,
    HEADER_WRITTEN,
};
use dujiang_types::scope::{name_of, sibling_id};
use dujiang_types::{Code, Problem, UnitId};
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout};

use super::grpc;
use super::message::{
    HEADER_REFUSED, UPGRADE_GRPC, header_text, is_read, needs_gateway, read_body, remove_headers,
    response_timeout,
};
use crate::context::Context;

/// How long a drain request waits for calls in flight before it is answered. It is shorter than the gateway's timeout
/// for that request.
const DRAIN_WAIT: Duration = Duration::from_millis(100);
const GRPC_CALLS_MAX: usize = 1_024;
const FORWARDED_FOR: &str = "x-forwarded-for";

pub(crate) struct Callee {
    context: Arc<Context>,
    /// The number of admitted calls whose response has not begun, by unit.
    in_flight: watch::Sender<BTreeMap<UnitId, usize>>,
    counts: Mutex<Vec<CallCounts>>,
    grpc_calls: Arc<Semaphore>,
}

/// A direct call from another application's sidecar that this sidecar has authorized. Until it is dropped, the call
/// counts as in flight for its unit, so that a move waits for it.
pub(crate) struct Call<'a> {
    callee: &'a Callee,
    caller: String,
    unit: Option<UnitId>,
    started: Instant,
    is_read: bool,
    pub(crate) is_grpc: bool,
    message_bytes_max: u64,
    /// How long the program may take to begin its response.
    pub(crate) timeout: Duration,
}

impl Callee {
    pub(crate) fn new(context: Arc<Context>) -> Self {
        Self {
            context,
            in_flight: watch::Sender::default(),
            counts: Mutex::default(),
            grpc_calls: Arc::new(Semaphore::new(GRPC_CALLS_MAX)),
        }
    }

    /// Reads and authorizes a direct call. Returns the admitted call and the sanitized request for the program, or
    /// `None` to refuse the call.
    pub(crate) async fn admit(&self, request: Request) -> Option<(Call<'_>, Request)> {
        // The body comes first, so that a slow caller cannot delay a move.
        let (mut head, body) = request.into_parts();
        let body = read_body(body).await?;
        let call = self.authorize(&mut head, body.len() as u64)?;

        if !call.is_grpc && (!call.is_read || !body.is_empty()) {
            head.headers
                .insert(header::CONTENT_LENGTH, body.len().into());
        }
        Some((call, Request::from_parts(head, Body::from(body))))
    }

    fn authorize(&self, head: &mut Parts, body_bytes: u64) -> Option<Call<'_>> {
        let service = head.headers.remove(HEADER_SERVICE)?;
        let claimed_id = head.headers.remove(HEADER_CALLER)?;
        let claimed_uid = head.headers.remove(HEADER_DIRECT)?;
        let is_grpc = head
            .headers
            .get(header::UPGRADE)
            .is_some_and(|protocol| protocol == UPGRADE_GRPC);
        let client = first_forwarded(&head.headers);
        remove_headers(&mut head.headers, is_reserved);
        if service != self.context.name || needs_gateway(head) {
            return None;
        }

        let caller = match head.extensions.get::<Peer>() {
            Some(peer) => CallerIdentity {
                id: peer.name.subject()?,
                uid: peer.name.uid(),
                host: peer.name.host(),
            },
            // Only the platform's own user can connect to the Unix domain socket.
            None => CallerIdentity {
                id: claimed_id.to_str().ok()?,
                uid: claimed_uid.to_str().ok()?,
                host: None,
            },
        };

        // The table stays borrowed until the call is counted, so a drain cannot miss it.
        let router = self.context.direct.borrow();
        let route = router
            .as_deref()?
            .incoming(caller, head.uri.path(), &|name| {
                header_text(&head.headers, name)
            })?;
        if route.limits.body_bytes.is_some_and(|max| body_bytes > max) {
            return None;
        }

        let peer = head
            .extensions
            .get::<ClientAddr>()
            .map_or(Ipv4Addr::LOCALHOST.into(), |client| client.0);
        let own = &self.context.name;
        let address = match client {
            Some(client) if sibling_id(caller.id, name_of(own)) == *own => client,
            _ => peer,
        };
        let headers = &mut head.headers;
        headers.insert(header::HOST, self.context.authority.clone());
        headers.insert(HEADER_SERVICE, service);
        headers.insert(HEADER_CALLER, HeaderValue::from_str(caller.id).ok()?);
        headers.insert(
            FORWARDED_FOR,
            HeaderValue::try_from(address.to_string()).ok()?,
        );

        if let Some((unit, epoch)) = route.unit {
            headers.insert(HEADER_UNIT, HeaderValue::from_str(unit.as_str()).ok()?);
            headers.insert(HEADER_EPOCH, epoch.0.into());
            self.in_flight
                .send_modify(|units| *units.entry(unit.clone()).or_default() += 1);
        }

        Some(Call {
            callee: self,
            caller: caller.id.to_owned(),
            unit: route.unit.map(|(unit, _)| unit.clone()),
            started: Instant::now(),
            is_read: is_read(&head.method),
            is_grpc,
            message_bytes_max: route.limits.body_bytes.unwrap_or(RouteLimits::BODY_BYTES),
            timeout: response_timeout(route.limits),
        })
    }

    /// Returns the counts of direct calls by caller and unit since the previous call of this method, and resets them.
    /// The sidecar reports them to the gateway, which adds them to its metrics.
    pub(crate) fn take_counts(&self) -> Vec<CallCounts> {
        std::mem::take(&mut *lock(&self.counts))
    }

    /// Answers the gateway's question whether a unit that is held for a move has drained here. True if the unit admits
    /// no direct calls and has none in flight, or if its hold has already ended. Waits up to `DRAIN_WAIT` for that
    /// state.
    pub(crate) async fn is_drained(&self, request: &DrainRequest) -> bool {
        let mut tables = self.context.direct.subscribe();
        let mut in_flight = self.in_flight.subscribe();
        let drained = async {
            while !self.is_drained_now(request) {
                tokio::select! {
                    _ = tables.changed() => {}
                    _ = in_flight.changed() => {}
                }
            }
        };

        timeout(DRAIN_WAIT, drained).await.is_ok()
    }

    fn is_drained_now(&self, DrainRequest { unit, version }: &DrainRequest) -> bool {
        let router = self.context.direct.borrow();
        let is_idle = self
            .in_flight
            .borrow()
            .get(unit)
            .is_none_or(|count| *count == 0);

        router.as_deref().map_or(is_idle, |router| {
            router.version() >= *version
                && (is_idle || matches!(router.unit(unit), Some((_, Mode::Forward))))
        })
    }
}

/// The client that a call names, which counts only for a caller in the same environment. The first address is the
/// address that a gateway has given to the caller, because proxies only append.
fn first_forwarded(headers: &HeaderMap) -> Option<IpAddr> {
    let chain = headers.get(FORWARDED_FOR)?.to_str().ok()?;
    chain.split(',').next()?.trim().parse().ok()
}

/// Whether the header `name` must be removed from a direct call, because only the platform may set it: the unit, epoch
/// and hop headers, framing headers, and forwarding headers.
fn is_reserved(name: &str) -> bool {
    matches!(
        name,
        HEADER_UNIT | HEADER_EPOCH | HEADER_HOP | "content-length" | "expect"
    ) || is_forwarding_header(name)
        || is_proxy_header(name)
}

/// Wraps a body so that it ends with an error once `event` resolves. The error keeps a truncated body from looking
/// complete.
fn abort_on(event: BoxFuture<'static, ()>, body: Body) -> Body {
    let mut data = body.into_data_stream().take_until(event);

    Body::from_stream(futures_util::stream::poll_fn(move |cx| {
        data.poll_next_unpin(cx).map(|next| {
            next.or_else(|| {
                data.take_result()
                    .map(|()| Err(axum::Error::new("the grant was revoked")))
            })
        })
    }))
}

impl Call<'_> {
    /// Builds the response for the caller from the program's response or failure. Returns `None` to refuse the call, so
    /// that the caller sends it through the gateway instead.
    pub(crate) fn finish(self, result: Result<Response, Problem>) -> Option<Response> {
        let mut response = match result {
            Ok(response) => response,
            Err(problem) => {
                let would_recur = matches!(
                    problem.platform_code(),
                    Some(Code::RouteTimeout | Code::ResponseTooLarge)
                );
                if !would_recur && (self.is_read || problem.is_not_executed()) {
                    return None;
                }
                problem_response(&problem)
            }
        };

        remove_headers(response.headers_mut(), |name| {
            matches!(name, HEADER_REFUSED | HEADER_WRITTEN | HEADER_KEY_SCOPE)
        });
        *response.version_mut() = Version::HTTP_11;
        self.record(response.status());

        if response.body().size_hint().exact().is_some() {
            return Some(response);
        }
        Some(response.map(|body| abort_on(self.revoked(), body)))
    }

    /// Returns a future that resolves when the calling application is no longer allowed to call this application
    /// directly. It is used to end a streamed response or a gRPC call.
    fn revoked(&self) -> BoxFuture<'static, ()> {
        let mut callers = self.callee.context.callers.subscribe();
        let caller = self.caller.clone();
        Box::pin(async move {
            drop(callers.wait_for(|callers| !callers.contains(&caller)).await);
        })
    }

    /// Switches the caller's connection to HTTP/2, and relays one gRPC call to the program. A move does not wait for
    /// the call to end.
    pub(crate) fn relay_grpc(self, request: Request, program: grpc::Channel) -> Option<Response> {
        let (mut head, _) = request.into_parts();
        let upgrade = head.extensions.remove::<OnUpgrade>()?;
        let permit = self.callee.grpc_calls.clone().try_acquire_owned().ok()?;

        let revoked = self.revoked();
        let bytes_max = self.message_bytes_max;
        tokio::spawn(async move {
            if let Ok(caller) = upgrade.await {
                let relay = grpc::relay(Box::new(TokioIo::new(caller)), program, head, bytes_max);
                drop(futures_util::future::select(relay, revoked).await);
            }
            drop(permit);
        });

        self.record(StatusCode::OK);
        let headers = [
            (header::CONNECTION, "upgrade"),
            (header::UPGRADE, UPGRADE_GRPC),
        ];
        Some((StatusCode::SWITCHING_PROTOCOLS, headers).into_response())
    }

    fn record(&self, status: StatusCode) {
        if status.is_server_error() {
            tracing::warn!(
                caller = self.caller,
                status = status.as_u16(),
                "a service call failed"
            );
        }

        let mut all = lock(&self.callee.counts);
        let known = all
            .iter()
            .position(|counts| counts.caller == self.caller && counts.unit == self.unit);
        let index = known.unwrap_or(all.len());
        if known.is_none() {
            all.push(CallCounts {
                caller: self.caller.clone(),
                unit: self.unit.clone(),
                ..CallCounts::default()
            });
        }

        all[index].record(status.as_u16(), self.started.elapsed());
    }
}

impl Drop for Call<'_> {
    fn drop(&mut self) {
        if let Some(unit) = self.unit.take() {
            self.callee
                .in_flight
                .send_modify(|units| *units.entry(unit).or_insert(1) -= 1);
        }
    }
}
