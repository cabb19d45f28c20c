//! Reads that span the store and the archive.
//!
//! Each function reads the store first, and so cannot miss a record that moves to the archive meanwhile. The repository
//! is contacted only if it may hold records that the store does not.

use std::collections::BTreeMap;

use dujiang_api::backup::archive::Period;
use dujiang_store::Entry;
use dujiang_types::Code;
use dujiang_types::ids::check_name;
use jiff::Timestamp;

use super::collection::{Collection, Record};
use super::objects::{Archive, collections, repository_of, unavailable};
use super::state::ArchiveState;
use crate::Cluster;
use crate::error::{ApiError, ApiResult};
use crate::visibility::Visibility;

/// The maximum total size of the archived records that one search may return.
const RESULT_BYTES_MAX: usize = 128 << 20;

/// Finds the archived collection with this name, such as `operations`. `None` if such records are not archived.
pub fn collection_of<'a>(cluster: &'a Cluster, name: &str) -> Option<&'a Collection> {
    collections(cluster)
        .iter()
        .find(|collection| collection.name == name)
}

/// Opens the archive if it may hold records of this collection and period that are not in the store. Returns `None` if
/// the store has all of them.
pub async fn open_if_needed(
    cluster: &Cluster,
    collection: &str,
    period: Option<&Period>,
) -> ApiResult<Option<Archive>> {
    let Some(state) = ArchiveState::read(cluster).await? else {
        return Ok(None);
    };
    let reaches = |until: Option<&Timestamp>| {
        until.is_some_and(|until| period.is_none_or(|period| period.begins_by(*until)))
    };

    if period.is_some()
        && state
            .gaps
            .iter()
            .any(|gap| reaches(gap.removed.get(collection)))
    {
        let detail = "the repository lacks records of that period; an operator finds the remedy in `dujiang store status`";
        return Err(ApiError::new(Code::ArchiveUnavailable, detail));
    }

    // What happened between a backup and its restore is only in the archive.
    let restored_at = cluster
        .unguarded_snapshot()
        .restored
        .as_ref()
        .map(|restored| restored.at);
    let is_needed = reaches(state.removed.get(collection))
        || (reaches(restored_at.as_ref()) && repository_of(cluster)?.is_some());

    is_needed
        .then(|| Archive::open(cluster, &state))
        .transpose()
}

/// Looks up the record `id` of a collection in the archive, for a record that is no longer in the control store.
/// Returns `None` if the archive lacks the record, or if the collection is not indexed by id.
pub async fn find_archived(
    cluster: &Cluster,
    collection: &str,
    id: &str,
) -> ApiResult<Option<Record>> {
    let is_indexed =
        collection_of(cluster, collection).is_some_and(|collection| collection.is_indexed);
    if !is_indexed || check_name(id).is_err() {
        return Ok(None);
    }
    let Some(archive) = open_if_needed(cluster, collection, None).await? else {
        return Ok(None);
    };

    let name = Archive::index_name(&format!("{collection}/{id}"));
    Ok(archive
        .read(&name)
        .await
        .map_err(unavailable)?
        .unwrap_or_default()
        .pop())
}

/// Reads the entry `COLLECTION/ID` from the store, or else from the archive. The caller must have authorized the read.
pub async fn find(cluster: &Cluster, collection: &str, id: &str) -> ApiResult<Option<Entry>> {
    if let Some(entry) = cluster.entry(collection, id).await? {
        return Ok(Some(entry));
    }

    let record = Box::pin(find_archived(cluster, collection, id)).await?;
    Ok(record.map(Record::into_entry))
}

/// Returns a collection's finished entries from `period` that lie within the caller's `visibility`, from both the
/// control store and the archive, in key order. Fails if the archived entries exceed 128 MiB.
pub async fn search(
    cluster: &Cluster,
    collection: &Collection,
    period: &Period,
    visibility: &Visibility,
) -> ApiResult<Vec<Entry>> {
    let stored = cluster.store().list(&collection.prefix()).await?;
    let mut found = BTreeMap::new();

    if let Some(archive) = open_if_needed(cluster, collection.name, Some(period)).await? {
        let cache = cluster.unguarded_snapshot();
        let mut bytes = 0;
        let mut collect = |record: Record| {
            if record.is_visible(&cache, visibility) {
                let entry = record.into_entry();
                bytes += entry.value.len();
                found.insert(entry.key.clone(), entry);
            }

            if bytes > RESULT_BYTES_MAX {
                return Err(ApiError::invalid(
                    "the period has too many records; select a day or a scope",
                ));
            }
            Ok(())
        };

        let partition = format!("{}/{}", collection.name, period.month().as_str());
        Box::pin(archive.scan(&partition, Some(period), &mut collect)).await?;
    }

    for entry in stored.entries {
        if let Some(description) = (collection.describe)(&entry)?
            && period.contains(description.at)
            && visibility.includes(&description.scope)
        {
            found.insert(entry.key.clone(), entry);
        }
    }

    Ok(found.into_values().collect())
}

/// Lists the months for which the archive has records of this collection, oldest first, so that a caller can search
/// them. Empty if the control store still has all of the collection's records.
pub async fn months(cluster: &Cluster, collection: &Collection) -> ApiResult<Vec<String>> {
    match open_if_needed(cluster, collection.name, None).await? {
        Some(archive) => archive.list(collection.name).await,
        None => Ok(Vec::new()),
    }
}
