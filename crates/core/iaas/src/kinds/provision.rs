//! The status of resources that an engine provisions, and the validation rules that they share.

use dujiang_api::{Condition, ConditionStatus, FieldErrors, ObjectMeta, ResourceSet};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::allocation::Allocation;

/// The condition that is true when the engine was observed to match the spec.
pub const READY: &str = "Ready";
/// The maximum size of a disk or volume in GiB.
pub const DISK_GIB_MAX: u64 = 65_536;

/// The observed state of a resource in its engine.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ProvisionState {
    /// Not created yet.
    #[default]
    Pending,
    /// A running machine.
    Running,
    /// A stopped machine.
    Stopped,
    /// A network, volume or snapshot that exists.
    Available,
    /// Deleted, and restorable until its zone's retention period ends.
    Deleted,
    /// The engine reported an error; the condition gives it.
    Failed,
    /// The engine is unreachable.
    Unknown,
}

/// The status of a machine, volume, snapshot or network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct ProvisionStatus {
    /// The last observed state.
    pub state: ProvisionState,
    /// The pool that holds it.
    pub pool: String,
    /// The engine's cluster member that holds it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member: Option<String>,
    /// A machine's IPv4 address, or a network's subnet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// What it counts toward quotas and pool capacity.
    pub requested: Allocation,
    /// What the engine was last observed to provide, which is what is billed. Absent until it is created.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub provisioned: Option<Allocation>,
    /// When `provisioned` last changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub provisioned_at: Option<Timestamp>,
    /// The engine's fingerprint of an imported machine's disk.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub imported_image: Option<String>,
    /// The rules of a network's ACL in the engine.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub acl: Vec<String>,
    /// The `Ready` condition.
    pub conditions: Vec<Condition>,
}

/// Replaces the conditions by `Ready`. Its timestamp changes only with its status.
pub fn set_ready(
    conditions: &mut Vec<Condition>,
    status: ConditionStatus,
    reason: impl Into<String>,
    now: Timestamp,
) {
    let since = conditions
        .first()
        .filter(|old| old.status == status)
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

/// Checks that a resource's environment exists. It is no reference, because deleting an environment deletes its contents.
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

/// Checks that a field keeps its value.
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

/// Checks the length of free text.
pub(super) fn validate_text(field: &str, text: &str, errors: &mut FieldErrors) {
    errors.require(
        text.len() <= 256 && !text.contains(char::is_control),
        field,
        "must be one line of at most 256 bytes",
    );
}
