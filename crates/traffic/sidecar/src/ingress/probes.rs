//! Checks the program's health, and answers the readiness probes of agents and gateways.

use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse as _, Response};
use dujiang_service::lock;
use dujiang_service::process::HEADER_UNREADY_REASON;
use dujiang_types::headers::HEADER_STABLE;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use super::health::{Check, Monitored, Unready};
use super::upstream::Upstream;
use crate::registrations::Protocol;

/// How long the sidecar reads the body of the program's response to a probe.
const PROBE_BODY_TIMEOUT: Duration = Duration::from_millis(900);
const PROBE_BYTES_MAX: usize = 1 << 20;

/// Keeps the program's readiness current. Returns when the sidecar must exit, so that a hung program is restarted.
pub(crate) async fn monitor(upstream: &Upstream, is_run_by_kubelet: bool) -> io::Error {
    if is_run_by_kubelet {
        upstream.0.health.monitor_for_kubelet(upstream).await
    } else {
        upstream.0.health.monitor(upstream).await
    }
}

impl Monitored for Upstream {
    fn check(&self) -> Check<'_> {
        Box::pin(async move {
            let Some(path) = self.0.probe.as_deref() else {
                return ping(self).await;
            };
            let response = self.0.client.get(path).await?;

            // Many servers log an error if their client leaves early.
            let status = response.status();
            let body = axum::body::to_bytes(Body::new(response.into_body()), PROBE_BYTES_MAX);
            drop(timeout(PROBE_BODY_TIMEOUT, body).await);

            if status.is_success() {
                return Ok(());
            }
            Err(Unready::Status {
                path: path.to_owned(),
                status,
            })
        })
    }

    fn request_timeout(&self) -> Option<Duration> {
        let context = &self.0.context;
        if context
            .routes
            .borrow()
            .values()
            .any(|route| route.database.is_none())
        {
            return None;
        }

        Some(Duration::from_secs(
            context.bindings().ok()?.timeout_s.into(),
        ))
    }
}

/// Checks that the program is alive. A Dubbo provider without a web server is checked in its own protocol.
pub(super) async fn ping(upstream: &Upstream) -> Result<(), Unready> {
    let provider = lock(&upstream.0.context.registrations)
        .providers()
        .first()
        .map(|provider| (provider.protocol, provider.port));
    let Some((protocol, port)) = provider else {
        return ping_port(upstream).await;
    };

    if port != upstream.0.port {
        let result = ping_port(upstream).await;
        let is_web_server =
            result.is_ok() || lock(&upstream.0.context.registrations).has_web_server();
        if upstream
            .0
            .has_web_server
            .fetch_or(is_web_server, Ordering::Relaxed)
            || is_web_server
        {
            return result;
        }
    }

    let has_replied = match protocol {
        Protocol::Dubbo => upstream.0.dubbo.ping(port).await,
        Protocol::Triple => upstream.0.triple.ping(port).await,
    };
    has_replied.then_some(()).ok_or(Unready::NotListening(port))
}

/// Checks that the program is alive by opening a connection, closing it without a request, and waiting for the
/// program's reaction. Fails if the program accepts no connection, and does not return while the program is
/// hung.
///
/// Connecting alone would prove nothing, because the kernel accepts connections even for a hung program. A real
/// request would run the program's code and fill its log.
async fn ping_port(upstream: &Upstream) -> Result<(), Unready> {
    let not_listening = |_| Unready::NotListening(upstream.0.port);
    let mut stream = upstream.connect().await.map_err(not_listening)?;
    let reply = async {
        stream.shutdown().await?;
        stream.read_u8().await
    };

    match reply.await {
        // A reset is a reply too, unless the program has exited.
        Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => {
            upstream.connect().await.map(drop).map_err(not_listening)
        }
        _ => Ok(()),
    }
}

/// Answers the probe of an agent, with the reason if the program is not ready.
pub(super) async fn ready(State(upstream): State<Upstream>) -> Response {
    match upstream.0.health.readiness() {
        Ok(()) => StatusCode::OK.into_response(),
        Err(reason) => {
            let headers = [(HEADER_UNREADY_REASON, reason.to_string())];
            (StatusCode::SERVICE_UNAVAILABLE, headers).into_response()
        }
    }
}

/// Answers the probe of a gateway, with the counts of the direct calls since the last probe. The probe also tells
/// whether this instance is a stable one.
pub(super) fn answer_gateway(upstream: &Upstream, headers: &HeaderMap) -> Response {
    upstream
        .0
        .is_stable
        .fetch_or(headers.contains_key(HEADER_STABLE), Ordering::Relaxed);

    // An unresponsive program counts as ready, or the gateway would abandon the long request that it may be working on.
    let status = if upstream.0.health.is_ready() {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };
    (status, Json(upstream.0.callee.take_counts())).into_response()
}
