//! The status of resources that an engine provisions, and the validation rules that they share.

use std::net::Ipv4Addr;

use dujiang_api::{Condition, ConditionStatus, ResourceSet};
use dujiang_types::{FieldErrors, ObjectMeta};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::machine_type::MachineType;
use crate::allocation::Allocation;

/// The condition that is true when the engine was observed to match the spec.
pub const READY: &str = "Ready";
/// The maximum size of a disk or volume in GiB.
pub const DISK_GIB_MAX: u64 = 65_536;

/// The observed state of a resource in its engine.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ProvisionState {
    /// The resource has been admitted, but has not been created in the engine yet.
    #[default]
    Pending,
    /// The resource is a machine, and was observed to be running.
    Running,
    /// The resource is a machine, and was observed to be stopped.
    Stopped,
    /// The resource is not a machine, but for example a network, volume or snapshot, and it exists.
    Available,
    /// Deleted, and restorable until its zone's retention period ends.
    Deleted,
    /// The engine reported an error, which the `Ready` condition describes.
    Failed,
    /// The resource's state cannot be observed, because the engine (Incus) or the resource's host is unreachable.
    Unknown,
}

/// The status that all provisioned resources share: machines, volumes, snapshots, disk backups, networks, floating
/// addresses and load balancers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct ProvisionStatus {
    /// The state in which the resource was last observed in its engine, such as pending, running or failed.
    pub state: ProvisionState,
    /// The pool that holds the resource.
    pub pool: String,
    /// The member of the engine's cluster that holds the resource.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member: Option<String>,
    /// A machine's IPv4 address, or a network's subnet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// A machine's DNS name, which the other machines of its network can resolve.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dns_name: Option<String>,
    /// The address from the pool's range: a network's NAT address, a floating address, or a load balancer's.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub external_address: Option<Ipv4Addr>,
    /// The network of a floating address or load balancer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub network: Option<String>,
    /// Where the engine forwards the traffic of a floating address or load balancer.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub targets: Vec<String>,
    /// The targets of a load balancer that pass its health check.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub healthy_targets: Vec<String>,
    /// The amounts that the resource counts toward quotas and pool capacity.
    pub requested: Allocation,
    /// The amounts that the engine was last observed to provide. These amounts are billed. Absent until the resource is
    /// created.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub provisioned: Option<Allocation>,
    /// When `provisioned` last changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub provisioned_at: Option<Timestamp>,
    /// For an imported machine, the fingerprint of the Incus image that holds the uploaded disk, from which the machine
    /// is created.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub imported_image: Option<String>,
    /// For a backup, its start time. For a machine or volume, the start time of its newest backup that can be restored.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub backed_up_at: Option<Timestamp>,
    /// The UID of the original machine or volume, for a backup and for what is restored from it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub origin: Option<String>,
    /// Whether a machine is known to be stopped, so that another machine with the same origin may run.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub confirmed_stopped: bool,
    /// For a disk backup, the machine or volume that the backup copies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<DiskBackupSource>,
    /// For a complete disk backup, the description of the objects that store its data in the backup repository.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content: Option<DiskBackupContent>,
    /// The rules of a machine's ACL in the engine.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub acl: Vec<String>,
    /// The `Ready` condition, which is true when the engine was observed to match the spec.
    pub conditions: Vec<Condition>,
}

impl ProvisionStatus {
    /// Whether this is the status of a backup that a schedule created.
    pub fn is_scheduled(&self) -> bool {
        self.source.as_ref().is_some_and(|source| source.scheduled)
    }
}

/// The machine or volume that a backup copies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DiskBackupSource {
    /// The UID of the machine or volume.
    pub uid: String,
    /// Whether the backed-up machine is a container or a virtual machine. Absent for the backup of a volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine_type: Option<MachineType>,
    /// The size of the source's disk, in GiB.
    pub size_gib: u64,
    /// Whether the source's backup schedule created the backup, and will therefore delete it.
    pub scheduled: bool,
}

/// Describes the encrypted objects that store the data of a disk backup in the backup repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DiskBackupContent {
    /// The prefix of the names of the backup's objects. Each attempt has a different prefix.
    pub attempt: String,
    /// The size of the exported disk in bytes, before compression.
    pub bytes: u64,
    /// The number of objects into which the exported disk is divided in the backup repository.
    pub chunks: u64,
    /// The version of the platform secret that encrypts the backup's objects.
    pub key_version: u32,
    /// The number of an object that was found to be missing or damaged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub damaged_object: Option<u64>,
    /// When the whole backup was last read back and authenticated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub verified_at: Option<Timestamp>,
    /// The time until which S3 Object Lock keeps the backup from being deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub locked_until: Option<Timestamp>,
}

/// Replaces all of a resource's conditions by one `Ready` condition with this status and reason. The condition's
/// timestamp becomes `now` only if its status changes.
pub fn set_ready(
    conditions: &mut Vec<Condition>,
    status: ConditionStatus,
    reason: impl Into<String>,
    now: Timestamp,
) {
    let since = conditions
        .iter()
        .find(|old| old.kind == READY && old.status == status)
        .map_or(now, |old| old.since);
    *conditions = vec![Condition {
        kind: READY.to_owned(),
        status,
        reason: reason.into(),
        since,
    }];
}

/// Whether the `Ready` condition is true.
pub fn is_ready(conditions: &[Condition]) -> bool {
    conditions
        .iter()
        .any(|condition| condition.kind == READY && condition.status == ConditionStatus::True)
}

/// Checks that a resource's environment exists. The environment is not declared as a reference, because a reference
/// would block the deletion of the environment with its contents.
pub(super) fn validate_in_environment(
    metadata: &ObjectMeta,
    others: &ResourceSet,
    errors: &mut FieldErrors,
) {
    let scope = &metadata.scope;
    errors.require(
        scope.is_built_in() || others.document("Environment", &scope.id()).is_some(),
        "metadata.scope",
        format!("environment {scope} does not exist; see `dujiang get environments`"),
    );
}

/// Adds a validation error for `field` if an update changes a value that cannot change after creation. `old` is `None`
/// for a new resource, which always passes.
pub(super) fn validate_unchanged<T: PartialEq>(
    field: &str,
    new: &T,
    old: Option<&T>,
    errors: &mut FieldErrors,
) {
    errors.require(
        old.is_none_or(|old| old == new),
        field,
        "cannot change; create a new resource",
    );
}

/// Adds a validation error for `field` unless a free text, such as a description, has at most 256 bytes and no control
/// characters.
pub(super) fn validate_text(field: &str, text: &str, errors: &mut FieldErrors) {
    errors.require(
        text.len() <= 256 && !text.contains(char::is_control),
        field,
        "must be one line of at most 256 bytes",
    );
}
