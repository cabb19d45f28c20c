//! Deletes the partitions whose retention has ended, oldest first, so that a hash chain only ever loses its beginning.

use dujiang_api::backup::archive::Period;
use dujiang_backup::Error;
use dujiang_control_core::archive::{Archive, ArchiveState, Collection, Record, unavailable};
use dujiang_control_core::error::ApiResult;
use jiff::Timestamp;

/// Deletes an object from the archive, and returns true. Returns false if the repository refuses, usually because the
/// object is still locked: the retention period was longer when the object was written.
pub(crate) async fn delete(archive: &Archive, name: &str) -> ApiResult<bool> {
    match archive.repository.delete(&archive.key(name)).await {
        Ok(()) => Ok(true),
        Err(error) if error.is_forbidden() => {
            tracing::info!(name, "the repository refuses to delete an expired object");
            Ok(false)
        }
        Err(error) => Err(unavailable(error)),
    }
}

/// Deletes a collection's expired partitions from the archive, oldest first. A partition is a directory of records,
/// usually for one month. Stops at the first partition that has a record from the day of `cutoff` or later, that holds
/// the file written last, or that is still locked.
pub(crate) async fn expire(
    archive: &Archive,
    collection: &Collection,
    state: &ArchiveState,
    cutoff: Timestamp,
) -> ApiResult<()> {
    let first_day = Period::day_of(cutoff);

    for partition in archive.list(collection.name).await? {
        let dir = format!("{}/{partition}", collection.name);
        let segments = archive.list(&dir).await?;
        let is_retained = segments
            .last()
            .is_some_and(|newest| newest.as_str() >= first_day.as_str());
        let is_last = state
            .last_segment
            .as_ref()
            .is_some_and(|segment| segment.starts_with(&dir));
        if is_retained || is_last {
            break;
        }

        for segment in segments {
            if !delete_segment(archive, collection, &format!("{dir}/{segment}"), cutoff).await? {
                return Ok(());
            }
        }
    }

    Ok(())
}

/// Reads the records of an archive object. A damaged or missing object yields no records, so that damage does not block
/// expiry.
async fn readable_records(archive: &Archive, name: &str) -> ApiResult<Vec<Record>> {
    match archive.read(name).await {
        Err(Error::Damaged(_)) => Ok(Vec::new()),
        result => Ok(result.map_err(unavailable)?.unwrap_or_default()),
    }
}

async fn delete_segment(
    archive: &Archive,
    collection: &Collection,
    name: &str,
    cutoff: Timestamp,
) -> ApiResult<bool> {
    if collection.is_indexed {
        for record in readable_records(archive, name).await? {
            let copy = Archive::index_name(&record.key);
            let current = readable_records(archive, &copy).await?;

            // A later record can have the same key.
            let has_expired = current.iter().all(|record| record.at < cutoff);
            if has_expired && !delete(archive, &copy).await? {
                return Ok(false);
            }
        }
    }

    delete(archive, name).await
}
