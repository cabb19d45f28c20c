//! Finds the IPv4 addresses of this host, so that the control plane keeps tenants' outbound access away from them.

use std::collections::BTreeSet;
use std::fs;
use std::net::Ipv4Addr;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use dujiang_service::lock;

/// The kernel's routing tables, which have a local route for each address of an interface.
const ROUTES_FILE: &str = "/proc/thread-self/net/fib_trie";
const READ_INTERVAL: Duration = Duration::from_secs(2);

type Addresses = BTreeSet<Ipv4Addr>;

/// The host's addresses, without loopback addresses, as of at most two seconds ago; `None` if they cannot be read.
pub(crate) fn current() -> Option<Addresses> {
    static LAST: Mutex<Option<(Instant, Addresses)>> = Mutex::new(None);

    let mut last = lock(&LAST);
    if last
        .as_ref()
        .is_none_or(|(read_at, _)| read_at.elapsed() >= READ_INTERVAL)
    {
        let routes = fs::read_to_string(ROUTES_FILE).ok()?;
        *last = Some((Instant::now(), local_addresses(&routes)));
    }

    last.as_ref().map(|(_, addresses)| addresses.clone())
}

/// A line `|-- ADDRESS` is followed by one line for each route to that address.
fn local_addresses(routes: &str) -> Addresses {
    let mut addresses = Addresses::new();
    let mut destination: Option<Ipv4Addr> = None;

    for line in routes.lines().map(str::trim) {
        if let Some(address) = line.strip_prefix("|-- ") {
            destination = address.parse().ok();
        } else if line == "/32 host LOCAL" {
            addresses.extend(destination.filter(|address| !address.is_loopback()));
        }
    }

    addresses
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

        let expected = [6, 7].map(|last| Ipv4Addr::new(203, 0, 113, last));
        assert_eq!(local_addresses(routes), expected.into());
    }
}
