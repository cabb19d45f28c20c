//! The `Bucket` kind: an application's object storage.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub use crate::application::features::BucketSpec;
use crate::application::{Application, ApplicationSpec};
use crate::backup::file_backup::FileBackup;
use crate::config::attributes_of;
use crate::storage::object_store::{OBJECT_STORE, ObjectStoreSpec};
use dujiang_types::ScopeLevel;

use crate::{AccessClass, AuthzAttributes, Condition, Kind, Object, Reference};

/// A `Bucket` resource, which has the same id as its application.
pub type Bucket = Object<BucketSpec>;

/// What the S3 gateways have observed of a bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct BucketStatus {
    /// The bucket's lifecycle phase.
    pub phase: BucketPhase,
    /// The last measurement of the bucket's usage that showed a change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub usage: Option<BucketUsage>,
    /// The bucket's health. `Ready` means that an S3 gateway serves the bucket, and `Replicated` that its data survives
    /// the loss of any one data center.
    pub conditions: Vec<Condition>,
    /// The backups, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub backups: Vec<FileBackup>,
    /// Why the last backup or restore failed. The listed backups may be damaged until a new one succeeds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_failure: Option<String>,
    /// When the last scheduled backup was started.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime)]
    pub backup_scheduled_at: Option<Timestamp>,
    /// The UID of the restored copy that has replaced the original data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub active_copy: Option<String>,
    /// The UID of the copy that the last restore has replaced, until that copy has a backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replaced_copy: Option<String>,
    /// The copies that a restore is filling (`pending`), has replaced (`active`) or has discarded (`erasing`), by UID.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub inactive_copies: BTreeMap<String, BucketPhase>,
    /// The generation of the object store that has the data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub store_generation: Option<u32>,
}

impl BucketStatus {
    /// Whether the data is in a store that has been replaced, so that only a restore brings the data back.
    pub fn is_lost(&self, store: &Object<ObjectStoreSpec>) -> bool {
        self.phase == BucketPhase::Active && self.store_generation.unwrap_or(0) < store.generation()
    }

    /// Notes that the active copy is in `store`.
    pub fn set_store(&mut self, store: &Object<ObjectStoreSpec>) {
        self.store_generation = Some(store.generation()).filter(|generation| *generation > 0);
    }

    /// The last backup of the files that are in use, as opposed to files that a restore has replaced.
    pub fn last_own_backup(&self) -> Option<&FileBackup> {
        self.backups
            .iter()
            .rfind(|backup| backup.replaced_at.is_none())
    }
}

/// The UID under which the object store keeps the current data of a bucket or a volume.
pub fn storage_uid<K: BucketBacked>(resource: &Object<K>) -> &String {
    resource
        .status
        .active_copy
        .as_ref()
        .unwrap_or(&resource.metadata.uid)
}

/// The lifecycle phase of a bucket. A bucket returns to `pending` only if a recovery finds no backup of it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum BucketPhase {
    /// The bucket is being created in the object store.
    #[default]
    Pending,
    /// The bucket exists in the object store.
    Active,
    /// The deleted bucket's retention period has ended, and its objects are being erased.
    Erasing,
}

/// The number and total size of a bucket's objects, as measured at one time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BucketUsage {
    /// The number of objects.
    pub objects: u64,
    /// The size of all objects and unfinished uploads. Each counts as at least 16 KiB.
    pub used_bytes: u64,
    /// When the listing that measured this usage began.
    #[schema(value_type = String, format = DateTime)]
    pub measured_at: Timestamp,
}

/// A kind whose data is one bucket in the object store. An application declares the resource, which has the
/// application's id.
pub trait BucketBacked: Kind<Status = BucketStatus> + Copy + PartialEq {
    /// The field of the application's spec that declares the resource.
    const FIELD: &'static str;

    /// What the application's spec declares. If the spec declares nothing, what a running revision or a canary declares.
    fn declared_by(application: &Application) -> Option<Self>;

    /// The quota in bytes.
    fn quota_bytes(self) -> u64;

    /// The whole GiB that are reserved and billed: the quota, or the usage if that is more, as after lowering the quota.
    fn storage_gib(self, usage: Option<BucketUsage>) -> u64 {
        let used_bytes = usage.map_or(0, |usage| usage.used_bytes);
        self.quota_bytes().max(used_bytes).div_ceil(1 << 30)
    }
}

impl BucketBacked for BucketSpec {
    const FIELD: &'static str = "bucket";

    fn declared_by(application: &Application) -> Option<Self> {
        application.declared_bucket()
    }

    fn quota_bytes(self) -> u64 {
        u64::from(self.quota_mib) << 20
    }
}

impl Kind for BucketSpec {
    type Status = BucketStatus;

    const KIND: &'static str = "Bucket";
    const PLURAL: &'static str = "buckets";
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("Quota MiB", "/spec/quota_mib"),
        ("Used bytes", "/status/usage/used_bytes"),
        ("Objects", "/status/usage/objects"),
        ("Ready", "/status/conditions/0/status"),
        ("Replicated", "/status/conditions/1/status"),
    ];
    const RELATED: &'static [&'static str] = &[ApplicationSpec::PLURAL, ObjectStoreSpec::PLURAL];
    const LEVEL: ScopeLevel = ScopeLevel::Environment;
    const ACCESS: AccessClass = AccessClass::Workload;
    const PART_OF: &'static [&'static str] = &[ApplicationSpec::PLURAL];
    const WRITABLE: bool = false;
    const HOLDS_DATA: bool = true;

    fn initial_status(&self, _: Timestamp) -> BucketStatus {
        BucketStatus::default()
    }

    fn references(bucket: &Bucket) -> Vec<Reference> {
        vec![
            Reference::to::<ApplicationSpec>("metadata.name", bucket.id()),
            Reference::to::<ObjectStoreSpec>("spec", OBJECT_STORE),
        ]
    }

    fn attributes(bucket: &Bucket) -> AuthzAttributes {
        attributes_of(bucket.id())
    }
}
