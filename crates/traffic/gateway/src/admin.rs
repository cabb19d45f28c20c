//! The admin listener: health checks and metrics.

use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use dujiang_api::{Code, Problem};
use dujiang_pki::TlsListener;
use dujiang_service::http::{Limits, Server, problem_response};
use dujiang_service::metrics::MEDIA_TYPE;
use http::header::CONTENT_TYPE;

use crate::limits::{ADMIN_CONNECTIONS_MAX, HEADER_READ_MAX};
use crate::metrics::{self, Metrics};
use crate::problem;

/// Serves until cancelled.
pub(crate) async fn serve(listener: TlsListener, metrics: Arc<Metrics>) {
    let router = Router::new()
        .route("/healthz", get(|| async { "ok\n" }))
        .route("/readyz", get(ready))
        .route("/metrics", get(scrape))
        .fallback(|| async { reject(Code::RouteUnknown, "Use /healthz, /readyz or /metrics.") })
        .method_not_allowed_fallback(|| async { reject(Code::MethodNotAllowed, "Use GET.") })
        .with_state(metrics);
    let limits =
        Limits { connections: ADMIN_CONNECTIONS_MAX, header_timeout: HEADER_READ_MAX, ..Limits::DEFAULT };
    Server::new(router, limits).serve(listener, std::future::pending()).await;
}

async fn ready(State(metrics): State<Arc<Metrics>>) -> Response {
    if metrics.table.borrow().is_none() {
        return problem_response(&problem::unavailable("There is no routing table yet."));
    }
    "ok\n".into_response()
}

async fn scrape(State(metrics): State<Arc<Metrics>>) -> Response {
    match metrics::text(&metrics) {
        Ok(text) => ([(CONTENT_TYPE, MEDIA_TYPE)], text).into_response(),
        Err(_) => reject(Code::Internal, "Cannot encode the metrics."),
    }
}

fn reject(code: Code, detail: &str) -> Response {
    problem_response(&Problem::new(code, detail))
}
