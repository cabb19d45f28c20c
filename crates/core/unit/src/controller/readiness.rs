//! Checks whether a standby is ready to be the target of a move.

use dujiang_api::unit::Phase;
use dujiang_types::DcId;

use super::health::unfit_target;
use crate::safety::{self, Rule, RuleViolation, reject};
use crate::view::View;

/// The safety rule that rejects a move to `to` now, if any.
pub fn move_rejection(view: &View, to: &DcId) -> Option<RuleViolation> {
    not_ready(view, to)
        .map(|reason| reject(Rule::TargetReady, reason))
        .or_else(|| safety::rejection(view, to))
}

fn not_ready(view: &View, to: &DcId) -> Option<String> {
    let spec = &view.unit.spec;
    let status = &view.unit.status;
    if !spec.replicas.contains(to) || status.is_stand_in(to) {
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
    if view.context.in_maintenance.contains(to) {
        return Some(format!("the host of the replica in {to} is in maintenance"));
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

    // A standby in the primary's region is normally not in a regional sync set. The seal proves that it is complete.
    if !in_set && view.may_acknowledge(to) {
        return Some(format!("the replica in {to} is not in the sync set"));
    }
    if status.claims.len() > 1 {
        return Some("the sync set is being changed".to_owned());
    }

    let home = view.fresh(&status.home);
    if let Some(table) = home.and_then(|report| report.unlogged_tables.first()) {
        return Some(format!(
            "the move would empty the unlogged table {table}; wait until the agent has made it logged, or run ALTER TABLE {table} SET LOGGED"
        ));
    }

    unfit_target(view, to)
}
