//! The admission step for outbound access that a tenant requests: an `ExternalSystem` with `outbound_only`.
//!
//! For example, Li administers the tenant `emei`, and applies a system at 203.0.113.7 for an SMS provider. The write waits
//! for one of the platform's approvers. The address is checked at the request and again at the approval, so that no
//! approver can open the platform's own networks, or another environment's system, by mistake.

use std::net::{IpAddr, Ipv4Addr};

use dujiang_api::datacenter::DataCenterSpec;
use dujiang_api::host::HostSpec;
use dujiang_api::net::cidr::AddressRange;
use dujiang_api::{Document, Kind as _, Object};
use dujiang_control_core::admission::{AdmissionContext, AdmissionRequest, AdmissionStep};
use dujiang_control_core::approval::Requirement;
use dujiang_control_core::cache::Reader;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_iaas::kinds::{ExternalSystemSpec, PoolSpec};
use dujiang_types::Code;
use ipnet::Ipv4Net;

/// The kinds for which [`reserved_networks`] can return addresses.
const RESERVING_KINDS: [&str; 4] = [
    DataCenterSpec::PLURAL,
    HostSpec::PLURAL,
    PoolSpec::PLURAL,
    ExternalSystemSpec::PLURAL,
];
/// The shared address space of RFC 6598, which Kubernetes clusters often use like a private network.
const SHARED_ADDRESSES: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(100, 64, 0, 0), 10);

pub(crate) struct OutboundAdmission;

impl AdmissionStep for OutboundAdmission {
    async fn admit(
        &self,
        context: &AdmissionContext<'_>,
        request: &mut AdmissionRequest<'_>,
    ) -> ApiResult<()> {
        if request.kind.info.kind == ExternalSystemSpec::KIND
            && !request.approved
            && !request.caller.is_administrator()
        {
            // Authorization has already required `outbound_only` of the new version.
            if request
                .old
                .as_ref()
                .is_some_and(|old| outbound_system(old).is_none())
            {
                return Err(ApiError::new(
                    Code::Forbidden,
                    "only the platform's administrators can change a system without `outbound_only`",
                ));
            }
            if request.new.is_some() && !request.is_harmless() {
                request.require(Requirement::Always);
            }
        }

        let Some(new) = &request.new else {
            return Ok(());
        };
        if request.old.as_ref().is_some_and(|old| old.spec == new.spec) {
            return Ok(());
        }

        match outbound_system(new) {
            Some(system) => check_destination(&context.reader, &system),
            None => check_reservation(&context.reader, new),
        }
    }
}

fn outbound_system(document: &Document) -> Option<Object<ExternalSystemSpec>> {
    if document.kind != ExternalSystemSpec::KIND {
        return None;
    }

    document
        .typed::<ExternalSystemSpec>()
        .ok()
        .filter(|system| system.spec.outbound_only)
}

/// Fails unless the system's tenant may connect to the system's addresses. The error does not say who uses an address.
fn check_destination(reader: &Reader, system: &Object<ExternalSystemSpec>) -> ApiResult<()> {
    let network = system.spec.network();
    let granted = system
        .scope()
        .tenant()
        .and_then(|tenant| reader.settings().outbound_networks.get(tenant));
    if !is_requestable(network, granted.map_or(&[], Vec::as_slice)) {
        return Err(rejected(format!(
            "{network} is not public; an operator can list a private network in `outbound_networks` of the platform's settings"
        )));
    }

    let is_reserved = RESERVING_KINDS
        .iter()
        .flat_map(|plural| reader.documents(plural))
        .filter(|other| other.scope() != system.scope())
        .flat_map(reserved_networks)
        .any(|reserved| overlap(reserved, network));

    // A host's reported addresses reserve nothing in `check_reservation`, because no write can refuse them.
    let exposes_host = reader
        .list::<HostSpec>()
        .any(|host| system.spec.exposes(host));
    if is_reserved || exposes_host {
        return Err(rejected(format!(
            "{network} is used by the platform or by another environment; ask for a flow rule instead"
        )));
    }

    Ok(())
}

/// Fails if a resource, such as a new data center, would take addresses to which a tenant already has outbound access.
fn check_reservation(reader: &Reader, new: &Document) -> ApiResult<()> {
    for reserved in reserved_networks(new) {
        let conflict = reader.list::<ExternalSystemSpec>().find(|system| {
            system.spec.outbound_only
                && system.scope() != new.scope()
                && overlap(reserved, system.spec.network())
        });

        if let Some(system) = conflict {
            return Err(rejected(format!(
                "{reserved} overlaps the outbound access {}; delete that external system first",
                system.path()
            )));
        }
    }

    Ok(())
}

/// The addresses that belong to a resource, and that outbound access must therefore not reach. Outbound access itself
/// reserves nothing, because several tenants can call the same provider.
fn reserved_networks(document: &Document) -> Vec<Ipv4Net> {
    let networks = match &*document.kind {
        DataCenterSpec::KIND => document
            .typed::<DataCenterSpec>()
            .map(|dc| vec![dc.spec.network.net()]),
        HostSpec::KIND => document
            .typed::<HostSpec>()
            .map(|host| match host.spec.address {
                IpAddr::V4(address) => vec![address.into()],
                IpAddr::V6(_) => Vec::new(),
            }),
        PoolSpec::KIND => document.typed::<PoolSpec>().map(|pool| {
            let uplink = pool.status.gateway.map(|gateway| gateway.trunc());
            uplink
                .into_iter()
                .chain([pool.spec.address_range.net()])
                .collect()
        }),
        ExternalSystemSpec::KIND => document.typed::<ExternalSystemSpec>().map(|system| {
            Vec::from_iter((!system.spec.outbound_only).then(|| system.spec.network()))
        }),
        _ => return Vec::new(),
    };

    // A record that cannot be decoded could own any address, so it reserves 0.0.0.0/0.
    networks.unwrap_or_else(|_| vec![Ipv4Net::default()])
}

/// Whether a network of at most 256 addresses is public, or is private and lies within one of the `granted` ranges.
///
/// Private networks are closed by default, because the platform does not know all private networks that it depends on,
/// such as the networks of Pods and of storage.
fn is_requestable(network: Ipv4Net, granted: &[AddressRange]) -> bool {
    let first = network.network();

    // The host opens the connection, so these addresses lead to the host itself or to its link (RFC 6890).
    if matches!(first.octets(), [0 | 127 | 224..=255, ..] | [169, 254, ..]) {
        return false;
    }

    let is_private = first.is_private() || SHARED_ADDRESSES.contains(&first);
    !is_private
        || granted
            .iter()
            .any(|range| range.contains(first.into()) && range.contains(network.broadcast().into()))
}

fn overlap(left: Ipv4Net, right: Ipv4Net) -> bool {
    left.contains(&right) || right.contains(&left)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_public_and_granted_networks_are_requestable() {
        let granted = ["10.9.0.0/25", "127.0.0.0/8"].map(|range| range.parse().unwrap());

        for (network, expected) in [
            ("203.0.113.0/24", true),
            ("10.9.0.7/32", true),
            ("10.9.0.0/24", false),
            ("100.64.0.1/32", false),
            ("127.0.0.1/32", false),
            ("0.0.0.0/32", false),
            ("169.254.169.254/32", false),
        ] {
            assert_eq!(
                is_requestable(network.parse().unwrap(), &granted),
                expected,
                "{network}"
            );
        }
    }
}
