//! The preview of a deletion, and the kinds `Tombstone` and `FinalBackup`.

use dujiang_types::ScopeLevel;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use utoipa::ToSchema;

use crate::backup::file_backup::FileBackup;
use crate::resource::Empty;
use crate::{AccessClass, Kind};

/// What deleting a resource would affect. Resources are listed as `PLURAL/NAME`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Dependents {
    /// The resources that would be deleted together with this resource. If there are any, the deletion needs
    /// `cascade=true`.
    pub parts: Vec<String>,
    /// The resources that must be changed or deleted first. Resources of other tenants are not named.
    pub blockers: Vec<String>,
    /// The units that would be deleted with this resource and have no backup repository. The purge waits until they
    /// have a repository and a final backup.
    pub without_backup: Vec<String>,
    /// Hours for which a deletion with parts can be cancelled.
    pub retention_hours: u32,
}

/// Reserves the name of a removed unit or tenant whose backups or invoices remain. If the tombstone is deleted, the
/// next resource with that name gets those backups or invoices. The tombstone of a durable cache only makes hosts erase
/// the cache's files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TombstoneSpec {
    /// The store key of the removed resource.
    pub key: String,
    /// The scope and name of the removed resource.
    pub path: String,
    /// The UID of the application that may reuse the removed unit's name. Absent once that application is purged; hosts
    /// then erase the unit's files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub application_uid: Option<String>,
}

impl TombstoneSpec {
    /// The name of the tombstone for a resource's store key. The name is a digest of the key, so it fits into a DNS
    /// label and does not reveal the resource's name to hosts.
    pub fn name_for(key: &str) -> String {
        let digest = Sha256::digest(key);
        let prefix = digest.first_chunk().copied().unwrap_or_default();

        format!("t-{:032x}", u128::from_be_bytes(prefix))
    }
}

impl Kind for TombstoneSpec {
    type Status = Empty;

    const KIND: &'static str = "Tombstone";
    const PLURAL: &'static str = "tombstones";
    const COLUMNS: &'static [(&'static str, &'static str)] =
        &[("Resource", "/spec/key"), ("Path", "/spec/path")];
    const ACCESS: AccessClass = AccessClass::Platform;
    const WRITABLE: bool = false;

    fn initial_status(&self, _: Timestamp) -> Empty {
        Empty {}
    }
}

/// The last backup of a bucket, a volume or a service that has been purged. `dujiang app restore --backup` and
/// `dujiang service restore --backup` restore it by its name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct FinalBackupSpec {
    /// The kind of the purged resource: `Bucket`, `ReplicatedVolume` or `Service`.
    pub source_kind: String,
    /// The name of the purged resource.
    pub source_name: String,
    /// The class of a purged service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub class: Option<String>,
    /// The backup is in the directory `_volumes/UID` of the repository `default`.
    pub uid: String,
    /// The UID of the environment that owned the data. In a later environment with the same name, only an
    /// administrator can restore the backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub environment_uid: Option<String>,
    /// The backup.
    pub backup: FileBackup,
}

impl Kind for FinalBackupSpec {
    type Status = Empty;

    const KIND: &'static str = "FinalBackup";
    const PLURAL: &'static str = "finalbackups";
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("Kind", "/spec/source_kind"),
        ("Source", "/spec/source_name"),
        ("Backed up", "/spec/backup/time"),
    ];
    const LEVEL: ScopeLevel = ScopeLevel::Environment;
    const ACCESS: AccessClass = AccessClass::Platform;
    const WRITABLE: bool = false;
    const HOLDS_DATA: bool = true;
    const OUTLIVES_SCOPE: bool = true;

    fn initial_status(&self, _: Timestamp) -> Empty {
        Empty {}
    }
}
