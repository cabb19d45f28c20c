//! Passes requests, tunnels and Dubbo calls to the program.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri, Version, header};
use axum::response::{IntoResponse as _, Response};
use dujiang_api::application::instances::InstanceTemplate;
use dujiang_routing::discovery::{HEADER_PORT, HEADER_PROTOCOL};
use dujiang_service::http::{Stream, problem_response};
use dujiang_service::sandbox::Network;
use dujiang_types::error::chain;
use dujiang_types::headers::{
    HEADER_EPOCH, HEADER_PROGRAM_ERROR, HEADER_UNIT, PROGRAM_RESPONSE_FIELDS_MAX, UPGRADE_TUNNEL,
};
use dujiang_types::{Code, Epoch, Problem, UnitId};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::upgrade::{self, OnUpgrade};
use hyper_util::rt::TokioIo;
use tokio::io::copy_bidirectional;
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::health::Health;
use super::program_client::{ProgramClient, SendError};
use super::volume_sync::VolumeSync;
use crate::context::Context;
use crate::direct::callee::Callee;
use crate::dubbo::provider::DubboClient;
use crate::dubbo::triple::{self, TripleClient};
use crate::metrics::Metrics;
use crate::registrations::Protocol;

/// How long a request waits for the sidecar's routes to reach the request's epoch. After that, the request fails as not
/// executed.
const ROUTES_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the sidecar keeps waiting for the program's response after the gateway has abandoned a request. Until then
/// the request still counts as running, because the program may still be working on it.
const ABANDONED_TIMEOUT: Duration = Duration::from_secs(60);

/// The port of a URL without a port, which always leads to `PORT`.
const HTTP_PORT: u16 = 80;

/// The sidecar's handle on the application's program as an HTTP server. It forwards requests to the program, and tracks
/// the program's health and metrics. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Upstream(pub(super) Arc<Inner>);

pub(super) struct Inner {
    pub(super) context: Arc<Context>,
    pub(super) client: Arc<ProgramClient>,
    /// The client of each port in `ports`.
    declared: BTreeMap<u16, Arc<ProgramClient>>,
    pub(super) dubbo: DubboClient,
    pub(super) triple: TripleClient,
    pub(super) callee: Callee,
    pub(super) health: Health,
    network: Network,
    volume: Option<VolumeSync>,
    pub(super) port: u16,
    pub(super) probe: Option<String>,
    pub(super) metrics_path: Option<String>,
    pub(super) metrics: Metrics,
    /// Whether the gateway has announced that this instance is a stable one, and not a canary. Only a stable instance
    /// accepts direct calls and runs the outbox relay.
    pub(super) is_stable: AtomicBool,
    /// Whether a Dubbo provider has ever shown that it also has a web server. Its Dubbo port alone then does not make it ready.
    pub(super) has_web_server: AtomicBool,
}

impl Upstream {
    pub(crate) fn new(
        context: Arc<Context>,
        network: Network,
        port: u16,
        template: &InstanceTemplate,
        volume: Option<VolumeSync>,
        is_in_pod: bool,
    ) -> Self {
        let client = ProgramClient::new(network.clone(), port);
        let client_of = |&other: &u16| match other {
            _ if other == port => (other, client.clone()),
            _ => (other, ProgramClient::new(network.clone(), other)),
        };
        let declared = template.ports.iter().map(client_of).collect();
        let probe = template.probe.clone();
        let metrics_path = template.metrics.clone();
        let metrics = Metrics::new(is_in_pod, context.nacos_errors.clone())
            .with_standby_errors(context.standby_errors.clone());

        Self(Arc::new(Inner {
            dubbo: DubboClient::new(context.clone(), network.clone(), is_in_pod),
            triple: TripleClient::new(context.clone(), network.clone()),
            callee: Callee::new(context.clone()),
            context,
            network,
            volume,
            client,
            declared,
            health: Health::default(),
            port,
            probe,
            metrics_path,
            metrics,
            is_stable: AtomicBool::new(false),
            has_web_server: AtomicBool::new(false),
        }))
    }

    pub(crate) fn is_stable(&self) -> bool {
        self.0.is_stable.load(Ordering::Relaxed)
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.0.health.readiness().is_ok()
    }

    pub(super) async fn connect(&self) -> io::Result<TcpStream> {
        self.0.network.connect(self.0.port).await
    }

    /// Records that the program has responded, and wraps the response's body so that each further part also counts as a
    /// sign of life. A program that streams a long response is thus not taken for hung.
    fn observe(&self, body: Incoming) -> Body {
        let inner = self.0.clone();
        inner.health.record_response();

        Body::new(body.map_frame(move |frame| {
            inner.health.record_progress();
            frame
        }))
    }

    /// Sends a request to the program. A request for a unit first waits until the sidecar's routes have reached the
    /// request's epoch.
    pub(crate) async fn send(&self, mut request: Request) -> Result<Response, Problem> {
        let uri = request
            .uri()
            .path_and_query()
            .filter(|path| path.as_str().starts_with('/'))
            .cloned()
            .map(Uri::from);
        *request.uri_mut() = uri.ok_or_else(|| {
            Problem::new(Code::RequestInvalid, "the request target must be a path")
        })?;

        match unit_of(request.headers()) {
            None => self.clone().exchange(request).await,
            Some((unit, epoch)) => {
                let mut routes = self.0.context.routes.subscribe();
                let is_known = routes
                    .wait_for(|routes| routes.get(&unit).is_some_and(|route| route.epoch >= epoch));
                timeout(ROUTES_TIMEOUT, is_known)
                    .await
                    .map(drop)
                    .map_err(|_| not_executed("the sidecar does not know the epoch"))?;

                // The program keeps working when the gateway disconnects, so a separate task waits for the response and
                // keeps the request counted.
                let guard = self.0.context.track(unit, epoch);
                let response = self.clone().exchange(request);
                let (mut sender, receiver) = oneshot::channel();
                tokio::spawn(async move {
                    let abandoned = async {
                        sender.closed().await;
                        sleep(ABANDONED_TIMEOUT).await;
                    };
                    tokio::select! {
                        result = response => drop((guard, sender.send(result))),
                        () = abandoned => {}
                    }
                });

                receiver
                    .await
                    .map_err(|_| Problem::new(Code::OutcomeUnknown, "the sidecar is stopping"))?
            }
        }
    }

    /// Returns the program's response. If the request may change something, also waits until the program's files are durable.
    async fn exchange(self, request: Request) -> Result<Response, Problem> {
        let volume = self
            .0
            .volume
            .as_ref()
            .filter(|_| !request.method().is_safe());
        let response = self.ask_program(request).await?;
        if let Some(volume) = volume {
            volume.sync().await?;
        }
        Ok(response)
    }

    /// Sends a request to the program's HTTP port, or a Dubbo call to the program's Dubbo port.
    async fn ask_program(&self, mut request: Request) -> Result<Response, Problem> {
        if has_protocol(&request, Protocol::Dubbo.as_str()) {
            let response = Box::pin(self.0.dubbo.call(request)).await?;
            // A one-way call shows nothing about the program.
            if response.status() != StatusCode::ACCEPTED {
                self.0.health.record_response();
            }
            return Ok(response);
        }

        let port = request.headers_mut().remove(HEADER_PORT);
        let port = port.and_then(|port| port.to_str().ok()?.parse().ok());
        let client = match port.filter(|port| *port != HTTP_PORT && !self.0.declared.is_empty()) {
            Some(port) => match self.0.declared.get(&port) {
                Some(client) => client,
                None => {
                    return Ok(closed_port(&format!(
                        "{port} is not in the application's `ports`"
                    )));
                }
            },
            None => &self.0.client,
        };

        let result = client.clone().send(request).await;
        // A further port says nothing about the instance, so the gateway must not eject the instance.
        if !Arc::ptr_eq(client, &self.0.client) && matches!(result, Err(SendError::Connect(_))) {
            return Ok(closed_port("the application does not listen on that port"));
        }
        result
            .map(|response| response.map(|body| self.observe(body)))
            .map_err(|error| {
                let (code, cause) = match error {
                    SendError::Connect(error) => (Code::UnitUnavailable, chain(&error)),
                    SendError::Exchange(error) if error.is_parse_too_large() => {
                        return response_too_large();
                    }
                    SendError::Exchange(error) => (Code::OutcomeUnknown, chain(&error)),
                };
                tracing::warn!(error = cause, "the application did not respond");
                Problem::new(code, "the application did not respond")
            })
    }

    pub(super) async fn forward(&self, mut request: Request) -> Result<Response, Problem> {
        let protocol = request.headers().get(header::UPGRADE).cloned();
        let upgrade = protocol.as_ref().map(|_| upgrade::on(&mut request));
        if protocol.is_some_and(|protocol| protocol == UPGRADE_TUNNEL) {
            if has_protocol(&request, Protocol::Triple.as_str()) {
                let (head, _) = request.into_parts();
                let program = self.0.triple.channel_for(head.uri.path()).await?;
                tokio::spawn(triple::relay_tunnel(upgrade, program, head));
            } else {
                let stream = self
                    .connect()
                    .await
                    .map_err(|_| not_executed("the application does not accept connections"))?;
                tokio::spawn(splice(upgrade, async { Some(stream) }));
            }

            let headers = [
                (header::CONNECTION, "upgrade"),
                (header::UPGRADE, UPGRADE_TUNNEL),
            ];
            return Ok((StatusCode::SWITCHING_PROTOCOLS, headers).into_response());
        }

        let mut response = self.send(request).await?;
        *response.version_mut() = Version::HTTP_11;
        if response.status() >= StatusCode::BAD_REQUEST {
            response
                .headers_mut()
                .insert(HEADER_PROGRAM_ERROR, HeaderValue::from_static("1"));
        }

        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            let upgraded = upgrade::on(&mut response);
            tokio::spawn(splice(upgrade, async {
                upgraded.await.ok().map(TokioIo::new)
            }));
        } else {
            // The program's connection handling must not close the gateway's connection.
            response.headers_mut().remove(header::CONNECTION);
        }

        Ok(response)
    }
}

/// The answer to a call at a port that the program does not serve. Gateways take it for the program's own answer.
fn closed_port(detail: &str) -> Response {
    problem_response(&Problem::new(Code::RouteUnknown, detail))
}

fn response_too_large() -> Problem {
    tracing::warn!("the application's response headers exceed the limit");
    Problem::new(
        Code::ResponseTooLarge,
        format!(
            "a response can have at most {PROGRAM_RESPONSE_FIELDS_MAX} header fields and 64 KiB of headers; combine or remove fields"
        ),
    )
}

pub(super) fn not_executed(detail: &str) -> Problem {
    Problem::new(Code::UnitUnavailable, detail)
}

pub(super) fn has_protocol(request: &Request, protocol: &str) -> bool {
    request
        .headers()
        .get(HEADER_PROTOCOL)
        .is_some_and(|value| value == protocol)
}

fn unit_of(headers: &HeaderMap) -> Option<(UnitId, Epoch)> {
    let text = |name| headers.get(name)?.to_str().ok();
    Some((
        text(HEADER_UNIT)?.parse().ok()?,
        Epoch(text(HEADER_EPOCH)?.parse().ok()?),
    ))
}

/// Copies bytes between the gateway and the program once both have switched protocols.
async fn splice(
    gateway: Option<OnUpgrade>,
    program: impl Future<Output = Option<impl Stream>>,
) -> Option<(u64, u64)> {
    copy_bidirectional(&mut TokioIo::new(gateway?.await.ok()?), &mut program.await?)
        .await
        .ok()
}
