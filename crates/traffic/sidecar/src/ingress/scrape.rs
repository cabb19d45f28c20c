//! Serves the metrics of the program together with the metrics of the sidecar.

use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use dujiang_service::http::problem_response;
use dujiang_service::metrics;
use dujiang_types::{Code, Problem};
use tokio::time::timeout;

use super::upstream::Upstream;
use crate::metrics::own_metrics;

const SCRAPE_TIMEOUT: Duration = Duration::from_millis(900);
const METRICS_BYTES_MAX: usize = 1 << 20;

pub(super) async fn scrape(State(upstream): State<Upstream>) -> Response {
    let (mut own, counters) = upstream.0.context.otlp.scrape().await;
    if let Ok(Some(scraped)) = timeout(SCRAPE_TIMEOUT, program_metrics(&upstream)).await {
        own.push_str(&scraped);
    }

    let mut families = upstream.0.metrics.collect();
    families.extend(counters);
    match metrics::encode_text(families) {
        Ok(text) if own.is_empty() => {
            ([(header::CONTENT_TYPE, metrics::MEDIA_TYPE)], text).into_response()
        }
        // The older Prometheus text format can carry both the program's and the sidecar's metrics.
        Ok(text) => (
            [(header::CONTENT_TYPE, "text/plain; version=0.0.4")],
            own + &text,
        )
            .into_response(),
        Err(error) => problem_response(&Problem::new(Code::Internal, error.to_string())),
    }
}

/// Fetches the program's own metrics in the Prometheus text format, and drops the metrics whose names have a prefix
/// reserved for the platform. Returns `None` if the application declares no metrics path, or if the request fails.
async fn program_metrics(upstream: &Upstream) -> Option<String> {
    let response = upstream
        .0
        .client
        .get(upstream.0.metrics_path.as_deref()?)
        .await
        .ok()?;
    let body = Some(response)
        .filter(|response| response.status().is_success())?
        .into_body();
    let body = axum::body::to_bytes(Body::new(body), METRICS_BYTES_MAX)
        .await
        .ok()?;

    Some(own_metrics(str::from_utf8(&body).ok()?))
}
