//! Builds authoritative DNS responses from the zone's configuration. Performs no IO.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::str::FromStr;

use dujiang_api::net::dns::{AddressFamily, DnsTable};
use dujiang_types::HostId;
use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::opt::{ClientSubnet, EdnsCode, EdnsOption, NSIDPayload};
use hickory_proto::rr::rdata::{A, AAAA, NS, SOA};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};

const HEADER_BYTES: usize = 12;
/// The size limit of a DNS response over UDP to a client that uses EDNS. It is the largest payload that avoids IP
/// fragmentation.
pub(super) const UDP_BYTES_MAX: u16 = 1232;
/// The size limit of a DNS response over UDP to a client that does not use EDNS (RFC 1035).
pub(super) const UDP_BYTES_PLAIN: u16 = 512;
/// The refresh interval in the DNS zone's SOA record, in seconds. Like `RETRY_S` and `EXPIRE_S`, it has no effect,
/// because zone transfers are refused.
const REFRESH_S: i32 = 3_600;
const RETRY_S: i32 = 600;
const EXPIRE_S: i32 = 86_400;

/// Everything besides the query that determines a DNS response: the zone, the unreachable gateways, the client's
/// address and a random number.
#[derive(Debug)]
pub(super) struct QueryContext<'a> {
    pub(super) dns_table: &'a DnsTable,
    /// The hosts whose gateways fail their health checks, and which DNS answers therefore avoid.
    pub(super) unreachable: &'a BTreeSet<HostId>,
    pub(super) local_host: &'a HostId,
    pub(super) client_ip: IpAddr,
    /// A random number with which one gateway is picked by weight for the DNS answer. It is an input so that building a
    /// response is deterministic.
    pub(super) random: u64,
}

/// Builds the response to the DNS query in `bytes`, and returns it with the most bytes that it may take over UDP. A
/// malformed query gets an error response. Returns `None` for a message that is not a query, which prevents response
/// loops.
pub(super) fn respond(bytes: &[u8], context: &QueryContext) -> Option<(Message, u16)> {
    let id = u16::from_be_bytes([*bytes.first()?, *bytes.get(1)?]);
    if bytes.len() < HEADER_BYTES || bytes[2] & 0x80 != 0 {
        return None;
    }

    let Ok(request) = Message::from_vec(bytes) else {
        return Some((
            Message::error_msg(id, OpCode::Query, ResponseCode::FormErr),
            UDP_BYTES_PLAIN,
        ));
    };

    let mut response = Message::new(
        request.metadata.id,
        MessageType::Response,
        request.metadata.op_code,
    );
    response.metadata.recursion_desired = request.metadata.recursion_desired;
    response.queries.clone_from(&request.queries);

    let mut bytes_max = UDP_BYTES_PLAIN;
    let mut subnet = None;
    if let Some(edns) = &request.edns {
        bytes_max = edns.max_payload().clamp(UDP_BYTES_PLAIN, UDP_BYTES_MAX);
        subnet = trusted_subnet(edns, context);
        response.edns = Some(reply_edns(edns, subnet, context.local_host));
        if edns.version() > 0 {
            response.metadata.response_code = ResponseCode::BADVERS;
            return Some((response, bytes_max));
        }
    }

    response.metadata.response_code = match &request.queries[..] {
        _ if request.metadata.op_code != OpCode::Query => ResponseCode::NotImp,
        [query] => fill(
            &mut response,
            query,
            subnet.map(|subnet| subnet.addr()),
            context,
        ),
        _ => ResponseCode::FormErr,
    };

    Some((response, bytes_max))
}

/// Returns the client's subnet that a resolver has passed along in its query (EDNS client subnet, RFC 7871), which is
/// used to find the client's region. Returns `None` if there is none, or if the resolver is not trusted.
fn trusted_subnet(edns: &Edns, context: &QueryContext) -> Option<ClientSubnet> {
    match edns.option(EdnsCode::Subnet) {
        Some(EdnsOption::Subnet(subnet)) if context.dns_table.trusts(context.client_ip) => {
            Some(*subnet)
        }
        _ => None,
    }
}

fn reply_edns(request: &Edns, subnet: Option<ClientSubnet>, local_host: &HostId) -> Edns {
    let mut edns = Edns::new();
    edns.set_max_payload(UDP_BYTES_MAX).set_version(0);
    if request.option(EdnsCode::NSID).is_some()
        && let Ok(payload) = NSIDPayload::new(local_host.as_str().as_bytes())
    {
        edns.options_mut().insert(EdnsOption::NSID(payload));
    }

    if let Some(mut subnet) = subnet {
        // The response is valid for exactly the requested prefix.
        subnet.set_scope_prefix(subnet.source_prefix());
        edns.options_mut().insert(EdnsOption::Subnet(subnet));
    }

    edns
}

/// What a queried name stands for in the DNS zone: the zone's apex, a service name, a gateway's name server, or
/// nothing.
enum Node {
    Apex {
        is_service: bool,
    },
    /// A name by which clients reach the application. Each query selects one gateway, by the client's region.
    Service,
    NameServer(IpAddr),
    Missing,
}

fn fill(
    response: &mut Message,
    query: &Query,
    subnet: Option<IpAddr>,
    context: &QueryContext,
) -> ResponseCode {
    let spec = &context.dns_table.spec;
    let Ok(zone) = absolute(&spec.zone) else {
        return ResponseCode::ServFail;
    };

    let transfer = matches!(query.query_type(), RecordType::AXFR | RecordType::IXFR);
    let in_zone =
        zone.zone_of(query.name()) && matches!(query.query_class(), DNSClass::IN | DNSClass::ANY);
    if transfer || !in_zone {
        return ResponseCode::Refused;
    }

    response.metadata.authoritative = true;
    let node = lookup(query.name(), &zone, context);
    let ttl_s = u32::from(spec.ttl_s);
    let name = query.name().clone();
    let wants = |kind| query.query_type() == kind || query.query_type() == RecordType::ANY;
    let mut add = |data| {
        response
            .answers
            .push(Record::from_rdata(name.clone(), ttl_s, data));
    };

    let is_service = matches!(node, Node::Service | Node::Apex { is_service: true });
    let region = context
        .dns_table
        .region_of(subnet.unwrap_or(context.client_ip));
    let pick = |family| {
        context
            .dns_table
            .pick(family, region, context.unreachable, context.random)
    };

    if is_service
        && wants(RecordType::A)
        && let Some((_, gateway)) = pick(AddressFamily::Ipv4)
        && let IpAddr::V4(address) = gateway.address
    {
        add(RData::A(A(address)));
    }

    if is_service
        && wants(RecordType::AAAA)
        && let Some((_, gateway)) = pick(AddressFamily::Ipv6)
        && let Some(address) = gateway.ipv6_address
    {
        add(RData::AAAA(AAAA(address)));
    }

    if let Node::NameServer(IpAddr::V4(address)) = node
        && wants(RecordType::A)
    {
        add(RData::A(A(address)));
    }

    if matches!(node, Node::Apex { .. }) {
        if wants(RecordType::NS) {
            for name in context
                .dns_table
                .gateways
                .keys()
                .filter_map(|host| server_name(host, &zone))
            {
                add(RData::NS(NS(name)));
            }
        }
        if wants(RecordType::SOA)
            && let Some(soa) = soa(&zone, context)
        {
            add(RData::SOA(soa));
        }
    }

    if response.answers.is_empty()
        && let Some(soa) = soa(&zone, context)
    {
        response
            .authorities
            .push(Record::from_rdata(zone, ttl_s, RData::SOA(soa)));
    }

    if matches!(node, Node::Missing) {
        ResponseCode::NXDomain
    } else {
        ResponseCode::NoError
    }
}

fn lookup(name: &Name, zone: &Name, context: &QueryContext) -> Node {
    let spec = &context.dns_table.spec;
    if name == zone {
        return Node::Apex {
            is_service: spec.names.contains("@"),
        };
    }

    let child = |label: &str| Name::from_str(label).and_then(|label| label.append_domain(zone));
    if spec
        .names
        .iter()
        .any(|label| child(label).is_ok_and(|child| child == *name))
    {
        return Node::Service;
    }

    let mut servers = context.dns_table.gateways.iter();
    match servers.find(|(host, _)| server_name(host, zone).as_ref() == Some(name)) {
        Some((_, gateway)) => Node::NameServer(gateway.address),
        None => Node::Missing,
    }
}

fn absolute(zone: &str) -> Result<Name, hickory_proto::ProtoError> {
    let mut name = Name::from_str(zone)?;
    name.set_fqdn(true);
    Ok(name)
}

/// The DNS name of the name server that runs in the gateway of `host`, which is `ns-HOST` within `zone`; `None` if that
/// is not a valid DNS name.
fn server_name(host: &HostId, zone: &Name) -> Option<Name> {
    Name::from_str(&format!("ns-{host}"))
        .and_then(|name| name.append_domain(zone))
        .ok()
}

fn soa(zone: &Name, context: &QueryContext) -> Option<SOA> {
    let server = server_name(context.local_host, zone)?;
    let mailbox = Name::from_str("hostmaster")
        .and_then(|name| name.append_domain(zone))
        .ok()?;

    // Serial numbers wrap at 32 bits (RFC 1982), so the low half of the revision suffices.
    let serial =
        u32::try_from(context.dns_table.serial.0 & u64::from(u32::MAX)).unwrap_or_default();
    let negative_s = u32::from(context.dns_table.spec.ttl_s);
    Some(SOA::new(
        server, mailbox, serial, REFRESH_S, RETRY_S, EXPIRE_S, negative_s,
    ))
}

#[cfg(test)]
mod tests;
