//! The gateway's state: the buckets in its agent's file, and the health of the store.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use dujiang_assignment::{AssignedBucket, StorageAssignment, StorageReport};
use dujiang_service::files::{self, FileVersion};
use dujiang_service::lock;
use dujiang_types::error::chain;
use tokio::time::Instant;

use crate::bucket::Bucket;
use crate::error::Error;
use crate::upstream::Upstream;

/// The buckets that this S3 gateway serves, by id, each with its assigned settings, such as the quota, and its tracked
/// usage.
pub(crate) type Buckets = BTreeMap<String, (AssignedBucket, Arc<Bucket>)>;

pub(crate) struct Gateway {
    pub(crate) upstream: Upstream,
    pub(crate) address: IpAddr,
    /// The UID of the object store. It also names the bucket in which gateways write and read test objects to check the
    /// store's health.
    pub(crate) uid: String,
    pub(crate) dir: PathBuf,
    /// The versions of the store's key with which this gateway was started.
    pub(crate) key_versions: Vec<u32>,
    /// The result of the latest health check of the object store. It is the report for the agent, without the part
    /// about buckets.
    pub(crate) health: Mutex<StorageReport>,
    /// When the latest successful probe began.
    probed_at: Mutex<Option<Instant>>,
    buckets: Mutex<(Option<FileVersion>, Arc<Buckets>)>,
}

pub(crate) fn read_assignment(path: &Path) -> io::Result<StorageAssignment> {
    Ok(files::read_json(path)?.ok_or(io::ErrorKind::NotFound)?)
}

impl Gateway {
    pub(crate) fn open(dir: PathBuf, address: IpAddr) -> io::Result<Self> {
        files::remove_file(&dir.join(StorageReport::FILE))?;
        let assignment = read_assignment(&dir.join(StorageAssignment::FILE))?;

        Ok(Self {
            upstream: Upstream::new(&assignment, address)?,
            address,
            key_versions: assignment.key.numbers(),
            uid: assignment.uid,
            dir,
            health: Mutex::new(StorageReport::failed("starting".to_owned())),
            probed_at: Mutex::default(),
            buckets: Mutex::default(),
        })
    }

    /// The buckets assigned to this gateway. While the assignment file cannot be read, the last known buckets stay in
    /// use.
    pub(crate) fn buckets(&self) -> Arc<Buckets> {
        let path = self.dir.join(StorageAssignment::FILE);
        let version = FileVersion::of(&path);
        let mut guard = lock(&self.buckets);
        let (known_version, known) = &mut *guard;

        if version != *known_version
            && let Ok(assignment) = read_assignment(&path)
        {
            let mut buckets = Buckets::new();
            for (uid, assigned) in assignment.buckets {
                let bucket = match known.get(&assigned.id) {
                    Some((_, bucket)) if bucket.uid == uid => Arc::clone(bucket),
                    _ => Arc::new(Bucket::new(uid, assigned.volume_of.is_some())),
                };
                buckets.insert(assigned.id.clone(), (assigned, bucket));
            }

            *known = Arc::new(buckets);
            *known_version = version;
        }

        Arc::clone(known)
    }

    pub(crate) fn is_ready(&self) -> bool {
        lock(&self.health).failure.is_none()
    }

    /// Whether a request for the bucket has failed, and no later probe has succeeded. The bucket's application should
    /// then retry through another gateway, because an S3 client uses all its attempts long before the next probe.
    pub(crate) fn has_failed_since_probe(&self, bucket: &Bucket) -> bool {
        let failed_at = *lock(&bucket.failed_at);
        failed_at.is_some() && failed_at >= *lock(&self.probed_at)
    }

    /// Marks this gateway as ready, after a successful probe that began at `started_at`.
    pub(crate) fn pass(&self, started_at: Instant) {
        *lock(&self.probed_at) = Some(started_at);
        lock(&self.health).failure = None;
    }

    /// Marks this gateway as not ready, so that sidecars send new connections to other gateways until the next
    /// successful probe.
    pub(crate) fn fail(&self, error: &Error) {
        *lock(&self.health) = StorageReport::failed(chain(error));
    }
}
