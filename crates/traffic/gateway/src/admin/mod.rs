//! The admin listener: health checks, metrics, the unit assignments for sidecars, and the DMZ gateway's table.

pub(crate) mod metrics;

use std::sync::Arc;

use axum::extract::{Query, State};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Json, Router};
use dujiang_pki::{Peer, Role, TlsListener};
use dujiang_routing::CompiledTable;
use dujiang_service::http::{Limits, Server, problem_response};
use dujiang_service::metrics::MEDIA_TYPE;
use dujiang_types::{Code, Problem, Revision};
use http::header::CONTENT_TYPE;

use crate::admin::metrics::Metrics;
use crate::control::certificates::ApplicationCertificates;
use crate::control::readiness::{self, Readiness};
use crate::limits::{ADMIN_CONNECTIONS_MAX, HEADER_READ_MAX, LONG_POLL_MAX, TICK};
use crate::problem;

/// Serves the admin endpoints, such as `/readyz`, `/metrics` and `/v1/units`, until cancelled.
pub(crate) async fn serve(
    listener: TlsListener,
    metrics: Arc<Metrics>,
    readiness: Arc<Readiness>,
    certificates: Arc<ApplicationCertificates>,
) {
    let router = Router::new()
        .route("/healthz", get(|| async { "ok\n" }))
        .route("/readyz", get(ready))
        .route(
            readiness::ADMIN_PATH,
            get(wants_clients).layer(Extension(readiness)),
        )
        .route("/metrics", get(scrape))
        .route("/v1/units", get(assignments))
        .route("/v1/dmz", get(dmz_table))
        .route(
            "/v1/dmz/certificates",
            get(dmz_certificates).layer(Extension(certificates)),
        )
        .fallback(|| async { reject(Code::RouteUnknown, "Use /healthz, /readyz or /metrics.") })
        .method_not_allowed_fallback(|| async { reject(Code::MethodNotAllowed, "Use GET.") })
        .with_state(metrics);
    let limits = Limits {
        connections: ADMIN_CONNECTIONS_MAX,
        header_timeout: HEADER_READ_MAX,
        ..Limits::DEFAULT
    };

    Server::new(router, limits)
        .serve(listener, std::future::pending())
        .await;
}

async fn ready(State(metrics): State<Arc<Metrics>>) -> Response {
    if metrics.table.borrow().is_none() {
        return problem_response(&problem::unavailable("There is no routing table yet."));
    }

    // The admin listener runs on its own thread. Withholding the response is how the supervisor learns that a worker
    // thread is hung.
    while !metrics.counts.is_every_thread_running() {
        tokio::time::sleep(TICK).await;
    }
    "ok\n".into_response()
}

/// Gives a DMZ gateway the answer that this gateway gives to load balancers.
async fn wants_clients(Extension(readiness): Extension<Arc<Readiness>>) -> Response {
    match readiness.check().await {
        Ok(()) => "ok\n".into_response(),
        Err(reason) => problem_response(&problem::unavailable(&reason.to_string())),
    }
}

#[derive(serde::Deserialize)]
struct KnownVersion {
    version: Revision,
}

/// Serves a long poll: waits until the routing table's version differs from `known`, and returns the table. After
/// `LONG_POLL_MAX`, returns the table even if it is unchanged, or `None` if the gateway has no table yet.
async fn next_table(metrics: &Metrics, known: Revision) -> Option<Arc<CompiledTable>> {
    let mut tables = metrics.table.clone();
    let changed =
        tables.wait_for(|table| table.as_ref().is_some_and(|table| table.version != known));
    drop(tokio::time::timeout(LONG_POLL_MAX, changed).await);

    tables.borrow().clone()
}

async fn dmz_table(
    State(metrics): State<Arc<Metrics>>,
    Extension(peer): Extension<Peer>,
    Query(known): Query<KnownVersion>,
) -> Response {
    let Some(table) = next_table(&metrics, known.version).await else {
        return problem_response(&problem::unavailable("There is no routing table yet."));
    };

    if !is_dmz_gateway(&peer, &table) {
        return reject(Code::Forbidden, "Only a DMZ gateway can read this table.");
    }

    Json(table.dmz_table()).into_response()
}

/// Gives a DMZ gateway the certificates and private keys for the hostnames that the DMZ gateway serves.
async fn dmz_certificates(
    State(metrics): State<Arc<Metrics>>,
    Extension(peer): Extension<Peer>,
    Extension(certificates): Extension<Arc<ApplicationCertificates>>,
) -> Response {
    let Some(table) = metrics.table.borrow().clone() else {
        return problem_response(&problem::unavailable("There is no routing table yet."));
    };
    if !is_dmz_gateway(&peer, &table) {
        return reject(Code::Forbidden, "Only a DMZ gateway can read certificates.");
    }

    Json(certificates.named_in(&table.dmz_table())).into_response()
}

/// Whether the peer is the DMZ gateway of a host that has not been removed.
fn is_dmz_gateway(peer: &Peer, table: &CompiledTable) -> bool {
    let is_revoked = peer
        .name
        .host()
        .is_some_and(|host| table.revoked.contains(host));
    peer.name.role() == Role::DmzGateway && !is_revoked
}

/// Handles `GET /v1/units`, the long poll with which a sidecar learns its application's units, and the routes for
/// calling other sidecars directly. Responds when the routing table changes, or after a timeout. Only an application's
/// certificate is accepted.
async fn assignments(
    State(metrics): State<Arc<Metrics>>,
    Extension(peer): Extension<Peer>,
    Query(known): Query<KnownVersion>,
) -> Response {
    let application = if peer.name.role() == Role::Application {
        peer.name.subject()
    } else {
        None
    };

    match (next_table(&metrics, known.version).await, application) {
        (None, _) => problem_response(&problem::unavailable("There is no routing table yet.")),
        (Some(table), Some(name))
            if peer
                .name
                .host()
                .is_none_or(|host| !table.revoked.contains(host))
                && table.has_application(name, peer.name.uid()) =>
        {
            Json(table.sidecar_routes(name)).into_response()
        }
        _ => reject(Code::Forbidden, "Only an application has units."),
    }
}

async fn scrape(State(metrics): State<Arc<Metrics>>, Extension(peer): Extension<Peer>) -> Response {
    if matches!(peer.name.role(), Role::Application | Role::DmzGateway) {
        return reject(
            Code::Forbidden,
            "Applications and DMZ gateways cannot read the gateway's metrics.",
        );
    }

    match metrics::text(&metrics) {
        Ok(text) => ([(CONTENT_TYPE, MEDIA_TYPE)], text).into_response(),
        Err(_) => reject(Code::Internal, "Cannot encode the metrics."),
    }
}

fn reject(code: Code, detail: &str) -> Response {
    problem_response(&Problem::new(code, detail))
}
