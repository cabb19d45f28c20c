//! The `ObjectStore` kind: the hosts that serve buckets, and the engine behind them.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::path::PathBuf;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::backup::check_path;
use crate::host::HostSpec;
pub use crate::host::storage_ports as ports;
use crate::net::s3_addressing::S3Addressing;
use dujiang_types::validation::check_url;
use dujiang_types::{FieldErrors, HostId};

use crate::{AccessClass, Condition, Kind, Object, Reference, ResourceSet};

/// The name of the platform's only object store.
pub const OBJECT_STORE: &str = "default";
/// The URL path of an S3 gateway's liveness probe. The path cannot collide with a bucket, because no bucket's name
/// starts with `-`.
pub const LIVENESS_PATH: &str = "/-/healthy";
/// The URL path of an S3 gateway's readiness probe, which reports whether the gateway can write to the store.
pub const READINESS_PATH: &str = "/-/ready";
/// The URL path at which an S3 gateway states how many more bytes fit into the caller's bucket.
pub const ROOM_PATH: &str = "/-/room";
/// The least number of bytes that any object counts for against a bucket's quota, so that the quota also bounds the
/// metadata.
pub const OBJECT_BYTES_MIN: u64 = 16 << 10;
/// The number of hosts that run SeaweedFS: the smallest Raft group that survives the loss of a member.
const SEAWEEDFS_HOSTS: usize = 3;
const HOSTS_MAX: usize = 8;

/// Where all buckets are stored: on SeaweedFS, which the agents run, or on an existing S3 service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ObjectStoreSpec {
    /// The hosts that run an S3 gateway. Without `s3` they also run SeaweedFS, and must be three, in different data centers.
    pub hosts: BTreeSet<HostId>,
    /// An existing S3 service that stores the buckets. If absent, the platform runs SeaweedFS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub s3: Option<S3Service>,
}

/// The endpoint and credentials of an existing S3 service that backs the object store. The account must be able to
/// create, use and delete the buckets `dujiang-*`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct S3Service {
    /// The HTTPS address of the S3 service, as `HOST` or `HOST:PORT`.
    pub endpoint: String,
    /// The region of the buckets.
    pub region: String,
    /// Where requests name the bucket. Default: `virtual-host` for Aliyun OSS, Tencent COS and Huawei OBS, and otherwise
    /// `path`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub addressing: Option<S3Addressing>,
    /// A JSON file with `access_key` and `secret_key` on each of the hosts.
    #[schema(value_type = String)]
    pub credentials_file: PathBuf,
    /// The endpoint's CA certificate on each of the hosts. Default: the system's trust store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub ca_file: Option<PathBuf>,
}

/// The header in which a sidecar sends its program's secret access key to an S3 gateway, in the first request of a
/// connection.
pub const SECRET_KEY_HEADER: &str = "dujiang-secret-key";

/// The status of the object store: its health as the S3 gateways report it, and the key versions that each host must
/// trust.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct ObjectStoreStatus {
    /// The object store's health. `Ready` means that an S3 gateway can write and read, and `Replicated` that the data
    /// survives the loss of any one data center.
    pub conditions: Vec<Condition>,
    /// The versions of the root key `object-store` that each host must trust. A host uses the first version in its
    /// list.
    pub key_versions: BTreeMap<HostId, Vec<u32>>,
    /// The last time that operators have replaced the store, because it had lost its majority.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recovery: Option<StoreRecovery>,
}

/// A new, empty SeaweedFS that starts on one host, and grows back to all hosts. The earlier files stay on the disks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StoreRecovery {
    /// How often the store has been replaced.
    pub generation: u32,
    /// The surviving host on which the new store has started.
    pub founder: HostId,
    /// How far the store has grown back.
    pub stage: RecoveryStage,
}

/// The stages of a [`StoreRecovery`], in their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum RecoveryStage {
    /// Only the founder runs the store, and everything has one copy.
    Alone,
    /// All hosts are back, and receive copies. The founder still has the only master.
    Joining,
    /// The store again survives the loss of any host.
    Complete,
}

impl Object<ObjectStoreSpec> {
    /// How often the store has been replaced.
    pub fn generation(&self) -> u32 {
        let recovery = self.status.recovery.as_ref();
        recovery.map_or(0, |recovery| recovery.generation)
    }

    /// The hosts that run the store now.
    pub fn serving_hosts(&self) -> impl Iterator<Item = &HostId> {
        let recovery = self.status.recovery.as_ref();
        let alone = recovery.filter(|recovery| recovery.stage == RecoveryStage::Alone);
        let hosts = self.spec.hosts.iter();
        hosts.filter(move |host| alone.is_none_or(|recovery| recovery.founder == **host))
    }

    /// Whether SeaweedFS cannot serve without the hosts for which `is_lost` is true. False for an existing S3 service.
    pub fn stops_without(&self, is_lost: impl Fn(&HostId) -> bool) -> bool {
        let (lost, left): (Vec<_>, Vec<_>) = self.serving_hosts().partition(|host| is_lost(host));
        let lacks_master = self.status.recovery.as_ref().is_some_and(|recovery| {
            recovery.stage != RecoveryStage::Complete && is_lost(&recovery.founder)
        });
        self.spec.s3.is_none() && (lost.len() > left.len() || lacks_master)
    }
}

impl Kind for ObjectStoreSpec {
    type Status = ObjectStoreStatus;

    const KIND: &'static str = "ObjectStore";
    const PLURAL: &'static str = "objectstores";
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("Hosts", "/spec/hosts"),
        ("Ready", "/status/conditions/0/status"),
        ("Replicated", "/status/conditions/1/status"),
    ];
    const RELATED: &'static [&'static str] = &[HostSpec::PLURAL];
    const ACCESS: AccessClass = AccessClass::Platform;
    // Gateways read the files with the agent's privileges, and send every tenant's objects to the endpoint.
    const PRIVILEGED_FIELDS: &'static [&'static str] = &["s3"];

    fn initial_status(&self, _: Timestamp) -> ObjectStoreStatus {
        ObjectStoreStatus::default()
    }

    fn validate(
        new: &Object<Self>,
        old: Option<&Object<Self>>,
        others: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        let Self { hosts, s3 } = &new.spec;
        errors.require(
            new.name() == OBJECT_STORE,
            "metadata.name",
            "must be `default`, because a platform has one object store",
        );
        errors.require(
            old.is_none_or(|old| old.spec.s3.is_some() == s3.is_some()),
            "spec.s3",
            "cannot be added or removed, because the objects would not move",
        );

        if let Some(service) = s3 {
            errors.length("spec.hosts", hosts.len(), 1..=HOSTS_MAX);
            return service.validate(errors);
        }

        let mut data_centers = BTreeSet::new();
        let are_apart = hosts
            .iter()
            .filter_map(|host| others.get::<HostSpec>(host.as_str()))
            .all(|host| data_centers.insert(host.spec.dc));
        errors.require(
            are_apart && hosts.len() == SEAWEEDFS_HOSTS,
            "spec.hosts",
            "SeaweedFS needs three hosts in three data centers; with fewer, set spec.s3",
        );
        errors.require(
            old.is_none_or(|old| old.spec.hosts == *hosts),
            "spec.hosts",
            "cannot change; reinstall a lost host under its name and address",
        );
    }

    fn references(store: &Object<Self>) -> Vec<Reference> {
        let hosts = store.spec.hosts.iter();
        hosts
            .map(|host| Reference::to::<HostSpec>("spec.hosts", host))
            .collect()
    }
}

impl S3Service {
    fn validate(&self, errors: &mut FieldErrors) {
        S3Addressing::validate(self.addressing, &self.endpoint, errors);
        errors.check(
            "spec.s3.credentials_file",
            check_path(&self.credentials_file),
        );
        errors.check(
            "spec.s3.ca_file",
            self.ca_file.as_deref().map_or(Ok(()), check_path),
        );
        errors.check(
            "spec.s3.endpoint",
            check_url(&format!("https://{}", self.endpoint)),
        );

        for (field, text) in [
            ("spec.s3.endpoint", &self.endpoint),
            ("spec.s3.region", &self.region),
        ] {
            let is_valid = text
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b".-:".contains(&byte));
            errors.require(
                is_valid && !text.is_empty(),
                field,
                "must consist of letters, digits, '.', '-' and ':'",
            );
        }
    }
}
