//! Allocates the addresses at which machines connect to an application's database.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};

use dujiang_api::application::Application;
use dujiang_api::host::HostSpec;
use dujiang_types::HostId;

use crate::inventory::Inventory;

/// The port that stands for an application's database in a flow rule.
pub const DATABASE_PORT: u16 = 5432;

/// The address of a host, as machines see it. A platform on one machine has loopback addresses, and is the uplink's gateway.
pub(crate) fn host_address(inventory: &Inventory, host: &HostId) -> Option<Ipv4Addr> {
    match inventory.hosts.get(host.as_str())?.spec.address {
        IpAddr::V4(address) if address.is_loopback() => inventory
            .pools
            .values()
            .find_map(|pool| Some(pool.status.gateway?.addr())),
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    }
}

/// Allocates a database proxy address on each of the application's hosts that has a free port. Addresses that the
/// application already has are kept.
pub(crate) fn allocate(
    inventory: &Inventory,
    application: &Application,
) -> BTreeMap<HostId, SocketAddrV4> {
    let mut used: BTreeSet<SocketAddrV4> = inventory
        .applications
        .values()
        .flat_map(|other| other.status.flows.database_proxies.values())
        .copied()
        .collect();

    let mut proxies = BTreeMap::new();
    for host in application.status.placement.keys() {
        let Some(address) = host_address(inventory, host) else {
            continue;
        };

        let current = application.status.flows.database_proxies.get(host).copied();
        let proxy = current.filter(|proxy| *proxy.ip() == address).or_else(|| {
            HostSpec::PORTS_DATABASE_PROXIES
                .map(|port| SocketAddrV4::new(address, port))
                .find(|proxy| !used.contains(proxy))
        });
        if let Some(proxy) = proxy {
            used.insert(proxy);
            proxies.insert(host.clone(), proxy);
        }
    }

    proxies
}
