//! The start of a planned move, and its proof: the target has replayed the sealed primary's last WAL record.

use dujiang_api::operation::{Move, OperationEvent, OperationState};
use dujiang_api::report::ReplicaState;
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

/// Serving → holding, if a move is requested and passes the safety rules.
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
    };

    Some(Decision::Change(Box::new(Change {
        status,
        operations: vec![effect],
    })))
}

/// Sealing → promoting once the target has replayed past the shutdown checkpoint; → electing if the seal failed;
/// → serving if the home has declined it.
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

    if overdue {
        return fail_over(
            view,
            format!("{to} did not receive the last record of {home} (at {sealed}) in time"),
        );
    }

    keep(format!(
        "{to} has yet to replay the last record of {home} (at {sealed})"
    ))
}
