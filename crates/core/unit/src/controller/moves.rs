//! The start of a planned move, and its proof: the target has replayed the sealed primary's last WAL record.

use dujiang_api::operation::{Move, OperationEvent, OperationState};
use dujiang_api::report::ReplicaState;
use dujiang_api::unit::{Phase, UnitStatus};
use dujiang_api::{DcId, OperationId};

use super::change::{Change, Decision, Effect, change, keep};
use super::cutover::abort;
use super::failover::fail_over;
use super::health::unfit_target;
use super::promotion::{Proof, promote};
use crate::safety::{self, Rule, RuleViolation, reject};
use crate::view::{ControllerState, View};

/// The safety rule that rejects a move to `to` now, if any.
pub fn move_rejection(view: &View, to: &DcId) -> Option<RuleViolation> {
    not_ready(view, to)
        .map(|reason| reject(Rule::TargetReady, reason))
        .or_else(|| safety::rejection(view, to))
}

fn not_ready(view: &View, to: &DcId) -> Option<String> {
    let spec = &view.unit.spec;
    let status = &view.unit.status;
    if !spec.replicas.contains(to) {
        return Some(format!("{to} holds no replica of the unit"));
    }
    if status.home == *to {
        return Some(format!("the unit's home is already {to}"));
    }
    if status.phase != Phase::Serving {
        return Some(format!("the unit is {}", status.phase));
    }
    if status.handover().is_some() {
        return Some("the unit is handing over slots".to_owned());
    }

    let Some(standbys) = view.home_standbys() else {
        return Some(format!("no primary is reporting from {}", status.home));
    };

    match standbys.get(to) {
        Some(standby)
            if standby.streaming && standby.lag_bytes <= view.timing.join_lag_bytes_max => {}
        Some(standby) if !standby.streaming => {
            return Some(format!("the replica in {to} is still catching up"));
        }
        Some(standby) => {
            return Some(format!(
                "the replica in {to} lags by {} bytes",
                standby.lag_bytes
            ));
        }
        None => {
            return Some(format!(
                "the replica in {to} is not connected to its primary"
            ));
        }
    }

    let in_set = status
        .desired_set()
        .is_some_and(|set| set.required_acks == 0 || set.members.contains(to));
    if view.is_evicting(to) {
        return Some(format!("the replica in {to} is moving to another host"));
    }

    // A standby in the primary's region is never in a regional sync set. The seal proves that it is complete.
    if !in_set && view.may_acknowledge(to) {
        return Some(format!("the replica in {to} is not in the sync set"));
    }
    if status.claims.len() > 1 {
        return Some("the sync set is being changed".to_owned());
    }

    unfit_target(view, to)
}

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
        return abort(view, &cause);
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
