//! Finds the IP addresses of this host.
//!
//! The control plane keeps tenants' outbound access away from the IPv4 addresses, and lets DNS announce only an IPv6
//! address that the host really has.

use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use dujiang_service::lock;

/// The kernel's routing tables, which have a local route for each address of an interface.
const ROUTES_FILE: &str = "/proc/thread-self/net/fib_trie";
/// The IPv6 addresses of the interfaces. The file is missing if the kernel has no IPv6.
const IPV6_FILE: &str = "/proc/thread-self/net/if_inet6";
/// `IFA_F_DADFAILED | IFA_F_TENTATIVE` in `linux/if_addr.h`: duplicate address detection has failed, or still runs.
const UNUSABLE_FLAGS: u32 = 0x08 | 0x40;
const READ_INTERVAL: Duration = Duration::from_secs(2);

type Addresses = BTreeSet<IpAddr>;

/// The host's addresses, without IPv4 loopback addresses, as of at most two seconds ago; `None` if they cannot be read.
pub(crate) fn current() -> Option<Addresses> {
    static LAST: Mutex<Option<(Instant, Addresses)>> = Mutex::new(None);

    let mut last = lock(&LAST);
    if last
        .as_ref()
        .is_none_or(|(read_at, _)| read_at.elapsed() >= READ_INTERVAL)
    {
        let routes = fs::read_to_string(ROUTES_FILE).ok()?;
        let interfaces = fs::read_to_string(IPV6_FILE).unwrap_or_default();

        let mut addresses = ipv4_addresses(&routes);
        addresses.extend(interfaces.lines().filter_map(ipv6_address));
        *last = Some((Instant::now(), addresses));
    }

    last.as_ref().map(|(_, addresses)| addresses.clone())
}

/// A line `|-- ADDRESS` is followed by one line for each route to that address.
fn ipv4_addresses(routes: &str) -> Addresses {
    let mut addresses = Addresses::new();
    let mut destination: Option<Ipv4Addr> = None;

    for line in routes.lines().map(str::trim) {
        if let Some(address) = line.strip_prefix("|-- ") {
            destination = address.parse().ok();
        } else if line == "/32 host LOCAL" {
            let external = destination.filter(|address| !address.is_loopback());
            addresses.extend(external.map(IpAddr::V4));
        }
    }

    addresses
}

/// Parses a line `ADDRESS INDEX PREFIX SCOPE FLAGS INTERFACE`, whose numbers are hexadecimal. Returns `None` if clients
/// cannot connect to the address.
fn ipv6_address(line: &str) -> Option<IpAddr> {
    let mut fields = line.split_whitespace();
    let address = Ipv6Addr::from_bits(u128::from_str_radix(fields.next()?, 16).ok()?);
    let flags = u32::from_str_radix(fields.nth(3)?, 16).ok()?;

    let is_usable = flags & UNUSABLE_FLAGS == 0 && !address.is_unicast_link_local();
    is_usable.then_some(address.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_primary_and_secondary_addresses() {
        let routes = "Local:
  +-- 0.0.0.0/0 3 0 5
     |-- 127.0.0.1
        /32 host LOCAL
     +-- 203.0.113.0/24 2 0 2
        |-- 203.0.113.0
           /24 link UNICAST
        |-- 203.0.113.6
           /32 host LOCAL
        |-- 203.0.113.7
           /32 link UNICAST
           /32 host LOCAL
        |-- 203.0.113.255
           /32 link BROADCAST";

        let expected = [6, 7].map(|last| IpAddr::from([203, 0, 113, last]));
        assert_eq!(ipv4_addresses(routes), expected.into());
    }

    #[test]
    fn omits_tentative_duplicate_and_link_local_ipv6_addresses() {
        let interfaces = "20010db8000100000000000000000011 02 40 00 80     eth0
20010db8000100000000000000000012 02 40 00 c0     eth0
20010db8000100000000000000000013 02 40 00 c8     eth0
fe80000000000000505400fffe123456 02 40 20 80     eth0";

        let usable: Vec<_> = interfaces.lines().filter_map(ipv6_address).collect();
        assert_eq!(usable, ["2001:db8:1::11".parse::<IpAddr>().unwrap()]);
    }
}
