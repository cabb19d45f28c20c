//! Chooses the peers whose promises keep an application's singletons running while the control plane is down.
//!
//! The holder of the lease needs the promise of every peer, so a lost peer must leave the set. The leader needs the
//! answer of one confirmed peer for a failover, so the last such peer must stay.

use std::net::SocketAddr;

use dujiang_api::application::singleton::{Peer, Peers};
use dujiang_types::{DcId, HostId};

use crate::placement::Liveness;

/// A host of the platform that could be a peer.
#[derive(Debug, Clone)]
pub struct PeerCandidate {
    /// The host's name.
    pub id: HostId,
    /// The host's data center.
    pub dc: DcId,
    /// The address of the host's agent.
    pub address: SocketAddr,
    /// Whether the application is placed on the host.
    pub is_placed: bool,
    /// Whether the host reports.
    pub liveness: Liveness,
}

/// Returns the peers of `holder` that follow `old`: one host of the application in each other data center, or else any
/// other host. `old` is `None` if the holder asks nobody yet. `acknowledged` is the last version that the holder has named.
pub fn choose(
    holder: &HostId,
    old: Option<&Peers>,
    acknowledged: u64,
    hosts: &[PeerCandidate],
) -> Peers {
    let find = |id: &HostId| hosts.iter().find(|host| host.id == *id);
    let is_lost = |id: &HostId| find(id).is_none_or(|host| host.liveness == Liveness::Lost);
    let is_reporting = |host: &PeerCandidate| host.liveness == Liveness::Reporting;

    let mut peers = old.cloned().unwrap_or_default();
    for (id, peer) in &mut peers.hosts {
        peer.is_confirmed |= acknowledged == peers.version;
        peer.address = find(id).map_or(peer.address, |host| host.address);
    }
    let can_prove = peers.confirmed().filter_map(find).any(is_reporting);
    peers
        .hosts
        .retain(|id, _| find(id).is_some() && !(can_prove && is_lost(id)));

    let own_dc = find(holder).map(|host| &host.dc);
    let mut others: Vec<_> = hosts.iter().filter(|host| host.id != *holder).collect();
    others.retain(|host| is_reporting(host));
    others.sort_by_key(|host| (Some(&host.dc) == own_dc, !host.is_placed, &host.id));

    for host in others {
        let alive = peers.hosts.keys().filter(|id| !is_lost(id));
        let covered: Vec<&DcId> = alive.filter_map(find).map(|peer| &peer.dc).collect();
        let adds_dc = host.is_placed && Some(&host.dc) != own_dc && !covered.contains(&&host.dc);

        if covered.is_empty() || adds_dc {
            peers.hosts.entry(host.id.clone()).or_insert(Peer {
                address: host.address,
                // A holder that has never had peers cannot ask fewer hosts than these.
                is_confirmed: old.is_none(),
            });
        }
    }

    if old.is_none_or(|old| old.hosts.keys().ne(peers.hosts.keys())) {
        peers.version += 1;
    }
    peers
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Hosts such as `b1`, in the data center `b`. A name that ends with `!` is lost, and one with `?` is not placed.
    fn hosts(names: &str) -> Vec<PeerCandidate> {
        let host = |name: &str| PeerCandidate {
            id: name[..2].parse().unwrap(),
            dc: name[..1].parse().unwrap(),
            address: "127.0.0.1:1".parse().unwrap(),
            is_placed: !name.ends_with('?'),
            liveness: if name.ends_with('!') {
                Liveness::Lost
            } else {
                Liveness::Reporting
            },
        };
        names.split(' ').map(host).collect()
    }

    /// The names of the peers. An unconfirmed peer is in parentheses.
    fn describe(peers: &Peers) -> String {
        let names = peers.hosts.iter().map(|(id, peer)| {
            if peer.is_confirmed {
                id.to_string()
            } else {
                format!("({id})")
            }
        });
        names.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn each_other_data_center_has_one_peer() {
        for (all, expected) in [
            ("a1 a2 b1? b2 b3 c1", "b2 c1"),
            ("a1 a2? b1? c1?", "b1"),
            ("a1 a2?", "a2"),
            ("a1 b1! c1", "c1"),
            ("a1", ""),
        ] {
            let peers = choose(&"a1".parse().unwrap(), None, 0, &hosts(all));
            assert_eq!((describe(&peers).as_str(), peers.version), (expected, 1));
        }
    }

    #[test]
    fn last_confirmed_peer_stays_until_its_replacement_is_confirmed() {
        let holder = "a1".parse().unwrap();
        let mut peers = choose(&holder, None, 0, &hosts("a1 b1 c1"));

        for (all, acknowledged, expected, version) in [
            ("a1 b1 c1!", 1, "b1", 2),
            ("a1 b1! c1!", 2, "b1", 2),
            ("a1 b1! c1", 2, "b1 (c1)", 3),
            ("a1 b1! c1", 2, "b1 (c1)", 3),
            ("a1 b1! c1", 3, "c1", 4),
            ("a1 b1 c1", 4, "(b1) c1", 5),
            ("a1 b1 c1", 5, "b1 c1", 5),
        ] {
            peers = choose(&holder, Some(&peers), acknowledged, &hosts(all));
            assert_eq!(
                (describe(&peers).as_str(), peers.version),
                (expected, version)
            );
        }
    }
}
