//! Requests for metrics, alerts and logs, which a control server forwards to a telemetry collector.

use std::time::Duration;

use dujiang_client::{Client, Error, Method, Request};

/// Longer than the 20 seconds in which a control server answers every request. A slow collector is therefore reported by
/// the server, and does not look like an unreachable control plane.
const TIMEOUT: Duration = Duration::from_secs(25);

/// Returns a builder for a GET request that may have to wait for a collector.
///
/// If there are several control servers, first selects one that responds, so that a frozen server does not use up the
/// long timeout. Fails if none of them responds.
pub(crate) async fn read(client: &Client, path: &str) -> Result<Request, Error> {
    if client.endpoints().len() > 1
        && let Err(error) = client.request(Method::GET, "/healthz").send().await
        && error.status().is_none()
    {
        return Err(error);
    }

    Ok(client.request(Method::GET, path).timeout(TIMEOUT))
}
