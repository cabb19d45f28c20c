//! A fake S3 gateway, which creates and erases buckets instantly.

use dujiang_api::bucket::{BucketPhase, BucketUsage};
use dujiang_assignment::{BucketReport, StorageAssignment, StorageReport};
use jiff::Timestamp;

const EMPTY: BucketUsage = BucketUsage {
    objects: 0,
    used_bytes: 0,
    measured_at: Timestamp::UNIX_EPOCH,
};

pub(super) fn storage_report(assignment: &StorageAssignment) -> StorageReport {
    let buckets = assignment.buckets.iter().map(|(uid, bucket)| {
        let report = match bucket.phase {
            BucketPhase::Pending | BucketPhase::Active => BucketReport::Measured(EMPTY),
            BucketPhase::Erasing => BucketReport::Erased,
        };
        (uid.clone(), report)
    });

    StorageReport {
        failure: None,
        disk_failure: None,
        key_versions: assignment.key.numbers(),
        unreplicated_volumes: Some(0),
        buckets: buckets.collect(),
    }
}
