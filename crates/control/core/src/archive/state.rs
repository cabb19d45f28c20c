//! The archive's only record in the store. The record does not grow with the number of archived entries.

use std::collections::BTreeMap;

use dujiang_api::Condition;
use dujiang_types::Revision;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::error::ApiResult;
use crate::{Cluster, codec};

/// The progress of archiving, stored as one record in the control store.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ArchiveState {
    /// A unique id in the archive's directory name. The id separates this platform's objects from the objects of
    /// another platform with the same name and repository.
    pub id: String,
    /// When this archive state was created, which is when the platform first ran.
    pub created_at: Timestamp,
    /// When the last successful archiving pass started. All records that were finished by then are in the archive.
    /// `None` before the first such pass.
    pub archived_at: Option<Timestamp>,
    /// The revision of the `BackupRepository` during the last complete archiving pass.
    pub repository_revision: Revision,
    /// When the archive last deleted the objects whose retention had ended.
    pub expired_at: Timestamp,
    /// Records before this time may have been deleted, because their retention had ended.
    pub expired_before: Timestamp,
    /// By collection, the revision up to which all finished entries are archived.
    pub archived: BTreeMap<String, Revision>,
    /// The time of the restore that created the store to which the revisions in `archived` refer. `None` if that store
    /// was never restored.
    pub restored_at: Option<Timestamp>,
    /// By collection, the time of the newest record that has left the store.
    pub removed: BTreeMap<String, Timestamp>,
    /// The name of the segment (file of archived records) that was written last. A repository that lacks this segment
    /// is a different repository, or an outdated copy.
    pub last_segment: Option<String>,
    /// The number of segments written to each retained `COLLECTION/MONTH`. For records without a hash chain, only this
    /// count reveals that a segment was deleted.
    pub segment_counts: BTreeMap<String, usize>,
    /// The parts of the archive that the current repository lacks, for example after the repository was replaced. Empty
    /// if none is known to be missing.
    pub gaps: Vec<Gap>,
    /// The archive's health as the last archiving pass observed it, such as whether the pass succeeded and whether the
    /// repository is complete.
    pub conditions: Vec<Condition>,
}

/// A missing part of the archive: the records that had already left the store when the repository was found to be
/// different or outdated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    /// The name of the missing segment. The gap closes when this segment is back in the repository.
    pub segment: String,
    /// By collection, the time of the newest record that had left the store when the gap was found. Records up to that
    /// time may be missing. This is a copy of [`ArchiveState::removed`].
    pub removed: BTreeMap<String, Timestamp>,
}

impl ArchiveState {
    /// The store key of the archive's state.
    pub const KEY: &str = "archive/records";

    /// Reads the archive's state from the store. Returns `None` until the first leader has created the record.
    pub async fn read(cluster: &Cluster) -> ApiResult<Option<Self>> {
        let stored = codec::read::<Self>(&**cluster.store(), Self::KEY).await?;
        Ok(stored.map(|stored| stored.value))
    }

    /// Whether the platform has archived anything, even in a pass that failed later.
    pub fn has_objects(&self) -> bool {
        self.archived_at.is_some() || self.last_segment.is_some()
    }
}
