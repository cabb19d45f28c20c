//! The slots according to a database's own fence, and how they can differ from the unit's record.

use dujiang_api::unit::Unit;
use dujiang_api::unit::import::DatabaseImport;
use dujiang_api::unit::ownership::expand;
use dujiang_types::SlotRange;
use dujiang_types::validation::join;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The state of a database's fence, as stored in the row of `dujiang.slots`: which slots the database holds, and for
/// which slots it currently accepts the application's transactions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FenceState {
    /// The generation of the last unit record that the fence has applied; 0 in a restored copy.
    pub generation: u64,
    /// The slots for which the database currently accepts the application's transactions. The list is empty while the
    /// unit is fenced or closed, although the database still holds the data of the slots in `owned`.
    pub admitted: Vec<SlotRange>,
    /// The slots whose data the database holds.
    pub owned: Vec<SlotRange>,
    /// Whether rows of other slots remain from a split.
    pub needs_cleanup: bool,
    /// The online import in the last unit record that the fence has applied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub import: Option<Box<DatabaseImport>>,
}

/// A difference between a database's fence and the unit's record, which remains even after the record has been applied.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum FenceMismatch {
    #[error(
        "the database admits the slots [{admitted}], but the unit's record has [{recorded}]; restore a later backup of the control store, or run `dujiang app restore`"
    )]
    Slots { admitted: String, recorded: String },
    #[error(
        "the fence is at generation {generation}, ahead of the unit's record; try again when the control plane has adopted it"
    )]
    Generation { generation: u64 },
}

impl FenceState {
    /// Checks that the database's fence agrees with the unit's record. Returns the mismatch if the fence admits other
    /// slots, or is at a later generation than the record. `None` if they agree, or if the fence has yet to apply the
    /// record.
    pub fn mismatch(&self, unit: &Unit) -> Option<FenceMismatch> {
        let (generation, slots) = unit
            .fenced_slots()
            .unwrap_or((0, unit.spec.slots.as_slice()));
        if self.generation < generation {
            return None;
        }

        if self.admitted != slots && expand(&self.admitted) != expand(slots) {
            return Some(FenceMismatch::Slots {
                admitted: join(&self.admitted),
                recorded: join(slots),
            });
        }

        (self.generation > generation).then_some(FenceMismatch::Generation {
            generation: self.generation,
        })
    }
}
