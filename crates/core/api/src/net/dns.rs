//! DNS load balancing: an application's DNS spec, and the choice of a data center by region, health and
//! weight.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub use crate::net::cidr::AddressRange;
use dujiang_types::{DcId, HostId, RegionId, Revision};

/// The DNS zone and names under which the gateways advertise an application, and the rules for choosing a data center
/// for a client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DnsSpec {
    /// The zone for which the gateways are authoritative, without a trailing dot.
    pub zone: String,
    /// Single labels that resolve to the gateways, such as `www`; `@` is the zone apex.
    pub names: BTreeSet<String>,
    /// UDP and TCP port of the DNS servers.
    #[serde(default = "default_port")]
    pub port: u16,
    /// Record TTL in seconds, which bounds how long clients keep using a failed data center.
    #[serde(default = "default_ttl_s")]
    pub ttl_s: u16,
    /// Weight of each data center within its region. The default is 1; 0 excludes it.
    #[serde(default)]
    pub weights: BTreeMap<DcId, u16>,
    /// Client networks by region. The longest matching prefix wins.
    #[serde(default)]
    pub regions: BTreeMap<RegionId, BTreeSet<AddressRange>>,
    /// Resolvers whose EDNS client subnet option (RFC 7871) is trusted.
    #[serde(default)]
    pub resolvers: BTreeSet<AddressRange>,
}

fn default_port() -> u16 {
    53
}

fn default_ttl_s() -> u16 {
    10
}

/// The longest TTL of a DNS record, in seconds. A longer TTL would keep clients on a failed data center for too long.
const TTL_S_MAX: u16 = 300;
/// The longest DNS zone name, which leaves space for a label within the 253-byte limit of a name.
const ZONE_LEN_MAX: usize = 180;

impl DnsSpec {
    /// The fully qualified names that resolve to the gateways, without a trailing dot.
    pub fn host_names(&self) -> impl Iterator<Item = String> {
        self.names.iter().map(|name| {
            if name == "@" {
                self.zone.clone()
            } else {
                format!("{name}.{}", self.zone)
            }
        })
    }

    /// Returns the validation errors, each starting with the field's name.
    pub fn validate(&self) -> Vec<String> {
        let mut errors = Vec::new();
        let mut require = |valid: bool, message: String| {
            if !valid {
                errors.push(message);
            }
        };
        let zone_ok = self.zone.len() <= ZONE_LEN_MAX && self.zone.split('.').all(is_label);
        require(
            zone_ok,
            format!(
                "zone: {:?} is not a domain name such as shop.example",
                self.zone
            ),
        );
        require(
            !self.names.is_empty(),
            "names: must not be empty".to_owned(),
        );

        for name in &self.names {
            let server = name.starts_with("ns-");
            require(
                name == "@" || is_label(name),
                format!("names: {name:?} is not one label in lower case, or @"),
            );
            require(
                !server,
                format!("names: {name:?}: the prefix ns- is reserved for name servers"),
            );
        }

        require(
            (1..=TTL_S_MAX).contains(&self.ttl_s),
            format!("ttl_s: {} is not between 1 and {TTL_S_MAX}", self.ttl_s),
        );
        require(self.port > 0, "port: must not be 0".to_owned());
        errors
    }
}

fn is_label(text: &str) -> bool {
    let inner = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    !text.is_empty()
        && text.len() <= 63
        && text.bytes().all(inner)
        && !text.starts_with('-')
        && !text.ends_with('-')
}

/// The data that a gateway needs to serve DNS; part of the routing table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DnsTable {
    /// The application's DNS spec.
    pub spec: DnsSpec,
    /// The gateways that DNS responses can name, by host.
    pub gateways: BTreeMap<HostId, DnsEndpoint>,
    /// The zone's serial number: the revision of the application.
    pub serial: Revision,
}

/// The location, addresses and drain state of one gateway that a DNS response can name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DnsEndpoint {
    /// The gateway's data center.
    pub dc: DcId,
    /// The gateway's region.
    pub region: RegionId,
    /// The gateway's IP address, which DNS responses give to clients and resolvers.
    #[schema(value_type = String)]
    pub address: IpAddr,
    /// The gateway's IPv6 address, if its host has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub ipv6_address: Option<Ipv6Addr>,
    /// Address for health checks by other gateways.
    #[schema(value_type = String)]
    pub health: SocketAddr,
    /// Whether the gateway is excluded from DNS responses.
    pub drained: bool,
}

/// The kind of address that a DNS query asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AddressFamily {
    /// An A record, which every gateway has.
    Ipv4,
    /// An AAAA record, which only a gateway with an `ipv6_address` has.
    Ipv6,
}

impl DnsTable {
    /// The region to which the DNS spec assigns a client's address, by the longest matching range; `None` if no range
    /// contains the address.
    pub fn region_of(&self, address: IpAddr) -> Option<&RegionId> {
        let ranges = self
            .spec
            .regions
            .iter()
            .flat_map(|(region, ranges)| ranges.iter().map(move |range| (region, *range)));
        let local = ranges.filter(|(_, range)| range.contains(address));
        local
            .max_by_key(|(_, range)| range.prefix())
            .map(|(region, _)| region)
    }

    /// Whether the resolver's EDNS client subnet option is trusted.
    pub fn trusts(&self, resolver: IpAddr) -> bool {
        self.spec
            .resolvers
            .iter()
            .any(|range| range.contains(resolver))
    }

    /// The gateways that a DNS response may name for a client in `region`, each with the weight of its data center.
    ///
    /// Drained gateways and gateways with weight 0 are excluded. Reachable gateways are preferred, and among these the
    /// gateways in the client's region. If no gateway is reachable, all count as reachable, because the fault is
    /// probably local. For IPv6, a distant gateway with such an address is better than a near gateway without one.
    pub fn candidates(
        &self,
        family: AddressFamily,
        region: Option<&RegionId>,
        unreachable: &BTreeSet<HostId>,
    ) -> Vec<(&HostId, &DnsEndpoint, u16)> {
        let weight = |dc: &DcId| self.spec.weights.get(dc).copied().unwrap_or(1);
        let eligible: Vec<_> = self
            .gateways
            .iter()
            .map(|(host, endpoint)| (host, endpoint, weight(&endpoint.dc)))
            .filter(|(_, endpoint, weight)| !endpoint.drained && *weight > 0)
            .collect();
        let reachable: Vec<_> = eligible
            .iter()
            .filter(|(host, ..)| !unreachable.contains(*host))
            .copied()
            .collect();

        let mut reachable = if reachable.is_empty() {
            eligible
        } else {
            reachable
        };
        if family == AddressFamily::Ipv6 {
            reachable.retain(|(_, endpoint, _)| endpoint.ipv6_address.is_some());
        }

        let local: Vec<_> = reachable
            .iter()
            .filter(|(_, endpoint, _)| Some(&endpoint.region) == region)
            .copied()
            .collect();

        if local.is_empty() { reachable } else { local }
    }

    /// Chooses the gateway that a DNS response names for a client in `region`: a data center in proportion to its
    /// weight, and then one of its gateways. `draw` must be uniformly random. `None` if there are no
    /// [candidates](Self::candidates).
    pub fn pick(
        &self,
        family: AddressFamily,
        region: Option<&RegionId>,
        unreachable: &BTreeSet<HostId>,
        draw: u64,
    ) -> Option<(&HostId, &DnsEndpoint)> {
        let mut data_centers = BTreeMap::<_, (u64, Vec<_>)>::new();
        for (host, endpoint, weight) in self.candidates(family, region, unreachable) {
            data_centers
                .entry(&endpoint.dc)
                .or_insert((weight.into(), Vec::new()))
                .1
                .push((host, endpoint));
        }

        let total = data_centers
            .values()
            .map(|(weight, _)| weight)
            .sum::<u64>()
            .max(1);
        let mut remaining = draw % total;

        for (weight, gateways) in data_centers.into_values() {
            match remaining.checked_sub(weight) {
                Some(rest) => remaining = rest,
                None => {
                    return gateways
                        .get(usize::try_from(draw / total % gateways.len() as u64).ok()?)
                        .copied();
                }
            }
        }

        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dc(name: &str) -> DcId {
        DcId::new(name).unwrap()
    }

    fn host(name: &str) -> HostId {
        HostId::new(name).unwrap()
    }

    fn region(name: &str) -> RegionId {
        RegionId::new(name).unwrap()
    }

    fn table() -> DnsTable {
        let endpoint = |name: &str, region_name: &str, number: u8| {
            let address = IpAddr::from([10, 0, number, 1]);
            let endpoint = DnsEndpoint {
                ipv6_address: None,
                dc: dc(name),
                region: region(region_name),
                address,
                health: SocketAddr::new(address, 7201),
                drained: false,
            };

            (name.parse().unwrap(), endpoint)
        };

        let ranges = |texts: &[&str]| texts.iter().map(|text| text.parse().unwrap()).collect();
        DnsTable {
            spec: DnsSpec {
                zone: "shop.example".to_owned(),
                names: BTreeSet::from(["www".to_owned()]),
                port: 53,
                ttl_s: 10,
                weights: BTreeMap::from([(dc("a"), 3)]),
                regions: BTreeMap::from([
                    (region("north"), ranges(&["192.0.2.0/24"])),
                    (
                        region("south"),
                        ranges(&["192.0.0.0/16", "198.51.100.7/32"]),
                    ),
                ]),
                resolvers: ranges(&["203.0.113.0/28"]),
            },
            gateways: BTreeMap::from([
                endpoint("a", "north", 1),
                endpoint("b", "north", 2),
                endpoint("c", "south", 3),
            ]),
            serial: Revision(7),
        }
    }

    #[test]
    fn rejects_invalid_spec() {
        assert_eq!(table().spec.validate(), Vec::<String>::new());
        let invalid = |change: &dyn Fn(&mut DnsSpec)| {
            let mut spec = table().spec;
            change(&mut spec);
            spec.validate().len()
        };
        assert_eq!(invalid(&|spec| spec.zone = "Shop.example".to_owned()), 1);
        assert_eq!(invalid(&|spec| spec.zone = "shop.example.".to_owned()), 1);
        assert_eq!(invalid(&|spec| spec.zone.clear()), 1);
        assert_eq!(invalid(&|spec| spec.names.clear()), 1);
        assert_eq!(
            invalid(&|spec| spec.names = BTreeSet::from(["ns-a".to_owned(), "a.b".to_owned()])),
            2
        );
        assert_eq!(
            invalid(&|spec| spec.names = BTreeSet::from(["@".to_owned()])),
            0
        );
        assert_eq!(invalid(&|spec| (spec.ttl_s, spec.port) = (0, 0)), 2);
    }

    #[test]
    fn parses_and_matches_cidr_ranges() {
        for (range, address, inside) in [
            ("10.1.0.0/16", "10.1.255.255", true),
            ("10.1.0.0/16", "10.2.0.0", false),
            ("10.1.2.3/32", "10.1.2.3", true),
            ("10.1.2.3/32", "10.1.2.2", false),
            ("0.0.0.0/0", "255.1.2.3", true),
            ("10.1.0.0/16", "::ffff:10.1.2.3", true),
            ("0.0.0.0/0", "2001:db8::1", false),
        ] {
            let range: AddressRange = range.parse().unwrap();
            assert_eq!(
                range.contains(address.parse().unwrap()),
                inside,
                "{address} in {range}"
            );
        }
        for bad in [
            "10.1.0.0",
            "10.1.0.1/16",
            "10.0.0.0/33",
            "x/8",
            "10.0.0.0/-1",
        ] {
            assert!(bad.parse::<AddressRange>().is_err(), "{bad}");
        }
    }

    #[test]
    fn selects_region_by_longest_prefix() {
        let table = table();
        let of = |address: &str| {
            table
                .region_of(address.parse().unwrap())
                .map(RegionId::as_str)
        };
        assert_eq!(of("192.0.2.9"), Some("north"));
        assert_eq!(of("192.0.3.9"), Some("south"));
        assert_eq!(of("198.51.100.8"), None);
        assert!(table.trusts("203.0.113.15".parse().unwrap()));
        assert!(!table.trusts("203.0.113.16".parse().unwrap()));
    }

    #[test]
    fn filters_by_health_region_and_drain() {
        type Case<'a> = (
            &'a str,
            Option<&'a str>,
            &'a [&'a str],
            &'a [&'a str],
            &'a str,
        );

        let cases: &[Case] = &[
            ("same region", Some("north"), &[], &[], "a b"),
            ("second region", Some("south"), &[], &[], "c"),
            ("unknown region", None, &[], &[], "a b c"),
            ("one unreachable", Some("north"), &["a"], &[], "b"),
            ("one drained", Some("north"), &[], &["b"], "a"),
            ("region unreachable", Some("north"), &["a", "b"], &[], "c"),
            (
                "drained and unreachable",
                Some("north"),
                &["a"],
                &["b"],
                "c",
            ),
            (
                "all unreachable",
                Some("north"),
                &["a", "b", "c"],
                &[],
                "a b",
            ),
            (
                "all unreachable and one drained",
                Some("south"),
                &["a", "b", "c"],
                &["c"],
                "a b",
            ),
        ];

        for (case, from, unreachable, drained, expected) in cases {
            let mut table = table();
            for name in *drained {
                table.gateways.get_mut(&host(name)).unwrap().drained = true;
            }

            let unreachable = unreachable.iter().map(|name| host(name)).collect();
            let from = from.map(region);
            let selected = table.candidates(AddressFamily::Ipv4, from.as_ref(), &unreachable);
            let selected: Vec<&str> = selected.iter().map(|(dc, ..)| dc.as_str()).collect();
            assert_eq!(selected.join(" "), *expected, "{case}");
        }
    }

    #[test]
    fn picks_by_weight() {
        let mut table = table();
        let north = region("north");
        let count = |table: &DnsTable, name: &str| {
            let selected = (0..400).filter_map(|draw| {
                table.pick(AddressFamily::Ipv4, Some(&north), &BTreeSet::new(), draw)
            });
            selected.filter(|(dc, _)| dc.as_str() == name).count()
        };
        assert_eq!((count(&table, "a"), count(&table, "b")), (300, 100));

        table.spec.weights.insert(dc("a"), 0);
        assert_eq!((count(&table, "a"), count(&table, "b")), (0, 400));

        table.gateways.clear();
        assert_eq!(
            table.pick(AddressFamily::Ipv4, None, &BTreeSet::new(), 1),
            None
        );
    }

    #[test]
    fn picks_for_ipv6_only_a_reachable_gateway_with_such_an_address() {
        let mut table = table();
        table.gateways.get_mut(&host("c")).unwrap().ipv6_address = "2001:db8::3".parse().ok();
        let north = region("north");

        for draw in 0..20 {
            let picked = table.pick(AddressFamily::Ipv6, Some(&north), &BTreeSet::new(), draw);
            assert_eq!(picked.unwrap().0.as_str(), "c");
        }

        let unreachable = BTreeSet::from([host("c")]);
        assert_eq!(
            table.pick(AddressFamily::Ipv6, Some(&north), &unreachable, 0),
            None
        );
    }
}
