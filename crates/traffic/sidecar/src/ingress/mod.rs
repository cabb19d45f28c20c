//! Terminates mutual TLS, and decides by the peer and the request whether the program, a probe or a scrape is meant.

mod health;
mod lending;
mod probes;
pub(crate) mod program_client;
mod scrape;
mod upstream;
mod volume_sync;

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use axum::extract::{Query, Request, State};
use axum::http::{Extensions, HeaderMap, StatusCode, Uri};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use axum::{Json, Router};
use dujiang_ingress::bypass::Lender;
use dujiang_pki::{Acceptor, AllowedPeers, Peer, Role, TlsListener};
use dujiang_routing::direct::{DRAIN_PATH, DrainRequest, HEADER_DIRECT};
use dujiang_routing::discovery::{HEADER_INTERFACES, HEADER_PROTOCOL, PROTOCOL_LOOKUP, discloses};
use dujiang_service::http::{Disconnect, Limits, Server, problem_response};
use dujiang_service::lock;
use dujiang_types::headers::{HEADER_PROGRAM_BUSY, HEADER_SERVICE};
use dujiang_types::{Code, Problem};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::timeout;

pub(crate) use self::probes::monitor;
use self::probes::ping;
pub(crate) use self::upstream::Upstream;
use self::upstream::{Inner, has_protocol, not_executed};
pub(crate) use self::volume_sync::VolumeSync;
use crate::context::Context;
use crate::direct::callee::Callee;
use crate::direct::grpc;
use crate::direct::message::refusal;
use crate::registrations::Protocol;

pub(crate) const LIMITS: Limits = Limits {
    connections: 4_096,
    // Longer than the gateway's idle timeout, so that a request never races with a close.
    header_timeout: Duration::from_secs(75),
    header_bytes: 32 << 10,
    max_age: None,
    // The application's grace period replaces it.
    drain_timeout: Duration::ZERO,
};

/// The sockets at which an instance is reached.
pub(crate) struct Listeners {
    requests: TlsListener,
    bypasses: Option<Lender>,
}

impl Listeners {
    /// The listener for an instance that lends no connections.
    pub(crate) fn without_bypasses(self) -> TlsListener {
        self.requests
    }
}

pub(crate) async fn bind(context: &Context, address: SocketAddr) -> io::Result<Listeners> {
    let dc = context
        .identity
        .name()
        .dc()
        .ok_or_else(|| io::Error::other("the certificate names no data center"))?;
    let callers = AllowedPeers::roles(&[
        Role::Gateway,
        Role::Agent,
        Role::Telemetry,
        Role::Application,
    ])
    .within(dc);
    let acceptor = Acceptor::new(&context.identity, callers).map_err(io::Error::other)?;

    let tcp = TcpListener::bind(address).await?;
    let bypasses = Lender::bind(tcp.local_addr()?).inspect_err(|error| {
        tracing::warn!(%error, "cannot lend connections; all requests pass the sidecar");
    });

    Ok(Listeners {
        requests: TlsListener::mutual(tcp, acceptor).with_uds(),
        bypasses: bypasses.ok(),
    })
}

/// Serves the sidecar's ingress: passes the requests of gateways and of other sidecars to the program, and answers
/// readiness probes and metric scrapes. After `stopping`, waits up to `drain_timeout` for the requests in flight.
pub(crate) async fn serve(
    Listeners { requests, bypasses }: Listeners,
    upstream: Upstream,
    drain_timeout: Duration,
    stopping: watch::Receiver<bool>,
) {
    let bypasses = async {
        if let Some(lender) = bypasses {
            lending::serve(lender, upstream.clone(), drain_timeout, stopping.clone()).await;
        }
    };
    let shutdown = lending::stopped(stopping.clone());
    tokio::join!(
        serve_requests(requests, upstream.clone(), drain_timeout, shutdown),
        bypasses
    );
}

async fn serve_requests(
    listener: TlsListener,
    upstream: Upstream,
    drain_timeout: Duration,
    shutdown: impl Future<Output = ()>,
) {
    let admin: Router = Router::new()
        .route("/readyz", get(probes::ready))
        .route("/metrics", get(scrape::scrape))
        .with_state(upstream.clone());
    let calls: Router = Router::new()
        .fallback(serve_caller)
        .with_state(upstream.clone());
    let all: Router = Router::new().fallback(serve_gateway).with_state(upstream);
    let select = move |extensions: &mut Extensions| {
        // Remove the extensions that are not needed, because the rest are copied for each request.
        extensions.remove::<Disconnect>();
        match extensions.remove::<Peer>() {
            Some(peer) if peer.name.role() == Role::Application => {
                extensions.insert(peer);
                calls.clone()
            }
            Some(peer) if peer.name.role() != Role::Gateway => admin.clone(),
            _ => all.clone(),
        }
    };

    Server::per_connection(
        select,
        Limits {
            drain_timeout,
            ..LIMITS
        },
    )
    .serve(listener, shutdown)
    .await;
}

/// Serves a request from a gateway. A request that names this application goes to the program, whatever its path. Only
/// the gateway's own readiness and drain requests name no application.
async fn serve_gateway(State(upstream): State<Upstream>, request: Request) -> Response {
    // The sidecars of this host use the same Unix domain socket.
    if request.headers().contains_key(HEADER_DIRECT) {
        return serve_caller(State(upstream), request).await;
    }

    let Inner {
        context,
        callee,
        health,
        ..
    } = &*upstream.0;
    if request.uri().path() == DRAIN_PATH && !request.headers().contains_key(HEADER_SERVICE) {
        let uri = request.uri().clone();
        return drain(callee, uri).await.into_response();
    }

    match request.headers().get(HEADER_SERVICE) {
        Some(service) if *service == context.name => {}
        None if request.uri().path() == "/readyz" => {
            return probes::answer_gateway(&upstream, request.headers());
        }
        // The address of a Pod is soon reused.
        _ => {
            return problem_response(&not_executed(
                "this instance belongs to another application",
            ));
        }
    }

    if has_protocol(&request, PROTOCOL_LOOKUP) {
        return answer_lookup(context, request.headers());
    }

    if !health.admits(Box::pin(ping(&upstream))).await {
        let problem = Problem::new(
            Code::Overloaded,
            "the application is busy, or does not respond",
        );
        return ([(HEADER_PROGRAM_BUSY, "1")], problem_response(&problem)).into_response();
    }

    let is_for_dubbo = request.headers().contains_key(HEADER_PROTOCOL);
    let response = match upstream.forward(request).await {
        Ok(response) => response,
        // The gateway must try another instance, but must not eject this instance. Otherwise one caller's Dubbo calls could
        // take an application without Dubbo out of service.
        Err(problem) if is_for_dubbo && problem.platform_code() == Some(Code::UnitUnavailable) => {
            tracing::warn!(%problem, "cannot deliver a Dubbo call");
            ([(HEADER_PROGRAM_BUSY, "1")], problem_response(&problem)).into_response()
        }
        Err(problem) => problem_response(&problem),
    };
    upstream
        .0
        .metrics
        .record_responses(response.status().as_u16(), 1);

    response
}

/// Handles a direct call from the sidecar of another application, by passing it to the program. If the call is not
/// admitted, responds with a refusal, after which the caller uses the gateway.
async fn serve_caller(State(upstream): State<Upstream>, request: Request) -> Response {
    call(&upstream, request).await.unwrap_or_else(refusal)
}

/// Serves a direct call from another sidecar. Returns `None` to refuse the call, which the caller then sends
/// through the gateway.
async fn call(upstream: &Upstream, request: Request) -> Option<Response> {
    let (call, request) = upstream.0.callee.admit(request).await?;
    if !upstream.is_stable()
        || !upstream.0.health.is_ready()
        || !upstream.0.health.admits(Box::pin(ping(upstream))).await
    {
        return None;
    }

    let response = if call.is_grpc {
        let program = if has_protocol(&request, Protocol::Triple.as_str()) {
            let uri = request.uri().clone();
            upstream.0.triple.channel_for(uri.path()).await
        } else {
            grpc::connect(Box::new(upstream.connect().await.ok()?)).await
        };
        call.relay_grpc(request, program.ok()?)?
    } else {
        let result = timeout(call.timeout, upstream.send(request)).await;
        call.finish(result.unwrap_or_else(|_| {
            Err(Problem::new(
                Code::RouteTimeout,
                "the application did not respond in time",
            ))
        }))?
    };

    upstream
        .0
        .metrics
        .record_responses(response.status().as_u16(), 1);
    Some(response)
}

async fn drain(callee: &Callee, uri: Uri) -> StatusCode {
    let Ok(Query(request)) = Query::<DrainRequest>::try_from_uri(&uri) else {
        return StatusCode::BAD_REQUEST;
    };

    if callee.is_drained(&request).await {
        StatusCode::OK
    } else {
        StatusCode::ACCEPTED
    }
}

/// Lists the Dubbo interfaces that the gateway permits the caller to discover. An interface's parameters can contain a token.
fn answer_lookup(context: &Context, headers: &HeaderMap) -> Response {
    let is_permitted = |interface: &str| {
        let mut values = headers.get_all(HEADER_INTERFACES).into_iter();
        headers.contains_key(HEADER_INTERFACES)
            && values.all(|value| discloses(value.to_str().unwrap_or_default(), interface))
    };

    let mut providers = lock(&context.registrations).providers().to_vec();
    providers.retain(|provider| is_permitted(provider.interface()));
    Json(providers).into_response()
}
