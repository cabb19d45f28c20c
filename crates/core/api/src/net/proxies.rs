//! The load balancers in front of the gateways and the console, and how they name a client's address.
//!
//! A connection from a load balancer has the load balancer's address. The load balancer reports the client's address in
//! one of two ways: in a PROXY protocol header before the first byte of the connection, or in the header
//! `X-Forwarded-For` of each request. Any client could send such a header too, so the header counts only if the sender's
//! address is listed here.

use std::net::{IpAddr, SocketAddr};

use dujiang_types::FieldErrors;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::net::cidr::IpRange;

/// The most address ranges in each list. A gateway searches the lists for each connection and request.
const RANGES_MAX: usize = 64;

/// The load balancers and reverse proxies that are trusted to name a client's address.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct TrustedProxies {
    /// The addresses that must begin each connection with a PROXY protocol header, of version 1 or 2.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub proxy_protocol: Vec<IpRange>,
    /// The addresses that append the client's address to the header `X-Forwarded-For`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub forwarded_for: Vec<IpRange>,
}

impl TrustedProxies {
    /// Whether no proxy is trusted.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Whether a connection from `peer` must begin with a PROXY protocol header.
    pub fn sends_proxy_header(&self, peer: IpAddr) -> bool {
        self.proxy_protocol.iter().any(|range| range.contains(peer))
    }

    /// Returns the address of the client of a request that arrived from `peer`. `headers` are the values of the
    /// request's `X-Forwarded-For` headers, in their order.
    ///
    /// Each proxy appends the address of its own peer, so the list is read from the end, up to the first address that
    /// is not a trusted proxy. Whatever precedes that address was written by the client. For example, if 10.9.0.0/24 is
    /// trusted, then `1.2.3.4, 203.0.113.7, 10.9.0.2` from 10.9.0.1 names the client 203.0.113.7. An entry that is not
    /// an address ends the search at the proxy that wrote the entry.
    pub fn client_address<'h>(
        &self,
        peer: IpAddr,
        headers: impl DoubleEndedIterator<Item = &'h [u8]>,
    ) -> IpAddr {
        let mut entries = headers.flat_map(|value| value.split(|byte| *byte == b','));
        let mut client = peer;

        while self
            .forwarded_for
            .iter()
            .any(|range| range.contains(client))
        {
            match entries.next_back().and_then(parse_entry) {
                Some(address) => client = address,
                None => break,
            }
        }

        client
    }

    /// Adds an error for a list that is too long, and for a range that would let every client choose its own address.
    pub(crate) fn validate(&self, errors: &mut FieldErrors) {
        for (field, ranges) in [
            ("spec.proxies.proxy_protocol", &self.proxy_protocol),
            ("spec.proxies.forwarded_for", &self.forwarded_for),
        ] {
            errors.length(field, ranges.len(), 0..=RANGES_MAX);
            errors.require(
                !ranges.iter().any(|range| range.is_too_wide()),
                field,
                "would let every client choose its own address; list only the load balancers",
            );
        }
    }
}

/// Parses one entry of `X-Forwarded-For`. Some load balancers add the client's port.
fn parse_entry(entry: &[u8]) -> Option<IpAddr> {
    let text = std::str::from_utf8(entry).ok()?.trim();
    let with_port = || text.parse().ok().map(|address: SocketAddr| address.ip());
    let address: IpAddr = text.parse().ok().or_else(with_port)?;

    Some(address.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_is_the_last_address_that_is_not_a_trusted_proxy() {
        let proxies = TrustedProxies {
            forwarded_for: vec!["10.9.0.0/24".parse().unwrap(), "fd00::1".parse().unwrap()],
            ..TrustedProxies::default()
        };

        let cases: [(&str, &[&str], &str); 9] = [
            ("198.51.100.1", &["1.2.3.4"], "198.51.100.1"),
            ("10.9.0.1", &[], "10.9.0.1"),
            ("10.9.0.1", &["203.0.113.7"], "203.0.113.7"),
            (
                "10.9.0.1",
                &["1.2.3.4, 203.0.113.7, 10.9.0.2"],
                "203.0.113.7",
            ),
            ("10.9.0.1", &["1.2.3.4", "203.0.113.7"], "203.0.113.7"),
            ("10.9.0.1", &["1.2.3.4, unknown"], "10.9.0.1"),
            ("10.9.0.1", &["203.0.113.7:5000"], "203.0.113.7"),
            ("fd00::1", &["[2001:db8::7]:5000"], "2001:db8::7"),
            ("::ffff:10.9.0.1", &["::ffff:203.0.113.7"], "203.0.113.7"),
        ];
        for (peer, headers, expected) in cases {
            let values = headers.iter().map(|value| value.as_bytes());
            let client = proxies.client_address(peer.parse().unwrap(), values);
            assert_eq!(client.to_string(), expected, "{peer} {headers:?}");
        }
    }
}
