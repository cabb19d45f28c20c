//! Rebuilds the objects that a bucket had at a time between two of its archives.
//!
//! The archives arrive newest first: one or two from after the restored time, and then the last backup before that time.
//! Each key gets its newest version that is not later than the restored time.
//!
//! A key of the backup that the following archive lacks was deleted in between, at a time that nothing has recorded. The
//! merge counts these keys, and the caller decides whether their objects return.

use std::collections::HashSet;
use std::io::BufRead;

use jiff::Timestamp;
use ring::digest::{SHA256, digest};

use super::import;
use super::record::{ArchiveError, Record};
use crate::upstream::Upstream;

/// What a merge takes from its archives.
#[derive(Debug, Clone, Copy)]
pub struct Merge {
    /// The restored time.
    pub until: Timestamp,
    /// The number of archives from after the restored time, which precede the backup in the stream.
    pub later_archives: u8,
    /// Whether the objects return that were deleted between the backup and the following archive.
    pub restores_deleted: bool,
}

/// Stands for a key, which can have 1 KiB, so that the keys of a large bucket fit into memory.
fn fingerprint(record: &Record) -> [u8; 16] {
    let hash = digest(&SHA256, record.key.as_bytes());
    std::array::from_fn(|index| hash.as_ref()[index])
}

/// Returns the number of objects that were deleted between the backup and the following archive.
pub(super) async fn run(
    upstream: &Upstream,
    uid: &str,
    input: &mut dyn BufRead,
    merge: Merge,
) -> Result<u64, ArchiveError> {
    let mut stored = HashSet::new();
    let mut following = HashSet::new();

    for _ in 0..merge.later_archives {
        following.clear();
        import::run(upstream, uid, input, |record| {
            let key = fingerprint(record);
            following.insert(key);
            record.modified.is_some_and(|at| at <= merge.until) && stored.insert(key)
        })
        .await?;
    }

    let mut deleted = 0;
    import::run(upstream, uid, input, |record| {
        let key = fingerprint(record);
        if stored.contains(&key) {
            return false;
        }

        let is_deleted = !following.contains(&key);
        deleted += u64::from(is_deleted);
        !is_deleted || merge.restores_deleted
    })
    .await?;
    Ok(deleted)
}
