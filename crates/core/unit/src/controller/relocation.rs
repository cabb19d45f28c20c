//! Moves a unit automatically when its home has a fault that a move would remedy, such as a full disk or a gateway that
//! does not restart. The move starts only after the fault has lasted long enough; the module `verdict` has an example.

use dujiang_api::operation::{Move, OperationSpec, OperationState};
use dujiang_api::status::verdict::{Fault, Health, Part};
use dujiang_api::unit::{Phase, UnitStatus};
use dujiang_types::{DcId, UnitId};

use super::change::{Decision, change};
use super::operation_name;
use super::verdict::assess;
use crate::safety::move_verdicts;
use crate::view::{ControllerState, View};

/// How long a degraded unit, which still commits, must have been serving before the controller moves it, in
/// milliseconds. The delay spaces out retries: an open transaction aborts such a move, and each attempt holds requests.
const RETRY_AFTER_MS: u64 = 30_000;

/// An automatic move that should start now, with its target and the fault that it remedies.
#[derive(Debug)]
pub(super) struct Relocation {
    to: DcId,
    fault: Fault,
}

/// Updates the timer in `memory` that measures how long the unit's home has had a fault that a move would remedy, such
/// as a full disk. Returns the automatic move once the fault has lasted long enough, and otherwise `None`.
pub(super) fn track(view: &View, memory: &mut ControllerState) -> Option<Relocation> {
    if view.unit.status.phase != Phase::Serving {
        memory.fault_since_ms = None;
        return None;
    }

    // The timer also restarts whenever no target is fit, as when a release crashes in each data center in turn.
    let assessment = assess(view);
    let (Some(to), Some(fault)) = (assessment.relocation, assessment.verdict.fault) else {
        memory.fault_since_ms = None;
        return None;
    };

    let since_ms = *memory.fault_since_ms.get_or_insert(view.now_ms);
    let patience_ms = match fault.part {
        // A restart frees no space. The delay lets the other hosts report that their disks have filled as well.
        Part::Disk => view.timing.fresh_ms,
        _ => view.timing.restart_ms_max,
    };
    let serving_ms = view.now_ms.saturating_sub(memory.phase_since_ms);
    let may_start = assessment.verdict.state == Health::Unavailable || serving_ms >= RETRY_AFTER_MS;

    let is_due = may_start && view.now_ms.saturating_sub(since_ms) >= patience_ms;
    is_due.then_some(Relocation { to, fault })
}

impl Relocation {
    /// Starts the automatic move: creates its operation, and puts the unit into the phase `Holding`. Returns `None`
    /// while the target is not reporting, or has promised not to be promoted.
    pub(super) fn begin(self, view: &View) -> Option<Decision> {
        let Self { to, fault } = self;
        if view.fresh(&to)?.promised_ms > 0 {
            return None;
        }

        let unit = UnitId::new(view.unit.id()).ok()?;
        let id = operation_name::relocation(view.unit)?;

        let reason = format!(
            "the controller moves the unit to {to}, because {}",
            fault.message
        );
        let rules = move_verdicts(view, &to, None);
        let status = UnitStatus {
            phase: Phase::Holding { to: to.clone() },
            operation: Some(id.clone()),
            ..view.unit.status.clone()
        };
        let spec = OperationSpec::new(&Move { unit, to });

        let begun =
            change(view, status, reason).record_event(id, Some(spec), OperationState::Running);
        Some(begun.with_verdicts(rules).decide())
    }
}
