//! The drain of every cutover: it seals the source once no request is in flight, or else releases the requests.
//!
//! | Stage | Move | Upgrade or split |
//! |---|---|---|
//! | hold | `moves::begin_move` | `handover::hold` |
//! | drain | here | here |
//! | seal | the primary shuts down | its fence closes |
//! | prove | WAL position, in `moves::seal` | logical replication position, in the workflow |
//! | switch and release | `promotion` | `exchange::commit` and `promotion`; for a split, `handover::commit` |

use dujiang_api::cutover::CutoverStage;
use dujiang_api::operation::OperationState;
use dujiang_api::unit::Phase;
use dujiang_types::UnitId;

use super::change::{Decision, change, change_within_phase, keep};
use super::handover;
use super::verdict::must_leave_home;
use crate::view::{ControllerState, View};

/// Draining → sealing once every gateway holds and nothing is in flight; → serving if that takes too long, unless
/// [`may_seal_undrained`]. `None` unless the unit is draining.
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

/// Whether a move goes on although requests are still in flight. That is always safe, because the seal ends their sessions.
///
/// Behind a sidecar, such a request is usually a long poll. The seal waits for open transactions, and the sidecar holds later
/// statements for the new primary, so the request does not fail. At a home that cannot serve, the requests would never finish.
fn may_seal_undrained(view: &View) -> bool {
    let is_move = matches!(view.unit.status.phase, Phase::Holding { .. });
    is_move && (view.context.path.has_sidecars || must_leave_home(view))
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

/// Releases the requests to the source, which has kept running.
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

/// Describes each gateway that does not hold the unit's requests yet, or still has some in flight.
pub fn undrained_gateways(view: &View) -> Vec<String> {
    let unit = UnitId::new(view.unit.id());
    // Unreachable gateways are not waited for. If one is still alive, the epoch check rejects its requests
    // and it retries them.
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
