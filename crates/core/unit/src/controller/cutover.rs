//! The drain stage, which all cutovers share: a move, a major upgrade and a split.
//!
//! The source database should be sealed only when no request is in flight, so that no request fails. Gateways therefore
//! hold new requests while the running requests finish, and then the controller seals the source. If the drain takes
//! longer than `drain_ms_max`, the controller aborts the cutover and releases the requests; [`may_seal_undrained`]
//! describes the exceptions.
//!
//! | Stage | Move | Upgrade or split |
//! |---|---|---|
//! | hold | `moves::begin_move` | `handover::hold` |
//! | drain | this module | this module |
//! | seal | the primary shuts down | the primary's fence closes |
//! | prove | WAL position, in `moves::seal` | logical replication position, in the workflow |
//! | switch and release | `promotion` | `exchange::commit` and `promotion`; for a split, `handover::commit` |
//!
//! For example, a move of unit-1 begins at 10:00:00.0, while the gateway in chengdu-1 has 12 requests in flight. At
//! 10:00:00.3 all gateways report that they hold the unit and have nothing in flight, so the primary is sealed. Had a
//! request still been running after 10:00:02.0 (profile `fast`), the move would have been aborted.

use dujiang_api::operation::OperationState;
use dujiang_api::operation::cutover::CutoverStage;
use dujiang_api::unit::Phase;
use dujiang_types::UnitId;

use super::change::{Decision, change, change_within_phase, keep};
use super::handover;
use super::verdict::must_leave_home;
use crate::view::{ControllerState, View};

/// Decides the next step of a unit whose requests are being drained; `None` if the unit is not draining.
///
/// The unit is sealed once every gateway holds its requests and no request is in flight. If that takes longer than
/// `drain_ms_max`, the cutover is aborted, unless [`may_seal_undrained`] lets it continue.
pub(super) fn drain(view: &View, memory: &ControllerState) -> Option<Decision> {
    let status = &view.unit.status;
    if CutoverStage::of(status) != Some(CutoverStage::Draining) {
        return None;
    }

    let waiting = undrained_gateways(view).join(", ");
    if waiting.is_empty() {
        let reason = "all gateways are holding requests and none is in flight";
        return Some(seal(view, reason.to_owned()));
    }

    // A handover begins within the phase `Serving`.
    let held_ms = match status.handover() {
        Some(handover) => view
            .wall
            .as_millisecond()
            .abs_diff(handover.since.as_millisecond()),
        None => view.now_ms.saturating_sub(memory.phase_since_ms),
    };
    let limit_ms = view.timing.drain_ms_max;

    if held_ms <= limit_ms {
        return Some(keep(waiting));
    }

    let cause = format!("{waiting} after {limit_ms} ms");
    Some(if may_seal_undrained(view) {
        seal(view, format!("the move continues despite {cause}"))
    } else {
        abort(view, &cause)
    })
}

/// Whether a move continues to the seal after the drain has timed out. Continuing never loses data, because the seal
/// ends the sessions of the remaining requests. A move continues in two cases:
///
/// * The application runs behind sidecars. The remaining request is then usually a long poll, and does not fail: the
///   seal waits for open transactions, and the sidecar holds later statements for the new primary.
/// * The home cannot serve, so the remaining requests would never finish.
fn may_seal_undrained(view: &View) -> bool {
    let is_move = matches!(view.unit.status.phase, Phase::Holding { .. });
    is_move && (view.context.path.holds_statements || must_leave_home(view))
}

fn seal(view: &View, reason: String) -> Decision {
    let mut status = view.unit.status.clone();
    let Phase::Holding { to } = &view.unit.status.phase else {
        handover::fence(&mut status);
        return change_within_phase(status, reason);
    };

    status.phase = Phase::Sealing { to: to.clone() };
    change(view, status, reason)
        .update_operation(OperationState::Running)
        .decide()
}

/// Aborts a cutover, and releases the held requests to the source database, which has kept running.
pub(super) fn abort(view: &View, cause: &str) -> Decision {
    let mut status = view.unit.status.clone();
    if status.phase == Phase::Serving {
        handover::cancel(&mut status);
        return change_within_phase(status, format!("the cutover was aborted: {cause}"));
    }

    status.phase = Phase::Serving;
    let mut rollback = change(view, status, format!("the move was aborted: {cause}"))
        .update_operation(OperationState::Failed);
    rollback.status.operation = None;
    rollback.decide()
}

/// Returns one message for each gateway that a cutover must still wait for, because the gateway does not hold the
/// unit's requests yet, or still has some in flight. Unreachable gateways are ignored. An empty list means that the
/// unit is drained.
pub fn undrained_gateways(view: &View) -> Vec<String> {
    let unit = UnitId::new(view.unit.id());
    // The drain does not wait for an unreachable gateway. If that gateway is still running, the epoch check rejects its
    // requests, and the gateway retries them.
    let alive_ms_max = view.timing.gateway_alive_ms();
    let mut waiting = Vec::new();
    for (dc, seen) in view
        .gateways
        .iter()
        .filter(|(_, seen)| seen.age_ms <= alive_ms_max)
    {
        let in_flight = unit
            .as_ref()
            .ok()
            .and_then(|unit| seen.report.in_flight.get(unit))
            .copied()
            .unwrap_or(0);
        if seen.report.table < view.unit.metadata.revision {
            waiting.push(format!("gateway {dc} is not holding requests yet"));
        } else if in_flight > 0 {
            waiting.push(format!("{in_flight} requests in flight at gateway {dc}"));
        }
    }

    waiting
}
