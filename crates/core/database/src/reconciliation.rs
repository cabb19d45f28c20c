//! The reconciliation of a restored copy with the other databases of its application.

use std::collections::BTreeMap;
use std::fmt;

use dujiang_types::SlotRange;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::publisher::Publisher;

/// A request to reconcile or check a restored copy against the application's other databases. Only the copy is changed.
/// During a restore, the application must not write to any peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reconciliation {
    /// The name of the restored copy to reconcile. Empty if the database to reconcile is instead a primary that was
    /// promoted without proof.
    pub copy: String,
    /// The restore's operation, by which a repeated command recognizes the changes that it has already made.
    pub operation: String,
    /// The last time at which the histories of the copy and of all peers agree.
    pub to: Timestamp,
    /// The slots of the unit to which the restored copy belongs.
    pub slots: Vec<SlotRange>,
    /// Whether the reconciled database replaces a unit's database, serves as a clone, is only a test, or is a promoted
    /// primary.
    pub purpose: Purpose,
    /// The application's other databases.
    pub peers: Vec<Peer>,
}

impl Reconciliation {
    /// Whether the reconciliation can know everything that the restore discards, because the unit's replaced database
    /// is among the peers that it reads.
    pub fn is_complete(&self) -> bool {
        self.peers
            .iter()
            .any(|peer| peer.role == PeerRole::Replaced && peer.slots == self.slots)
    }
}

/// A question to a serving database, before a restore closes the application: whether the application would refuse the
/// restore.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Precheck {
    /// The last time at which the histories of the copies and of the serving databases would agree.
    pub to: Timestamp,
    /// The slots of all units that would be restored.
    pub slots: Vec<SlotRange>,
    /// The slots of all units that would keep their data.
    pub live_slots: Vec<SlotRange>,
    /// The slots of the database that is asked.
    pub own_slots: Vec<SlotRange>,
    /// Whether the database that is asked would be replaced, or would stay in service.
    pub role: PeerRole,
}

/// Why a database is reconciled: for example, because a restored copy will replace its unit's database, serve as a
/// clone, or only be tested.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Purpose {
    /// The restored copy will replace the database of its unit, and serve the application.
    InPlace,
    /// The copy serves in another environment, and must not repeat the external effects of the original application.
    Clone,
    /// The copy belongs to a test restore, and is checked and then deleted.
    Test,
    /// The database is not a copy, but a primary that was promoted without proof. Its peers keep serving.
    Promotion,
}

/// Another database of the same application, which a reconciliation reads and compares with the restored copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// How to connect to the peer's server. Only the maintenance password is filled in.
    pub publisher: Publisher,
    /// The slots of the peer's unit.
    pub slots: Vec<SlotRange>,
    /// The part that the peer database has in the restore: for example, it stays in service, is itself a restored copy,
    /// or is being replaced.
    pub role: PeerRole,
}

/// The part that a database has in a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum PeerRole {
    /// The primary of a unit that is not restored.
    Live,
    /// The peer is the restored copy of another unit in the same restore.
    Restored,
    /// The peer is a primary whose data the restore replaces by a copy.
    Replaced,
    /// The end of the WAL archive of a lost primary. It may lack the last commits.
    Archived,
}

impl PeerRole {
    /// Whether a database with this role stays in service after the restore: true for a unit that is not restored, and
    /// for another restored copy.
    pub fn is_kept(self) -> bool {
        matches!(self, Self::Live | Self::Restored)
    }
}

/// The result of the reconciliation of one unit. The report has no row data, because it is shown to users who may not
/// read the data.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReconciliationReport {
    /// Whether the replaced database was read. Otherwise more may have been discarded than is counted.
    pub is_complete: bool,
    /// The records that the restore has discarded, by kind.
    pub discarded: BTreeMap<String, u64>,
    /// The records that were written again, because another unit or an outside party has acted on them, by kind.
    pub replayed: BTreeMap<String, u64>,
    /// The number of discrepancies that await a correction in the application.
    pub unresolved: u64,
    /// The number of PostgreSQL sequences that the reconciliation advanced, so that they do not return values that were
    /// already used.
    pub sequences: u64,
    /// Sequences without a value that is known to be unused. `nextval` fails until they are widened or set.
    pub exhausted_sequences: Vec<String>,
}

/// The restore that has put a database into service.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RestoreRecord {
    /// The restore's operation, after which the evidence is named.
    pub operation: String,
    /// The point in time whose data the restore brought back.
    #[schema(value_type = String, format = DateTime)]
    pub time: Timestamp,
    /// When the restored database replaced the unit's database.
    #[schema(value_type = String, format = DateTime)]
    pub switched_at: Timestamp,
    /// The counts of the records that the restore discarded and replayed.
    pub report: ReconciliationReport,
}

impl fmt::Display for ReconciliationReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |counts: &BTreeMap<String, u64>| {
            let items: Vec<_> = counts
                .iter()
                .map(|(kind, count)| format!("{kind} {count}"))
                .collect();
            if items.is_empty() {
                "none recorded".to_owned()
            } else {
                items.join(", ")
            }
        };

        write!(f, "discarded: {}", list(&self.discarded))?;
        if !self.is_complete {
            f.write_str(" (incomplete without the replaced database)")?;
        }

        write!(
            f,
            "; replayed: {}; unresolved: {}; sequences advanced: {}",
            list(&self.replayed),
            self.unresolved,
            self.sequences
        )?;
        if !self.exhausted_sequences.is_empty() {
            let names = self.exhausted_sequences.join(", ");
            write!(f, "; widen these exhausted sequences: {names}")?;
        }

        Ok(())
    }
}
