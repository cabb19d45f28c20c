//! Answers the agent's readiness probe and the collector's scrape for a member.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::{Extensions, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use dujiang_api::application::member_set::{MemberHealth, MemberReport};
use dujiang_pki::{Peer, Role, TlsListener};
use dujiang_service::http::Server;
use dujiang_service::metrics::{self, MetricFamily};
use dujiang_service::process::HEADER_REPORT;
use dujiang_service::{disk_space::DiskSpace, lock};
use prometheus_client::metrics::counter::Counter;
use serde_json::json;
use tokio::time::sleep;

use super::state::Member;
use crate::ingress::LIMITS;
use crate::metrics::{Metrics, own_metrics};

/// The time between two runs of the `metrics` script. A scrape gets the last result, because its timeout is too short
/// for a script.
const METRICS_INTERVAL: Duration = Duration::from_secs(15);
const METRICS_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone)]
struct Admin {
    member: Arc<Member>,
    /// The output of the last run of the `metrics` script; empty if that run has failed.
    engine_metrics: Arc<Mutex<String>>,
}

/// Serves `/readyz` and `/metrics` to the platform's own processes. Never returns.
pub(super) async fn serve(member: Arc<Member>, listener: TlsListener) {
    let admin = Admin {
        member,
        engine_metrics: Arc::default(),
    };
    let router: Router = Router::new()
        .route("/readyz", get(ready))
        .route("/metrics", get(scrape))
        .with_state(admin.clone());
    let select = move |extensions: &mut Extensions| match extensions.get::<Peer>() {
        Some(peer) if peer.name.role() == Role::Application => Router::new(),
        _ => router.clone(),
    };

    let server = Server::per_connection(select, LIMITS);
    tokio::join!(
        server.serve(listener, std::future::pending()),
        collect(&admin)
    );
}

async fn collect(admin: &Admin) {
    let member = &admin.member;
    let script = &member.spec.scripts.metrics;

    while !script.is_empty() {
        sleep(METRICS_INTERVAL).await;
        let output = member.scripts.run(script, METRICS_TIMEOUT).await;
        *lock(&admin.engine_metrics) = own_metrics(&output.unwrap_or_default());
    }
}

fn health(member: &Member) -> MemberHealth {
    member.heartbeat().health.unwrap_or_else(|| {
        let silence = lock(&member.silence).clone();
        MemberHealth::unready(silence.unwrap_or_else(|| "the server has not responded".to_owned()))
    })
}

/// Succeeds once the member has caught up, so that a rolling update waits for that. The header has the details.
async fn ready(State(Admin { member, .. }): State<Admin>) -> Response {
    let report = MemberReport {
        volume: member.id.volume,
        recovery: member.state.borrow().recovery,
        health: health(&member),
        configuration: lock(&member.configuration).clone(),
    };
    let status = if report.health.synced {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };

    let mut response = status.into_response();
    if let Ok(value) = HeaderValue::from_bytes(json!(report).to_string().as_bytes()) {
        response.headers_mut().insert(HEADER_REPORT, value);
    }
    response
}

#[expect(clippy::cast_precision_loss, reason = "the sizes fit in 53 bits")]
async fn scrape(State(admin): State<Admin>) -> Response {
    let member = &admin.member;
    let health = health(member);
    let gauge = |name, help, value: f64| {
        let mut family = MetricFamily::gauge(name, help);
        family.add(Vec::new(), value);
        family
    };

    let mut families = Metrics::new(member.volume.is_in_pod(), Counter::default()).collect();
    families.push(gauge(
        "dujiang_sidecar_member_ready",
        "Whether a write through the member can commit",
        health.ready.into(),
    ));
    if let Ok(space) = DiskSpace::of(&member.volume.files()) {
        families.extend([
            gauge(
                "dujiang_sidecar_member_volume_available_bytes",
                "Free space on the member's volume",
                space.available_bytes as f64,
            ),
            gauge(
                "dujiang_sidecar_member_volume_size_bytes",
                "Size of the member's volume",
                space.total_bytes as f64,
            ),
        ]);
    }

    let text =
        lock(&admin.engine_metrics).clone() + &metrics::encode_text(families).unwrap_or_default();
    ([(header::CONTENT_TYPE, "text/plain; version=0.0.4")], text).into_response()
}
