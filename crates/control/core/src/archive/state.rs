//! The archive's only record in the store. Its size does not depend on the archive's.

use std::collections::BTreeMap;

use dujiang_api::Condition;
use dujiang_types::Revision;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::error::ApiResult;
use crate::{Cluster, codec};

/// How far archiving has come.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ArchiveState {
    /// Separates this platform's objects from those of another with the same name and repository.
    pub id: String,
    /// When the platform first ran.
    pub created_at: Timestamp,
    /// The start of the last complete pass.
    pub archived_at: Option<Timestamp>,
    /// The revision of the `BackupRepository` in that pass.
    pub repository_revision: Revision,
    /// When expired objects were last deleted.
    pub expired_at: Timestamp,
    /// Records before this time may have been deleted, because their retention had ended.
    pub expired_before: Timestamp,
    /// By collection, the revision up to which all finished entries are archived.
    pub archived: BTreeMap<String, Revision>,
    /// The restore that created the store to which those revisions refer.
    pub restored_at: Option<Timestamp>,
    /// By collection, the time of the newest record that has left the store.
    pub removed: BTreeMap<String, Timestamp>,
    /// The last segment written. A repository without it is another one, or an outdated copy.
    pub last_segment: Option<String>,
    /// The segments written to each retained `COLLECTION/MONTH`. Records without a hash chain need it to reveal a deletion.
    pub segment_counts: BTreeMap<String, usize>,
    /// Parts of the archive that the repository lacks.
    pub gaps: Vec<Gap>,
    /// What the last pass observed.
    pub conditions: Vec<Condition>,
}

/// Records that had left the store when the repository turned out to be another one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    /// The segment whose return closes the gap.
    pub segment: String,
    /// [`ArchiveState::removed`] at that time.
    pub removed: BTreeMap<String, Timestamp>,
}

impl ArchiveState {
    /// Its store key.
    pub const KEY: &str = "archive/records";

    /// Reads it; `None` until the first leader has created it.
    pub async fn read(cluster: &Cluster) -> ApiResult<Option<Self>> {
        let stored = codec::read::<Self>(&**cluster.store(), Self::KEY).await?;
        Ok(stored.map(|stored| stored.value))
    }
}
