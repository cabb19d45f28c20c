//! The `ReplicatedVolume` kind: a directory of an application that survives the loss of a data center.

use jiff::Timestamp;

pub use crate::application::features::ReplicatedVolumeSpec;
use crate::application::{Application, ApplicationSpec};
use crate::config::attributes_of;
use crate::storage::bucket::{BucketBacked, BucketStatus};
use crate::storage::object_store::{OBJECT_STORE, ObjectStoreSpec};
use crate::{AccessClass, AuthzAttributes, Kind, Object, Reference};
use dujiang_types::ScopeLevel;

/// The directory at which a program sees its application's volume.
pub const MOUNT_PATH: &str = "/volume";
/// The last part of the name under which an agent reports the mount of a volume: `APPLICATION-volume`.
pub const MOUNT_PROCESS: &str = "volume";
/// The empty object in a volume's bucket that shows that the object store has not lost the volume.
pub const MARKER_FILE: &str = "created";
/// The failure that a mount reports while the volume has reached its quota.
pub const FULL: &str = "the volume is full; delete files, or raise volume.quota_mib";
/// The milliseconds after which the kernel kills a stalled server of the object store, with the writes that it holds.
pub const STALL_MS_MAX: u64 = 15_000;
/// The longest time, in milliseconds, for which a write can still take effect after its mount was killed: a stall of
/// the filer, and then etcd's request timeout of 11 seconds. The next writer waits this long if a write is
/// unfinished.
pub const LATE_WRITE_MS_MAX: u64 = STALL_MS_MAX + 15_000;

/// A `ReplicatedVolume` resource, which has the same id as its application.
pub type ReplicatedVolume = Object<ReplicatedVolumeSpec>;

impl BucketBacked for ReplicatedVolumeSpec {
    const FIELD: &'static str = "volume";

    fn declared_by(application: &Application) -> Option<Self> {
        application.declared_volume()
    }

    fn quota_bytes(self) -> u64 {
        u64::from(self.quota_mib) << 20
    }
}

impl Kind for ReplicatedVolumeSpec {
    type Status = BucketStatus;

    const KIND: &'static str = "ReplicatedVolume";
    const PLURAL: &'static str = "replicatedvolumes";
    const SHORT_NAMES: &'static [&'static str] = &["rv"];
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("Quota MiB", "/spec/quota_mib"),
        ("Used bytes", "/status/usage/used_bytes"),
        ("Files", "/status/usage/objects"),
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

    fn references(volume: &ReplicatedVolume) -> Vec<Reference> {
        vec![
            Reference::to::<ApplicationSpec>("metadata.name", volume.id()),
            Reference::to::<ObjectStoreSpec>("spec", OBJECT_STORE),
        ]
    }

    fn attributes(volume: &ReplicatedVolume) -> AuthzAttributes {
        attributes_of(volume.id())
    }
}
