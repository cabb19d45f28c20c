//! Session affinity: the order in which the requests of one client try hosts and instances.
//!
//! Each client has an [`AffinityKey`]. The key orders the application's hosts, and then the instances on a host, by
//! rendezvous hashing (Thaler and Ravishankar, 1998). Every gateway computes the same order, so gateways share no state.
//!
//! For example, Li's key orders the hosts as `b`, `a`, `c`. The gateways of `a` and `c` forward Li's requests to `b`.
//! While `b` is down, all gateways use `a` for Li, and the clients of `a` and `c` keep their instances.
//!
//! Adjacent versions must compute the same order, so the hash function must not change.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use dujiang_types::HostId;

/// The name of the cookie that holds a client's key, and of the header that carries the key to another gateway.
pub const AFFINITY_NAME: &str = "dujiang-affinity";
/// The number of random keys to try for each host of an application, when a key must prefer the local host. The chance
/// that no key fits is below one in a million.
const DRAWS_PER_HOST: usize = 16;

/// A host that runs instances of an application with session affinity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AffinityHost {
    /// The host's name.
    pub name: HostId,
    /// The mesh address of the host's gateway; `None` for the local host.
    pub gateway: Option<SocketAddr>,
}

/// The number that identifies a client for session affinity. Its text form has 16 hexadecimal digits.
///
/// A key is not a credential. A client that invents a key only selects another instance of the same application.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AffinityKey(u64);

impl AffinityKey {
    /// The key of all clients at an IP address.
    pub fn of_address(address: IpAddr) -> Self {
        Self(Self(0).hash(&octets(address)))
    }

    /// Draws a key for a new cookie from `random`. The key prefers the local host if `hosts` contains the local host,
    /// so that a client which stays with one gateway needs no hop to another host.
    pub fn draw(hosts: &[AffinityHost], mut random: impl FnMut() -> u64) -> Self {
        if hosts.iter().any(|host| host.gateway.is_none()) {
            for _ in 0..DRAWS_PER_HOST * hosts.len() {
                let key = Self(random());
                let preferred = hosts.iter().min_by_key(|host| key.host_rank(&host.name));
                if preferred.is_some_and(|host| host.gateway.is_none()) {
                    return key;
                }
            }
        }

        Self(random())
    }

    /// Parses the text form of a key; `None` if `text` is not a hexadecimal number of 64 bits.
    pub fn parse(text: &str) -> Option<Self> {
        u64::from_str_radix(text, 16).ok().map(Self)
    }

    /// Finds the key in the value of a `Cookie` header (RFC 6265, section 4.2.1). Other cookies need not be UTF-8.
    pub fn from_cookies(header: &[u8]) -> Option<Self> {
        header.split(|byte| *byte == b';').find_map(|cookie| {
            let cookie = std::str::from_utf8(cookie).ok()?.trim();
            Self::parse(cookie.strip_prefix(AFFINITY_NAME)?.strip_prefix('=')?)
        })
    }

    /// The rank of a host for this client. The host with the lowest rank is tried first.
    pub fn host_rank(self, host: &HostId) -> u64 {
        self.hash(host.as_str().as_bytes())
    }

    /// The rank of an instance for this client. The instance with the lowest rank is tried first.
    pub fn instance_rank(self, instance: SocketAddr) -> u64 {
        Self(self.hash(&octets(instance.ip()))).hash(&instance.port().to_be_bytes())
    }

    fn hash(self, bytes: &[u8]) -> u64 {
        // The splitmix64 finalizer gives unrelated ranks to inputs that differ in one bit, such as adjacent ports.
        bytes.iter().fold(self.0, |state, byte| {
            let mixed = state ^ u64::from(*byte);
            let mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
            mixed ^ (mixed >> 31)
        })
    }
}

impl fmt::Display for AffinityKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:016x}", self.0)
    }
}

fn octets(address: IpAddr) -> [u8; 16] {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().octets(),
        IpAddr::V6(address) => address.octets(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spreads_adjacent_addresses_over_adjacent_ports() {
        let [first, second] = [9000, 9001].map(|port| SocketAddr::from(([10, 1, 0, 1], port)));
        let on_first = (0..=255)
            .map(|last| AffinityKey::of_address([192, 0, 2, last].into()))
            .filter(|key| key.instance_rank(first) < key.instance_rank(second))
            .count();

        assert!((96..=160).contains(&on_first), "{on_first}");
    }

    #[test]
    fn finds_the_key_among_other_cookies() {
        assert_eq!(
            AffinityKey::from_cookies(b"name=\xff; dujiang-affinity=2a"),
            Some(AffinityKey(42))
        );
        assert_eq!(
            AffinityKey::from_cookies(b"dujiang-affinity2=2a; dujiang-affinity=x"),
            None
        );
    }
}
