//! Brings the online import in a unit's record up to date from its fence, after a restore of the control store.

use dujiang_api::unit::import::DatabaseImportStage;
use dujiang_api::unit::ownership::expand;
use dujiang_api::unit::{Closure, Unit};
use dujiang_database::fence::FenceState;
use jiff::Timestamp;

/// Copies the state of an online import from the database's fence into the unit's record, which a restore of the
/// control store may have set back. The copy is made only if the fence has a later generation and an import explains
/// the difference. Returns whether the unit was changed.
pub(crate) fn adopt(unit: &mut Unit, fence: &FenceState, now: Timestamp) -> bool {
    let recorded = unit.fenced_slots().map_or(0, |(generation, _)| generation);
    let is_open = !fence.admitted.is_empty();
    let was_finalized = unit.status.import().is_some() && is_open;
    if fence.generation <= recorded
        || !(fence.import.is_some() || was_finalized)
        || expand(&fence.owned) != expand(&unit.spec.slots)
    {
        return false;
    }

    // A rollback that has not reached its switch counts as cancelled.
    let stage = fence.import.as_ref().map(|import| import.stage);
    let serves = is_open || stage == Some(DatabaseImportStage::Switched);
    let closure = Closure {
        reason: format!(
            "its import was interrupted or rolled back; end it with `dujiang db import finalize {}`",
            unit.name()
        ),
        operation: None,
        since: now,
    };
    unit.status.closed = (!serves).then_some(closure);

    let ownership = unit.status.ownership.get_or_insert_default();
    ownership.import.clone_from(&fence.import);
    ownership.generation = fence.generation;
    true
}
