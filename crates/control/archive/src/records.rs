//! One pass over a collection: copies its new records to the archive, and then removes the old ones from the store.

use std::collections::BTreeMap;

use dujiang_api::backup::archive::Period;
use dujiang_control_core::archive::{Archive, ArchiveState, Collection, Description, Record};
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::{Cluster, codec};
use dujiang_store::{Entry, Txn};
use dujiang_types::Revision;
use futures_util::future::try_join_all;
use jiff::{SignedDuration, Timestamp};

use crate::status::{days, has_passed};

/// The approximate size limit of a segment, which is one file of archived records. A segment ends with the record that
/// reaches this size.
const SEGMENT_BYTES: usize = 1 << 20;
const PARALLEL_WRITES: usize = 16;
/// How many archived records one transaction removes from the store. Each removal is a check and a write, and a
/// transaction has at most 128 operations.
const REMOVALS_PER_COMMIT: usize = 60;
/// The minimum time that a finished record stays in the store, even if its collection is over the size limit. This lets
/// clients and controllers see the outcome.
const STORED_MIN: SignedDuration = SignedDuration::from_mins(10);
/// The shortest Object Lock that the archive requests, because S3 rejects a lock that ends in the past.
const LOCK_MIN: SignedDuration = SignedDuration::from_hours(1);

type Finished = (Entry, Description);

/// Stores the archive's `state`, which records how far archiving has progressed, in one transaction with the writes in
/// `txn`.
pub(crate) async fn save(cluster: &Cluster, state: &ArchiveState, txn: Txn) -> ApiResult<()> {
    cluster
        .commit(txn.put(ArchiveState::KEY, codec::encode(state)?))
        .await
        .map(drop)
}

/// Copies the newly finished records of a collection to the archive, and then removes old records from the store. The
/// pass reads only the store, so its cost does not depend on the archive's size.
pub(crate) async fn pass(
    cluster: &Cluster,
    archive: &Archive,
    collection: &Collection,
    state: &mut ArchiveState,
) -> ApiResult<()> {
    let listing = cluster.store().list(&collection.prefix()).await?;
    let revision = listing.revision;
    let describe = collection.describe;
    let decoding = tokio::task::spawn_blocking(move || -> ApiResult<Vec<Finished>> {
        let mut finished = Vec::new();
        for entry in listing.entries {
            finished.extend(describe(&entry)?.map(|description| (entry, description)));
        }
        Ok(finished)
    });
    let finished = decoding.await.map_err(ApiError::internal)??;

    // The records are bound to their tenants, so the cache must know every tenant in the listing.
    let cache = cluster.cache.linearizable().await?;
    let archived = state
        .archived
        .get(collection.name)
        .copied()
        .unwrap_or_default();
    for (name, entries) in segments(collection, &finished, archived, revision) {
        let records: Vec<Record> = entries
            .iter()
            .map(|(entry, description)| Record::new(&cache, entry, description))
            .collect();
        write_segment(archive, collection, &name, &records, cluster.now()).await?;

        let is_by_month = entries
            .iter()
            .all(|(_, description)| description.block.is_none());
        if is_by_month && let Some((partition, _)) = name.rsplit_once('/') {
            *state
                .segment_counts
                .entry(partition.to_owned())
                .or_default() += 1;
        }
        state.last_segment = Some(name);
    }
    state.archived.insert(collection.name.to_owned(), revision);

    let removable = removable(collection, finished, cluster.now(), &|key| {
        cache.record(key).is_some()
    });
    for batch in removable.chunks(REMOVALS_PER_COMMIT) {
        let mut txn = Txn::new();
        for (entry, description) in batch {
            txn = txn.check(&entry.key, entry.revision).delete(&entry.key);
            let newest = state.removed.entry(collection.name.to_owned()).or_default();
            *newest = description.at.max(*newest);
        }
        save(cluster, state, txn).await?;
    }

    Ok(())
}

/// Groups the finished records that changed after the revision `archived` into segments, the files in which they will
/// be archived. Returns the records by file name. Each name includes `listed`, the store revision of this pass.
fn segments<'a>(
    collection: &Collection,
    finished: &'a [Finished],
    archived: Revision,
    listed: Revision,
) -> BTreeMap<String, Vec<&'a Finished>> {
    let mut segments: BTreeMap<String, Vec<&Finished>> = BTreeMap::new();
    let mut bytes = 0;

    for item in finished
        .iter()
        .filter(|(entry, _)| entry.revision > archived)
    {
        let (entry, description) = item;
        let day = Period::day_of(description.at);
        let month = day.month();
        let partition = description.block.as_deref().unwrap_or(month.as_str());
        let name = format!(
            "{}/{partition}/{}-{:016}-{}",
            collection.name,
            day.as_str(),
            listed.0,
            bytes / SEGMENT_BYTES
        );

        segments.entry(name).or_default().push(item);
        bytes += entry.value.len();
    }

    segments
}

async fn write_segment(
    archive: &Archive,
    collection: &Collection,
    name: &str,
    records: &[Record],
    now: Timestamp,
) -> ApiResult<()> {
    let newest = records.iter().map(|record| record.at).max().unwrap_or(now);
    let retention = days(archive.resource.spec.archive.retention_days);
    let retain_until = (newest.min(now) + retention).max(now + LOCK_MIN);

    // Write the segment first, because expiry finds the indexed copies through their segment.
    archive.write(name, records, retain_until).await?;
    if collection.is_indexed {
        for batch in records.chunks(PARALLEL_WRITES) {
            let writes: Vec<_> = batch
                .iter()
                .map(|record| write_copy(archive, record, retain_until))
                .collect();
            try_join_all(writes).await?;
        }
    }

    Ok(())
}

async fn write_copy(archive: &Archive, record: &Record, retain_until: Timestamp) -> ApiResult<()> {
    archive
        .write(
            &Archive::index_name(&record.key),
            std::slice::from_ref(record),
            retain_until,
        )
        .await
}

/// Selects the archived records that may now be removed from the control store: those that are old enough, and the
/// oldest ones beyond the collection's size limit. A record stays while the resource that it must outlive `exists`.
/// `finished` must be in key order.
fn removable(
    collection: &Collection,
    mut finished: Vec<Finished>,
    now: Timestamp,
    exists: &dyn Fn(&str) -> bool,
) -> Vec<Finished> {
    let is_log = finished
        .iter()
        .any(|(_, description)| description.block.is_some());
    if !is_log {
        finished.sort_by_key(|(_, description)| description.at);
    }

    let surplus = finished.len().saturating_sub(collection.stored_max);
    let mut removable = Vec::new();
    for (index, (entry, description)) in finished.into_iter().enumerate() {
        let is_old = now.duration_since(description.at) >= days(collection.stored_days);
        let is_surplus = index < surplus && has_passed(STORED_MIN, description.at, now);
        if !is_old && !is_surplus {
            break;
        }

        if !description.outlives.as_deref().is_some_and(exists) {
            removable.push((entry, description));
        }
    }

    removable
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp::constant(1_800_000_000, 0);

    /// The positions of the removable entries with these ages in days.
    fn removed(ages: &[u16], stored_max: usize, template: &Description) -> Vec<u64> {
        let collection = Collection {
            name: "test",
            stored_days: 30,
            stored_max,
            is_indexed: false,
            describe: |_| Ok(None),
        };
        let finished = ages.iter().zip(0_u64..).map(|(age, position)| {
            let revision = Revision(position);
            let entry = Entry {
                key: position.to_string(),
                value: "{}".into(),
                revision,
                created: revision,
                lease: None,
            };
            (
                entry,
                Description {
                    at: NOW - days(*age),
                    ..template.clone()
                },
            )
        });

        let removable = removable(&collection, finished.collect(), NOW, &|_| true);
        removable
            .iter()
            .map(|(entry, _)| entry.revision.0)
            .collect()
    }

    #[test]
    fn removes_old_and_surplus_records() {
        let plain = Description::default();
        assert_eq!(removed(&[1, 31, 2, 0], 4, &plain), [1]);
        assert_eq!(removed(&[1, 31, 2, 0], 2, &plain), [1, 2]);
        assert_eq!(removed(&[1, 31, 2, 0], 0, &plain), [1, 2, 0]);
    }

    #[test]
    fn leaves_no_hole_in_a_log() {
        let numbered = Description {
            block: Some("0".to_owned()),
            ..Description::default()
        };
        assert_eq!(removed(&[40, 1, 40], 3, &numbered), [0]);
    }

    #[test]
    fn keeps_a_record_until_its_resource_is_gone() {
        let dependent = Description {
            outlives: Some("operations/a".to_owned()),
            ..Description::default()
        };
        assert!(removed(&[40], 0, &dependent).is_empty());
    }
}
