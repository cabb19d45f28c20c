//! A planned move: changes a unit's home without a lost commit or a failed request.
//!
//! 1. **Hold** ([`begin_move`]). If the safety rules allow the move, gateways start to hold the unit's requests.
//! 2. **Drain.** The module `cutover` waits for the requests in flight.
//! 3. **Seal.** The primary shuts down cleanly, and reports the position of its shutdown checkpoint.
//! 4. **Prove** ([`seal`]). The target must replay past that position, which is the primary's last WAL record.
//! 5. **Promote.** The target becomes the primary under the next epoch, and gateways release the requests.
//!
//! For example, unit-1 moves from chengdu-1 to chengdu-2 at 10:00:00.0, under epoch 7. At 10:00:00.5 chengdu-1 has
//! stopped, with its shutdown checkpoint at 0/5000. chengdu-2 reports that it has replayed to 0/5078, and is promoted
//! under epoch 8. If the shutdown and the proof take longer than `seal_ms_max`, an election replaces the move.

use dujiang_api::operation::{Move, OperationEvent, OperationState};
use dujiang_api::protocol::report::ReplicaState;
use dujiang_api::unit::{Phase, UnitStatus};
use dujiang_types::{DcId, OperationId};

use super::change::{Change, Decision, Effect, change, keep};
use super::cutover::abort;
use super::failover::fail_over;
use super::promotion::{Proof, promote};
use super::readiness::move_rejection;
use super::verdict::must_leave_home;
use crate::safety::{self, Rule};
use crate::view::{ControllerState, View};

/// Starts the requested move by putting a serving unit into the phase `Holding`, or fails the move's operation if a
/// safety rule rejects it. Returns `None` if no move is requested.
pub(super) fn begin_move(view: &View) -> Option<Decision> {
    let requested = view.requested?;
    let Move { to, .. } = &requested.spec.parse()?;
    let id = OperationId::new(requested.metadata.name.clone()).ok()?;
    let status = view.unit.status.clone();
    let rejected = move_rejection(view, to);
    let rules = safety::move_verdicts(view, to, rejected.as_ref());

    let Some(why) = rejected else {
        // A promise blocks the promotion, so holding requests now would only lengthen the pause. A newly
        // started agent counts as having promised.
        let promised_ms = view.fresh(to).map_or(0, |report| report.promised_ms);
        if promised_ms > 0 {
            return Some(keep(format!(
                "the move to {to} starts when its promise to {} expires",
                status.home
            )));
        }

        let phase = Phase::Holding { to: to.clone() };
        let status = UnitStatus {
            phase,
            operation: Some(id.clone()),
            ..status
        };
        let reason = format!("{} requested a move to {to}", requested.spec.requested_by);
        return Some(
            change(view, status, reason)
                .record_event(id, None, OperationState::Running)
                .with_verdicts(rules)
                .decide(),
        );
    };

    // The unit is unchanged; only the operation records the rejection.
    let event = OperationEvent {
        name: "rejected".to_owned(),
        at: view.wall,
        epoch: status.epoch,
        reason: why.to_string(),
        rules,
    };
    let effect = Effect {
        id,
        create: None,
        state: OperationState::Failed,
        event,
        keeps_home: false,
    };

    Some(Decision::Change(Box::new(Change {
        status,
        operations: vec![effect],
    })))
}

/// Decides the next step of a move to `to` while the unit is in the phase `Sealing`.
///
/// * The target is promoted once it has replayed past the primary's shutdown checkpoint.
/// * An election starts if the primary did not shut down cleanly, if the target has missed the last record, or if the
///   seal or the replay takes too long.
/// * The move is aborted if the home declined the seal because of an open transaction. If that home cannot serve
///   anyway, an election starts instead.
pub(super) fn seal(view: &View, memory: &ControllerState, to: &DcId) -> Decision {
    let home = &view.unit.status.home;
    let current_report = |dc| {
        view.reports
            .get(dc)
            .map(|seen| &seen.report)
            .filter(|report| report.revision >= view.unit.metadata.revision)
    };
    let declined = view
        .fresh(home)
        .and_then(|report| report.declined_move.as_ref());
    if declined.is_some() && declined == view.unit.status.operation.as_ref() {
        let cause = format!(
            "a transaction was still open after {} ms; `dujiang db sessions {}` shows it",
            view.timing.drain_ms_max,
            view.unit.name()
        );
        return if must_leave_home(view) {
            fail_over(view, format!("the home cannot serve, and {cause}"))
        } else {
            abort(view, &cause)
        };
    }

    let overdue = view.now_ms.saturating_sub(memory.phase_since_ms) > view.timing.seal_ms_max;
    let sealed = match current_report(home).map(|report| &report.state) {
        Some(ReplicaState::Stopped { sealed: Some(at) }) => *at,
        Some(ReplicaState::Stopped { sealed: None }) => {
            return fail_over(view, "the primary did not shut down cleanly".to_owned());
        }
        _ if overdue => {
            let reason = format!(
                "the primary was not sealed within {} ms",
                view.timing.seal_ms_max
            );
            return fail_over(view, reason);
        }
        _ => return keep(format!("{home} is being sealed")),
    };

    let target = view.fresh(to);
    let caught_up = target.is_some_and(|report| {
        let same_timeline = report
            .position
            .is_some_and(|position| position.timeline == sealed.timeline);
        same_timeline
            && report
                .replayed
                .is_some_and(|replayed| replayed > sealed.flushed)
    });

    if caught_up {
        let reason = format!("{to} has replayed the last record of {home} (at {sealed})");
        let timing = view.unit.status.timing;
        let one_home = Rule::OneHome.allows(format!(
            "{home} was sealed and ended at {sealed} (timing profile {timing})"
        ));
        let rules = vec![one_home, Rule::NothingLost.allows(reason.as_str())];
        return promote(view, to, reason, Proof::Complete, rules);
    }

    // A stopped primary sends nothing more. The delay lets the target report what was still in transit.
    let is_stranded = memory.lost_for_ms(to, view.now_ms) > 2 * view.timing.renew_ms
        && target.is_some_and(|report| {
            matches!(
                report.state,
                ReplicaState::Following {
                    streaming: false,
                    ..
                }
            ) && report.position.is_some_and(|position| position <= sealed)
        });
    if overdue || is_stranded {
        return fail_over(
            view,
            format!("{to} did not receive the last record of {home} (at {sealed}) in time"),
        );
    }

    keep(format!(
        "{to} has yet to replay the last record of {home} (at {sealed})"
    ))
}
