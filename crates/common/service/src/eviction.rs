//! Chooses the connections to close when a server has reached its connection limit.
//!
//! Without eviction, one client could fill a server with idle or slow connections, and all other clients would wait in the listen
//! backlog. A full server therefore closes connections of the client that holds the most, which may also be a compromised host.
//! The connections of control servers and operators are never candidates.

use std::collections::HashMap;
use std::hash::Hash;

/// Untrusted clients together may always keep the connection limit divided by this number, however many connections the
/// platform needs.
const GUARANTEED_PART: usize = 4;
/// One eviction closes up to the connection limit divided by this number, so that a flood does not cause a scan for
/// each new connection.
const BATCH_PART: usize = 64;

/// A connection of an untrusted client, which a server that has reached its connection limit may close to make room.
#[derive(Debug)]
pub struct Candidate<Client, Rank, Handle> {
    /// The client that owns the connection.
    pub client: Client,
    /// The connection's place in the order of closing. Among one client's connections, the lowest rank is closed first.
    pub rank: Rank,
    /// What the server needs to close the connection.
    pub handle: Handle,
}

/// Chooses the connections that a full server with `limit` connections should close: the lowest-ranked connections of
/// the client that has the most, up to 1/64 of the limit. Returns none if the candidates occupy at most a quarter of
/// the limit.
pub fn select<Client: Hash + Eq, Rank: Ord, Handle>(
    candidates: impl Iterator<Item = Candidate<Client, Rank, Handle>>,
    limit: usize,
) -> Vec<Handle> {
    let mut by_client = HashMap::<Client, Vec<(Rank, Handle)>>::new();
    for candidate in candidates {
        let connections = by_client.entry(candidate.client).or_default();
        connections.push((candidate.rank, candidate.handle));
    }

    // Rounding up keeps even the smallest server from closing each new connection during its handshake.
    if by_client.values().map(Vec::len).sum::<usize>() <= limit.div_ceil(GUARANTEED_PART) {
        return Vec::new();
    }

    let largest = by_client.into_values().max_by_key(Vec::len);
    let mut connections = largest.unwrap_or_default();
    connections.sort_unstable_by(|left, right| left.0.cmp(&right.0));
    connections.truncate(limit.div_ceil(BATCH_PART));

    connections.into_iter().map(|(_, handle)| handle).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is one connection of the client with that name. The oldest connection comes first.
    fn evicted(clients: &str, limit: usize) -> Vec<usize> {
        let candidates = clients.char_indices().map(|(index, client)| Candidate {
            client,
            rank: index,
            handle: index,
        });
        select(candidates, limit)
    }

    #[test]
    fn evicts_the_oldest_connections_of_the_largest_client() {
        assert_eq!(evicted("abbcb", 8), [1]);
        assert_eq!(evicted(&format!("a{}", "b".repeat(40)), 128), [1, 2]);
        assert!(evicted("bb", 8).is_empty());
        assert!(evicted("a", 2).is_empty());
    }
}
