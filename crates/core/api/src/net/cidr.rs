//! Networks in CIDR notation: the networks of data centers, and the address ranges of clients.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::str::FromStr;

use dujiang_types::ParseError;
use ipnet::{IpNet, Ipv4Net};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

macro_rules! cidr_type {
    ($(#[$doc:meta])* $name:ident, $min:literal..=$max:literal) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
        #[serde(try_from = "String", into = "String")]
        #[schema(value_type = String, example = "10.1.0.0/16")]
        pub struct $name(Ipv4Net);

        impl FromStr for $name {
            type Err = ParseError;
            fn from_str(text: &str) -> Result<Self, ParseError> {
                let is_valid = |net: &Ipv4Net| *net == net.trunc() && ($min..=$max).contains(&net.prefix_len());
                text.parse().ok().filter(is_valid).map(Self).ok_or_else(|| {
                    ParseError::Network { text: text.to_owned(), min: $min, max: $max }
                })
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }

        impl TryFrom<String> for $name {
            type Error = ParseError;
            fn try_from(text: String) -> Result<Self, ParseError> {
                text.parse()
            }
        }

        impl From<$name> for String {
            fn from(network: $name) -> String {
                network.to_string()
            }
        }
    };
}

cidr_type!(
    /// The IPv4 network of a data center, with at least 256 addresses.
    Network,
    8..=24
);
cidr_type!(
    /// A range of IPv4 client addresses.
    AddressRange,
    0..=32
);

impl Network {
    /// Returns the network's base address plus `number`, for example 10.1.0.5 for 5 in `10.1.0.0/24`. The first usable
    /// number is 1.
    pub fn host(self, number: u8) -> IpAddr {
        Ipv4Addr::from(u32::from(self.0.addr()) + u32::from(number)).into()
    }

    /// The network as an `ipnet` value.
    pub fn net(self) -> Ipv4Net {
        self.0
    }

    /// Whether all addresses are loopback addresses.
    pub fn is_loopback(self) -> bool {
        self.0.addr().is_loopback()
    }

    /// Whether the network contains the address.
    pub fn contains(self, address: IpAddr) -> bool {
        matches!(address, IpAddr::V4(address) if self.0.contains(&address))
    }

    /// Whether the networks share an address.
    pub fn overlaps(self, other: Self) -> bool {
        self.0.contains(&other.0) || other.0.contains(&self.0)
    }
}

impl AddressRange {
    /// Whether the range contains the address, which may be IPv4-mapped.
    pub fn contains(self, address: IpAddr) -> bool {
        matches!(address.to_canonical(), IpAddr::V4(address) if self.0.contains(&address))
    }

    /// The number of leading bits that all addresses of the range share, such as 24 for `10.1.0.0/24`.
    pub fn prefix(self) -> u8 {
        self.0.prefix_len()
    }
}

/// A range of IPv4 or IPv6 addresses, such as `10.9.0.0/24` or `2001:db8::/48`. A single address needs no prefix length.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(try_from = "String", into = "String")]
#[schema(value_type = String, example = "10.9.0.0/24")]
pub struct IpRange(IpNet);

impl IpRange {
    /// Whether the range contains the address, which may be IPv4-mapped.
    pub fn contains(self, address: IpAddr) -> bool {
        self.0.contains(&address.to_canonical())
    }

    /// Whether the range is wider than any organization's network, as `0.0.0.0/0` and `128.0.0.0/1` are. The widest
    /// private range is `fc00::/7`.
    pub fn is_too_wide(self) -> bool {
        self.0.prefix_len() < 7
    }
}

impl FromStr for IpRange {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let single = text.parse::<IpAddr>().map(IpNet::from);
        let parsed = single.or_else(|_| text.parse::<IpNet>());

        match parsed {
            Ok(net) if net == net.trunc() => Ok(Self(net)),
            _ => Err(ParseError::Network {
                text: text.to_owned(),
                min: 0,
                max: if text.contains(':') { 128 } else { 32 },
            }),
        }
    }
}

impl fmt::Display for IpRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl TryFrom<String> for IpRange {
    type Error = ParseError;

    fn try_from(text: String) -> Result<Self, ParseError> {
        text.parse()
    }
}

impl From<IpRange> for String {
    fn from(range: IpRange) -> String {
        range.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn networks_parse_and_overlap() {
        let a: Network = "127.0.11.0/24".parse().unwrap();
        let b: Network = "127.0.12.0/24".parse().unwrap();
        let all: Network = "127.0.0.0/8".parse().unwrap();
        assert!(!a.overlaps(b) && a.overlaps(all) && all.overlaps(b));
        assert_eq!(a.host(1).to_string(), "127.0.11.1");

        for bad in [
            "127.0.0.1",
            "127.0.0.1/24",
            "127.0.11.0/25",
            "x/24",
            "0.0.0.0/0",
        ] {
            assert!(bad.parse::<Network>().is_err(), "{bad}");
        }
    }
}
