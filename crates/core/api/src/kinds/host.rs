//! The `Host` kind: validation of its address and role, and the conditions for its removal.

use std::net::Ipv6Addr;

use dujiang_types::FieldErrors;
use dujiang_types::error::{Code, Problem};
use dujiang_types::ids::check_name;
use jiff::Timestamp;

use crate::datacenter::DataCenterSpec;
use crate::host::{Host, HostPhase, HostSpec, HostStatus};
use crate::{AccessClass, AuthzAttributes, Kind, Reference, ResourceSet};

/// The largest `capacity.databases` of a host. The limit bounds the size of an agent's report, and is below the number
/// of ports for replicas.
const DATABASES_MAX: u64 = 1_000;
/// The largest `capacity.instances` of a host. Each instance takes up to three ports of [`HostSpec::PORTS_INSTANCES`].
const HOST_INSTANCES_MAX: u64 = 1_000;
const ZONES_MAX: usize = 32;

impl Kind for HostSpec {
    type Status = HostStatus;

    const KIND: &'static str = "Host";
    const PLURAL: &'static str = "hosts";
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("Data center", "/spec/dc"),
        ("Address", "/spec/address"),
        ("Control", "/spec/control"),
        ("Scheduling", "/status/phase"),
    ];
    const RELATED: &'static [&'static str] = &[DataCenterSpec::PLURAL, Self::PLURAL];
    const ACCESS: AccessClass = AccessClass::Platform;
    // A control host receives the CA keys, and a witness can write to the store.
    const PRIVILEGED_FIELDS: &'static [&'static str] = &["control", "witness"];
    const DELETABLE_IF_CORRUPT: bool = true;

    fn initial_status(&self, _now: Timestamp) -> HostStatus {
        HostStatus::default()
    }

    fn validate(new: &Host, old: Option<&Host>, others: &ResourceSet, errors: &mut FieldErrors) {
        let Self {
            dc,
            address,
            ipv6_address,
            control,
            witness,
            capacity,
            zones,
            ..
        } = &new.spec;
        errors.length("spec.zones", zones.len(), 0..=ZONES_MAX);
        for zone in zones.iter().take(ZONES_MAX) {
            errors.require(
                check_name(zone).is_ok(),
                "spec.zones",
                format!("{zone:?} is not the name of a zone"),
            );
        }

        errors.range(
            "spec.capacity.instances",
            capacity.instances,
            0..=HOST_INSTANCES_MAX,
        );
        errors.range(
            "spec.capacity.databases",
            capacity.databases,
            0..=DATABASES_MAX,
        );

        if let Some(network) = others
            .get::<DataCenterSpec>(dc.as_str())
            .map(|dc| dc.spec.network)
        {
            let message = format!("{address} is not in {network}, the network of {dc}");
            errors.require(network.contains(*address), "spec.address", message);
            errors.require(!witness, "spec.dc", format!("a witness would be lost with {dc}; name a third location, which is not a data center"));
        }
        errors.require(
            !(*witness && *control),
            "spec.witness",
            "a witness cannot be a control host",
        );

        let is_unicast = |address: Ipv6Addr| {
            !(address.is_unspecified() || address.is_multicast() || address.is_unicast_link_local())
                && address.to_ipv4_mapped().is_none()
        };
        errors.require(
            ipv6_address.is_none_or(is_unicast),
            "spec.ipv6_address",
            "must be an IPv6 address that clients can connect to",
        );

        for other in others.list::<Self>() {
            let name = other.name();
            errors.require(
                ipv6_address.is_none() || other.spec.ipv6_address != *ipv6_address,
                "spec.ipv6_address",
                format!("is used by {name}"),
            );
            errors.require(
                other.spec.address != *address,
                "spec.address",
                format!("is used by {name}"),
            );

            if *control && other.spec.control && other.spec.dc == *dc {
                errors.add(
                    "spec.control",
                    format!("{name} is the control host of {dc}; remove it first"),
                );
            }
        }

        let Some(Host { spec: old, .. }) = old else {
            return;
        };

        for (field, is_unchanged) in [
            ("spec.dc", old.dc == *dc),
            ("spec.address", old.address == *address),
            ("spec.control", old.control == *control),
            ("spec.witness", old.witness == *witness),
        ] {
            errors.require(
                is_unchanged,
                field,
                "cannot change; add another host, and remove this one",
            );
        }
    }

    fn references(host: &Host) -> Vec<Reference> {
        if host.spec.witness {
            return Vec::new();
        }

        vec![Reference::to::<DataCenterSpec>("spec.dc", &host.spec.dc)]
    }

    fn check_deletion(host: &Host) -> Result<(), Problem> {
        let name = host.name();
        let status = &host.status;
        if status.joined_at.is_none() || status.phase == HostPhase::Drained {
            return Ok(());
        }

        Err(Problem::new(
            Code::Rejected,
            format!(
                "{name} is {}; run `dujiang host drain {name}` first",
                status.phase
            ),
        ))
    }

    fn attributes(host: &Host) -> AuthzAttributes {
        AuthzAttributes {
            data_centers: [host.spec.dc.clone()].into(),
            ..AuthzAttributes::default()
        }
    }
}
