//! Tests of DNS response construction.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use dujiang_api::net::dns::{DnsEndpoint, DnsSpec};
use dujiang_types::{RegionId, Revision};
use proptest::prelude::*;

use super::*;

fn dc(name: &str) -> dujiang_types::DcId {
    name.parse().unwrap()
}

fn host(name: &str) -> HostId {
    HostId::new(name).unwrap()
}

fn dns_table() -> DnsTable {
    let gateway = |name: &str, region: &str, number: u8| {
        let address = IpAddr::from([10, 0, number, 1]);
        let region = RegionId::new(region).unwrap();
        (
            host(name),
            DnsEndpoint {
                ipv6_address: None,
                dc: dc(name),
                region,
                address,
                health: SocketAddr::new(address, 7201),
                drained: false,
            },
        )
    };

    let ranges = |texts: &[&str]| texts.iter().map(|text| text.parse().unwrap()).collect();
    DnsTable {
        spec: DnsSpec {
            zone: "shop.example".to_owned(),
            names: BTreeSet::from(["www".to_owned()]),
            port: 53,
            ttl_s: 10,
            weights: BTreeMap::new(),
            regions: BTreeMap::from([
                (RegionId::new("north").unwrap(), ranges(&["192.0.2.0/24"])),
                (
                    RegionId::new("south").unwrap(),
                    ranges(&["198.51.100.0/24"]),
                ),
            ]),
            resolvers: ranges(&["203.0.113.53/32"]),
        },
        gateways: BTreeMap::from([gateway("a", "north", 1), gateway("c", "south", 3)]),
        serial: Revision(7),
    }
}

fn resolve_from(client_ip: &str, bytes: &[u8]) -> Option<(Message, u16)> {
    let dns_table = dns_table();
    let here = host("a");
    let context = QueryContext {
        dns_table: &dns_table,
        unreachable: &BTreeSet::new(),
        local_host: &here,
        client_ip: client_ip.parse().unwrap(),
        random: 0,
    };

    respond(bytes, &context)
}

fn question(name: &str, kind: RecordType) -> Message {
    let mut message = Message::new(77, MessageType::Query, OpCode::Query);
    message.add_query(Query::query(Name::from_str(name).unwrap(), kind));
    message
}

fn resolve(message: &Message) -> Message {
    resolve_from("192.0.2.1", &message.to_vec().unwrap())
        .unwrap()
        .0
}

fn summary(message: &Message) -> String {
    let records = |records: &[Record]| {
        records
            .iter()
            .map(|record| format!("{} {}", record.record_type(), record.data))
            .collect::<Vec<_>>()
            .join(", ")
    };
    let code = message.metadata.response_code;

    format!(
        "{code:?} [{}] [{}]",
        records(&message.answers),
        records(&message.authorities)
    )
}

#[test]
fn resolves_zone_names() {
    let soa = "SOA ns-a.shop.example. hostmaster.shop.example. 7 3600 600 86400 10";
    let ns = "NS ns-a.shop.example., NS ns-c.shop.example.";
    #[rustfmt::skip]
    let cases: &[(&str, RecordType, String)] = &[
        ("www.shop.example.", RecordType::A, "NoError [A 10.0.1.1] []".to_owned()),
        ("WwW.sHoP.eXaMpLe.", RecordType::A, "NoError [A 10.0.1.1] []".to_owned()),
        ("www.shop.example.", RecordType::ANY, "NoError [A 10.0.1.1] []".to_owned()),
        ("www.shop.example.", RecordType::AAAA, format!("NoError [] [{soa}]")),
        ("nothing.shop.example.", RecordType::A, format!("NXDomain [] [{soa}]")),
        ("a.www.shop.example.", RecordType::A, format!("NXDomain [] [{soa}]")),
        ("shop.example.", RecordType::A, format!("NoError [] [{soa}]")),
        ("shop.example.", RecordType::SOA, format!("NoError [{soa}] []")),
        ("shop.example.", RecordType::NS, format!("NoError [{ns}] []")),
        ("ns-c.shop.example.", RecordType::A, "NoError [A 10.0.3.1] []".to_owned()),
        ("example.", RecordType::A, "Refused [] []".to_owned()),
        ("shop.example.org.", RecordType::A, "Refused [] []".to_owned()),
        ("notshop.example.", RecordType::A, "Refused [] []".to_owned()),
        (".", RecordType::NS, "Refused [] []".to_owned()),
        ("shop.example.", RecordType::AXFR, "Refused [] []".to_owned()),
        ("shop.example.", RecordType::IXFR, "Refused [] []".to_owned()),
    ];

    for (name, kind, expected) in cases {
        let response = resolve(&question(name, *kind));
        assert_eq!(summary(&response), *expected, "{name} {kind}");
        assert_eq!(response.metadata.id, 77);
        assert_eq!(
            response.metadata.authoritative,
            !expected.starts_with("Refused"),
            "{name} {kind}"
        );
        assert!(!response.metadata.recursion_available);
        assert_eq!(
            response.queries[0].name().to_string(),
            Name::from_str(name).unwrap().to_string()
        );
    }

    let mut chaos = question("www.shop.example.", RecordType::A);
    chaos.queries[0].set_query_class(DNSClass::CH);
    assert_eq!(summary(&resolve(&chaos)), "Refused [] []");
}

#[test]
fn ignores_non_queries_and_rejects_malformed() {
    let good = question("www.shop.example.", RecordType::A);
    let bytes = good.to_vec().unwrap();
    for length in 0..HEADER_BYTES {
        assert!(resolve_from("192.0.2.1", &bytes[..length]).is_none());
    }

    for length in HEADER_BYTES..bytes.len() {
        let (response, _) = resolve_from("192.0.2.1", &bytes[..length]).unwrap();
        assert_eq!(
            response.metadata.response_code,
            ResponseCode::FormErr,
            "cut off at {length}"
        );
    }

    let mut reply = good.clone();
    reply.metadata.message_type = MessageType::Response;
    assert!(resolve_from("192.0.2.1", &reply.to_vec().unwrap()).is_none());

    let mut update = good.clone();
    update.metadata.op_code = OpCode::Update;
    assert_ne!(
        resolve(&update).metadata.response_code,
        ResponseCode::NoError
    );

    let mut two = good;
    two.add_query(Query::query(
        Name::from_str("shop.example.").unwrap(),
        RecordType::NS,
    ));
    assert_eq!(resolve(&two).metadata.response_code, ResponseCode::FormErr);
}

fn with_edns(version: u8, options: Vec<EdnsOption>) -> Message {
    let mut message = question("www.shop.example.", RecordType::A);
    let mut edns = Edns::new();
    edns.set_max_payload(4_096).set_version(version);
    for option in options {
        edns.options_mut().insert(option);
    }

    message.set_edns(edns);
    message
}

#[test]
fn supports_edns_and_nsid() {
    assert!(
        resolve(&question("www.shop.example.", RecordType::A))
            .edns
            .is_none(),
        "EDNS only on request"
    );

    let nsid = EdnsOption::NSID(NSIDPayload::new(Vec::new()).unwrap());
    let bytes = with_edns(0, vec![nsid]).to_vec().unwrap();
    let (response, bytes_max) = resolve_from("192.0.2.1", &bytes).unwrap();
    assert_eq!(bytes_max, UDP_BYTES_MAX);

    let edns = response.edns.as_ref().unwrap();
    let Some(EdnsOption::NSID(payload)) = edns.option(EdnsCode::NSID) else {
        panic!("{edns:?}")
    };

    assert_eq!(payload.as_ref(), b"a");
    // The response survives an encoding round trip.
    let read = Message::from_vec(&response.to_vec().unwrap()).unwrap();
    assert_eq!(summary(&read), "NoError [A 10.0.1.1] []");

    let newer = resolve(&with_edns(1, Vec::new()));
    assert_eq!(newer.metadata.response_code, ResponseCode::BADVERS);
    assert!(newer.answers.is_empty());
}

#[test]
fn client_subnet_requires_trusted_resolver() {
    let for_south = EdnsOption::Subnet(ClientSubnet::new("198.51.100.0".parse().unwrap(), 24, 0));
    let bytes = with_edns(0, vec![for_south]).to_vec().unwrap();
    for (client_ip, expected, scope) in [
        ("203.0.113.53", "NoError [A 10.0.3.1] []", Some(24)),
        ("192.0.2.1", "NoError [A 10.0.1.1] []", None),
    ] {
        let (response, _) = resolve_from(client_ip, &bytes).unwrap();
        assert_eq!(summary(&response), expected, "{client_ip}");
        let scoped = match response.edns.unwrap().option(EdnsCode::Subnet) {
            Some(EdnsOption::Subnet(subnet)) => Some(subnet.scope_prefix()),
            _ => None,
        };
        assert_eq!(scoped, scope, "{client_ip}");
    }
}

proptest! {
    #[test]
    fn handles_arbitrary_input(bytes in proptest::collection::vec(any::<u8>(), 0..600)) {
        if let Some((response, _)) = resolve_from("192.0.2.1", &bytes) {
            prop_assert!(response.to_vec().is_ok());
        }
    }

    #[test]
    fn handles_corrupted_queries(at in 0_usize..60, with in any::<u8>(), cut in 0_usize..80) {
        let nsid = EdnsOption::NSID(NSIDPayload::new(Vec::new()).unwrap());
        let mut bytes = with_edns(0, vec![nsid]).to_vec().unwrap();
        let at = at % bytes.len();
        bytes[at] = with;
        bytes.truncate(bytes.len().saturating_sub(cut));
        if let Some((response, _)) = resolve_from("192.0.2.1", &bytes) {
            prop_assert!(response.to_vec().is_ok());
        }
    }
}
