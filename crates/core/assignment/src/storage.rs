//! The assignment and the report of a host of the object store. The host's agent and its S3 gateway exchange both as
//! files.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use dujiang_api::storage::bucket::{BucketPhase, BucketUsage};
use dujiang_api::storage::object_store::{RecoveryStage, S3Service, StoreRecovery};
use dujiang_types::HostId;
use dujiang_types::versioned_secret::VersionedSecret;
use serde::{Deserialize, Serialize};

/// What a host of the object store needs to run its part: the key, the other hosts, the backend and the buckets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StorageAssignment {
    /// The UID of the `ObjectStore`, followed by its generation after a recovery.
    pub uid: String,
    /// The key from which the credentials of SeaweedFS are derived.
    pub key: VersionedSecret,
    /// The addresses of the object store's hosts.
    pub hosts: BTreeMap<HostId, IpAddr>,
    /// The existing S3 service that stores the objects; `None` if the hosts run SeaweedFS.
    pub s3: Option<S3Service>,
    /// All buckets of the object store, with their owners and quotas, by bucket UID.
    pub buckets: BTreeMap<String, AssignedBucket>,
    /// The last recovery of the store, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery: Option<StoreRecovery>,
}

impl StorageAssignment {
    /// The name of the file, in the S3 gateway's directory, to which the agent writes this assignment.
    pub const FILE: &str = "assignment.json";

    /// The host with the only master, while a recovered store has not grown back to all hosts.
    pub fn founder(&self) -> Option<&HostId> {
        let recovery = self.recovery.as_ref()?;
        (recovery.stage != RecoveryStage::Complete).then_some(&recovery.founder)
    }
}

/// One bucket in the assignment of an object store's host, with its quota and who may use it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignedBucket {
    /// The bucket's id, which the application's program uses as the bucket name and as the access key ID.
    pub id: String,
    /// The UID in the certificates of the bucket's application; `None` while the bucket or the application is deleted.
    pub application_uid: Option<String>,
    /// The bucket's size limit in bytes, beyond which writes are refused.
    pub quota_bytes: u64,
    /// Whether to create, serve or erase it. Absence from the assignment never erases a bucket.
    pub phase: BucketPhase,
    /// If the bucket stores a volume, the UID of the application that may mount the volume, or an empty string if the
    /// bucket must not be mounted. No application can reach such a bucket through the S3 API.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume_of: Option<String>,
    /// Whether the application also writes to the bucket as a shared volume.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_mounted: bool,
}

/// The report of one S3 gateway: whether it can write to the object store, the state of replication, and the usage of
/// buckets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StorageReport {
    /// The reason why the S3 gateway cannot write and read its probe object, if it cannot.
    pub failure: Option<String>,
    /// The reason why this host's disk cannot take new objects, which the agent adds. The S3 gateway can still serve
    /// uploads, if the other hosts store both copies.
    pub disk_failure: Option<String>,
    /// The SeaweedFS volumes with data and only one copy; `None` unless all volume servers have responded.
    pub unreplicated_volumes: Option<usize>,
    /// The versions of the object store's key with which the S3 gateway was started.
    pub key_versions: Vec<u32>,
    /// The UIDs of the buckets that applications can write through this host, as a volume or through the S3 gateway.
    /// The agent adds them.
    pub mountable: BTreeSet<String>,
    /// The buckets that the S3 gateway has examined, by UID.
    pub buckets: BTreeMap<String, BucketReport>,
}

impl StorageReport {
    /// The name of the file, in the S3 gateway's directory, to which the gateway writes this report.
    pub const FILE: &str = "report.json";

    /// Builds the report of an S3 gateway that cannot serve any request, with `cause` as the reason and no bucket
    /// measurements.
    pub fn failed(cause: String) -> Self {
        Self {
            failure: Some(cause),
            ..Self::default()
        }
    }
}

/// The result of the last attempt to create, measure or erase a bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BucketReport {
    /// The bucket exists, and has this usage.
    Measured(BucketUsage),
    /// The bucket has been erased from the object store, as the assignment requested.
    Erased,
    /// The attempt has failed. The gateway's log has the cause.
    Failed,
}

/// The store's name for the bucket with this UID. A later bucket with the same id has another UID, and therefore never
/// sees the earlier bucket's objects.
pub fn bucket_name(uid: &str) -> String {
    format!("dujiang-{uid}")
}

/// What the host that mounts a volume records in the volume's bucket, every few seconds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeState {
    /// The size of the disk image in bytes; 0 until the image has a file system.
    pub size_bytes: u64,
    /// The bytes that are not available for files, including the file system's own structures.
    pub used_bytes: u64,
    /// The number of files and directories.
    pub files: u64,
    /// The random ID of the mount that writes the image; `None` after a clean unmount.
    pub writer: Option<String>,
    /// A number that increases with each update of this state.
    pub sequence: u64,
    /// The snapshot for which the writer preserves each block before the block's first change.
    pub snapshot: Option<String>,
}

impl VolumeState {
    /// The name of the object that holds the state, as JSON.
    pub const FILE: &str = "state.json";
}
