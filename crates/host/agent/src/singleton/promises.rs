//! Extends the host's singleton leases without the control plane, by promises from the peers' agents.
//!
//! [`dujiang_unit::singleton_lease`] explains the protocol. This code runs on the lease thread.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dujiang_api::application::singleton::SingletonPromiseRequest;
use dujiang_service::clock::boottime_ms;
use dujiang_types::error::chain;
use dujiang_unit::lease::PROMISE_MS;
use futures_util::FutureExt as _;
use futures_util::future::join_all;

use super::leases::{HeldLease, SingletonLeases};

/// The path at which an agent gives promises.
pub(crate) const PROMISE_PATH: &str = "/v1/singleton-promises";
/// The timeout of a request for a promise. A slower promise would arrive after the lease has expired.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Extends each of the `expiring` leases whose peers all promise. `began_ms` must precede the choice of those peers.
pub(crate) async fn extend(
    leases: Arc<SingletonLeases>,
    client: reqwest::Client,
    request: SingletonPromiseRequest,
    expiring: Vec<HeldLease>,
    began_ms: u64,
) {
    let addresses: BTreeSet<&SocketAddr> = expiring.iter().flat_map(|held| &held.peers).collect();
    let promises: Vec<_> = addresses
        .into_iter()
        .map(|address| (address, ask(&client, *address, request).shared()))
        .collect();

    // Each lease waits only for its own peers.
    let extensions = expiring.iter().map(async |held| {
        let own = promises
            .iter()
            .filter(|(address, _)| held.peers.contains(address));
        let answers = join_all(own.map(|(_, promise)| promise.clone())).await;

        // After an expiry, a peer may have told the leader that a successor can start.
        if !answers.contains(&false) && boottime_ms() < held.until_ms {
            leases.extend(&held.uid, held.epoch, began_ms + PROMISE_MS);
        }
    });
    join_all(extensions).await;
}

async fn ask(client: &reqwest::Client, peer: SocketAddr, body: SingletonPromiseRequest) -> bool {
    let request = client.post(format!("https://{peer}{PROMISE_PATH}"));
    let response = request.timeout(TIMEOUT).json(&body).send().await;

    let result = response.and_then(reqwest::Response::error_for_status);
    if let Err(error) = &result {
        tracing::warn!(%peer, error = chain(error), "a singleton lease cannot be extended without the control plane");
    }
    result.is_ok()
}
