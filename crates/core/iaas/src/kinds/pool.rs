//! Pools: the capacity of one Incus server or cluster in one zone and data center.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use dujiang_api::datacenter::DataCenterSpec;
use dujiang_api::net::cidr::Network;
use dujiang_api::{AccessClass, AuthzAttributes, Condition, Kind, Object, Reference, ResourceSet};
use dujiang_types::validation::check_url;
use dujiang_types::{DcId, FieldErrors};
use ipnet::Ipv4Net;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::catalog::ZoneSpec;
use super::provision::validate_unchanged;
use crate::allocation::Allocation;

/// The compute, storage and addresses that an Incus server or cluster provides to one zone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PoolSpec {
    /// The zone that the pool serves.
    pub zone: String,
    /// The data center of the pool's hosts.
    pub data_center: DcId,
    /// The range of external addresses for the pool's networks, floating addresses and load balancers. The range must
    /// lie in the uplink's subnet.
    pub address_range: Network,
    /// The connection to the Incus server or cluster that provides the pool, with the storage and the uplink to use.
    pub incus: IncusSpec,
    /// The percentage of the engine's capacity that belongs to this pool.
    #[serde(default = "default_share_percent")]
    pub share_percent: u8,
    /// The number of virtual CPUs that the pool offers for each hardware thread of its hosts.
    #[serde(default = "default_cpu_overcommit")]
    pub cpu_overcommit: u8,
    /// How the operator protects the pool's disks and traffic, which Dujiang does not encrypt. Required in production.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub protection: Option<PoolProtection>,
}

/// An operator's declaration of what protects the data in a pool. Dujiang cannot verify the declaration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PoolProtection {
    /// What protects the devices that hold the machines' disks and volumes.
    pub disks: PoolSafeguard,
    /// What protects the network between the pool's servers, and the uplink.
    pub underlay: PoolSafeguard,
}

/// What keeps an outsider from reading a pool's disks or traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum PoolSafeguard {
    /// A layer below Incus and OVN encrypts the data.
    Encrypted,
    /// The data is not encrypted, and only the control of physical access protects the data.
    Physical,
}

fn default_share_percent() -> u8 {
    100
}

fn default_cpu_overcommit() -> u8 {
    4
}

/// The connection to Incus, which must trust the certificate that `dujiang pool certificate` prints.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct IncusSpec {
    /// The API's URL, such as `https://10.1.0.5:8443`.
    pub url: String,
    /// The fingerprint of the Incus server's TLS certificate, which `incus info` prints as `certificate_fingerprint`.
    pub fingerprint: String,
    /// The Incus storage pool for root disks and volumes.
    pub storage_pool: String,
    /// The Incus network that connects OVN networks to the data center.
    #[serde(default = "default_uplink")]
    pub uplink: String,
}

fn default_uplink() -> String {
    "dujiang".to_owned()
}

/// The status of a pool. While the engine is unreachable, it keeps the last observation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "they are independent properties of the engine"
)]
pub struct PoolStatus {
    /// The pool's capacity: its share of the resources of the cluster members that are online.
    pub capacity: Allocation,
    /// The resources that the pool's machines, volumes and snapshots have requested, except on cluster members that are
    /// down.
    pub allocated: Allocation,
    /// Whether Incus is a cluster.
    pub clustered: bool,
    /// The state of each member of the Incus cluster, or of the standalone server, by name.
    pub members: BTreeMap<String, PoolMemberState>,
    /// Whether the engine can run virtual machines.
    pub virtual_machines: bool,
    /// Whether the storage driver enforces disk sizes.
    pub disk_limits_enforced: bool,
    /// Whether all servers of the pool's Incus cluster share one storage system.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub shared_storage: bool,
    /// The uplink's gateway, with the prefix length of its subnet.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub gateway: Option<Ipv4Net>,
    /// The uplink's DNS servers, which every machine may query.
    #[schema(value_type = Vec<String>)]
    pub name_servers: Vec<Ipv4Addr>,
    /// The objects, such as machines, that exist in Incus but have no record in the control store, usually after a
    /// restore of the store.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub orphans: Vec<Orphan>,
    /// The last restore of the control store that `orphans` reflects.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub observed_restore: Option<Timestamp>,
    /// The `Ready` condition, which must be true for the pool to accept new resources.
    pub conditions: Vec<Condition>,
}

/// An object that the platform has created in an engine, and that the control store lacks.
#[derive(
    Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema,
)]
#[serde(default)]
pub struct Orphan {
    /// The orphan's type and name in the engine.
    pub name: String,
    /// If the orphan is an Incus instance, the network to which the instance is attached.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub network: Option<String>,
    /// The orphaned instance's address in its network.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// The orphan's address on the uplink.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub external_address: Option<Ipv4Addr>,
}

/// The state of one server in a pool's Incus cluster, which determines whether the server accepts machines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum PoolMemberState {
    /// The member accepts machines.
    Online,
    /// The member accepts no new machines, and still runs some.
    Draining,
    /// The server has been drained, and runs no machines.
    Drained,
    /// The member does not respond to the other members.
    Offline,
    /// An operator has confirmed that the member is powered off. This state ends when the member responds again.
    Fenced,
}

impl PoolMemberState {
    /// Whether the member does not respond, because it is offline or fenced.
    pub fn is_down(self) -> bool {
        matches!(self, Self::Offline | Self::Fenced)
    }
}

impl Kind for PoolSpec {
    type Status = PoolStatus;

    const KIND: &'static str = "Pool";
    const PLURAL: &'static str = "pools";
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("Zone", "/spec/zone"),
        ("Data center", "/spec/data_center"),
        ("Ready", "/status/conditions/0/status"),
        ("CPU", "/status/allocated/cpu"),
        ("CPU capacity", "/status/capacity/cpu"),
        ("Members", "/status/members"),
    ];
    const RELATED: &'static [&'static str] =
        &[Self::PLURAL, ZoneSpec::PLURAL, DataCenterSpec::PLURAL];
    const ACCESS: AccessClass = AccessClass::Platform;

    fn initial_status(&self, _: Timestamp) -> PoolStatus {
        PoolStatus::default()
    }

    fn validate(
        new: &Object<Self>,
        old: Option<&Object<Self>>,
        others: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        let spec = &new.spec;
        let old = old.map(|old| &old.spec);
        let IncusSpec {
            url,
            fingerprint,
            storage_pool,
            uplink,
        } = &spec.incus;
        errors.check("spec.incus.url", check_url(url));
        errors.require(
            url.starts_with("https://"),
            "spec.incus.url",
            "must start with https://",
        );

        let is_hex = fingerprint.len() == 64
            && fingerprint
                .bytes()
                .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        errors.require(
            is_hex,
            "spec.incus.fingerprint",
            "must be the 64 hexadecimal digits that `incus info` prints",
        );
        errors.check(
            "spec.incus.storage_pool",
            dujiang_types::ids::check_name(storage_pool).map_err(|error| error.to_string()),
        );
        errors.require(
            !uplink.is_empty()
                && uplink
                    .bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte)),
            "spec.incus.uplink",
            "must be the name of an Incus network",
        );
        validate_unchanged(
            "spec.incus.uplink",
            uplink,
            old.map(|old| &old.incus.uplink),
            errors,
        );
        errors.range("spec.share_percent", spec.share_percent, 1..=100);
        errors.range("spec.cpu_overcommit", spec.cpu_overcommit, 1..=32);
        validate_unchanged("spec.zone", &spec.zone, old.map(|old| &old.zone), errors);
        validate_unchanged(
            "spec.data_center",
            &spec.data_center,
            old.map(|old| &old.data_center),
            errors,
        );
        validate_unchanged(
            "spec.address_range",
            &spec.address_range,
            old.map(|old| &old.address_range),
            errors,
        );
        validate_unchanged(
            "spec.incus.storage_pool",
            storage_pool,
            old.map(|old| &old.incus.storage_pool),
            errors,
        );

        let mut share = u64::from(spec.share_percent);
        for other in others.list::<Self>() {
            let message = format!("overlaps {} of {}", other.spec.address_range, other.name());
            errors.require(
                !spec.address_range.overlaps(other.spec.address_range),
                "spec.address_range",
                message,
            );
            share += if other.spec.incus.fingerprint == *fingerprint {
                other.spec.share_percent.into()
            } else {
                0
            };
        }

        errors.require(
            share <= 100,
            "spec.share_percent",
            format!("the pools on this engine would have {share} %"),
        );
    }

    fn references(pool: &Object<Self>) -> Vec<Reference> {
        let dc = Reference::to::<DataCenterSpec>("spec.data_center", &pool.spec.data_center);
        vec![Reference::to::<ZoneSpec>("spec.zone", &pool.spec.zone), dc]
    }

    fn attributes(pool: &Object<Self>) -> AuthzAttributes {
        AuthzAttributes {
            data_centers: [pool.spec.data_center.clone()].into(),
            ..AuthzAttributes::default()
        }
    }
}
