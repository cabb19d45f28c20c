//! Health checks of the other gateways, which decide whether DNS advertises them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use dujiang_api::net::dns::DnsTable;
use dujiang_types::HostId;
use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout of a health check of another gateway, far above the round trip time between regions.
const PROBE_TIMEOUT: Duration = Duration::from_millis(800);
/// The number of consecutive failed health checks after which another gateway counts as unreachable, and DNS stops
/// directing clients to it.
const FAILURE_THRESHOLD: u32 = 2;

/// Probes the readiness of the other gateways every second, forever, and publishes the set of unreachable ones, so that
/// the DNS server does not direct clients to them.
pub(super) async fn probe_gateways(
    local_host: HostId,
    client: reqwest::Client,
    dns_table: watch::Receiver<Option<Arc<DnsTable>>>,
    unreachable: watch::Sender<Arc<BTreeSet<HostId>>>,
) {
    let mut failures: BTreeMap<HostId, u32> = BTreeMap::new();
    let mut tick = interval(PROBE_INTERVAL);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tick.tick().await;
        let Some(zone) = dns_table.borrow().clone() else {
            continue;
        };

        let others = zone
            .gateways
            .iter()
            .filter(|(host, _)| **host != local_host);
        let request = others.map(|(host, gateway)| {
            let client = &client;
            async move { (host.clone(), is_ready(client, gateway.health).await) }
        });
        let results: Vec<(HostId, bool)> = join_all(request).await;
        failures.retain(|host, _| zone.gateways.contains_key(host));
        for (host, ready) in results {
            let count = failures.entry(host).or_default();
            *count = if ready { 0 } else { count.saturating_add(1) };
        }

        let current: BTreeSet<HostId> = failures
            .iter()
            .filter(|(_, count)| **count >= FAILURE_THRESHOLD)
            .map(|(host, _)| host.clone())
            .collect();
        unreachable.send_if_modified(|before| {
            if **before == current {
                return false;
            }
            tracing::warn!(unreachable = ?current, "the set of gateways excluded from DNS changed");
            *before = Arc::new(current);
            true
        });
    }
}

async fn is_ready(client: &reqwest::Client, address: SocketAddr) -> bool {
    let request = client
        .get(format!("https://{address}/readyz"))
        .timeout(PROBE_TIMEOUT)
        .send()
        .await;
    request.is_ok_and(|response| response.status().is_success())
}
