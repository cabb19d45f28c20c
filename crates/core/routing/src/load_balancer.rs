//! What a gateway needs to know from the routing table when it runs behind a load balancer.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use dujiang_api::net::proxies::TrustedProxies;

use crate::decision::CompiledTable;

/// The most gateways of one data center that are asked whether that data center is reachable.
const PROBED_PER_DATA_CENTER_MAX: usize = 3;

impl CompiledTable {
    /// The load balancers that are trusted to name a client's address.
    pub fn proxies(&self) -> &TrustedProxies {
        &self.source.proxies
    }

    /// Whether this host's gateways should get no new clients, because an operator is taking them out of service.
    pub fn is_drained(&self) -> bool {
        self.source.drained.contains(&self.host)
    }

    /// The mesh addresses of up to three gateways in each data center besides this host's own data center.
    pub fn gateways_in_other_data_centers(&self) -> impl Iterator<Item = SocketAddr> + use<> {
        let own = self.source.data_centers.get(&self.host);
        let mut by_data_center = BTreeMap::<_, Vec<SocketAddr>>::new();

        for (host, dc) in &self.source.data_centers {
            let addresses = by_data_center.entry(dc.clone()).or_default();
            if Some(dc) != own && addresses.len() < PROBED_PER_DATA_CENTER_MAX {
                addresses.extend(self.source.mesh.get(host));
            }
        }

        by_data_center.into_values().flatten()
    }
}
