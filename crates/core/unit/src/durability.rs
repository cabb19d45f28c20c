//! Derives a unit's `FullyReplicated` condition from its claims.

use dujiang_api::unit::{Durability, Phase, SyncSet, UnitSpec, UnitStatus};
use dujiang_api::{Condition, ConditionStatus, DcId};
use jiff::Timestamp;

/// The condition that reports whether all standbys are in the sync set.
pub const FULLY_REPLICATED: &str = "FullyReplicated";

/// Whether all standbys are in the sync set, so that losing one data center neither loses nor blocks commits,
/// with the reason. Claims are written before PostgreSQL relaxes the set and after it tightens it, so the
/// result is never too optimistic.
pub fn durability(spec: &UnitSpec, status: &UnitStatus) -> (ConditionStatus, String) {
    if spec.durability == Durability::Asynchronous {
        return (ConditionStatus::False, "the unit replicates asynchronously".to_owned());
    }
    if let Some(interval) = status.open_unverified() {
        return (ConditionStatus::Unknown, interval.to_string());
    }
    let Some(set) = status.desired_set() else {
        return (ConditionStatus::Unknown, "an election is in progress".to_owned());
    };
    let own = status.claims.iter().filter(|claim| claim.epoch == status.epoch);
    let missing: Vec<&str> = spec
        .replicas
        .iter()
        .filter(|dc| **dc != status.home && own.clone().any(|claim| !claim.set.members.contains(*dc)))
        .map(DcId::as_str)
        .collect();
    if missing.is_empty() && set.required_acks > 0 {
        return (ConditionStatus::True, "all other replicas are in the sync set".to_owned());
    }
    let effect = effect_of(set, status);
    (ConditionStatus::False, format!("not in the sync set: {}; {effect}", missing.join(", ")))
}

fn effect_of(set: &SyncSet, status: &UnitStatus) -> &'static str {
    if set.required_acks == 0 {
        "acknowledged commits have no second copy"
    } else if set.members.len() < usize::from(set.required_acks) {
        "commits are blocked"
    } else if status.phase == Phase::Serving {
        "the loss of one more data center loses nothing, but stops writes"
    } else {
        "the home is changing"
    }
}

/// Sets the [`FULLY_REPLICATED`] condition. Its timestamp changes only with its state.
pub(crate) fn set_replication_condition(spec: &UnitSpec, status: &mut UnitStatus, wall: Timestamp) {
    let (state, reason) = durability(spec, status);
    let existing = status.conditions.iter().position(|condition| condition.kind == FULLY_REPLICATED);
    let since =
        existing.map(|index| status.conditions.remove(index)).filter(|existing| existing.status == state);
    let since = since.map_or(wall, |existing| existing.since);
    status.conditions.push(Condition { kind: FULLY_REPLICATED.to_owned(), status: state, reason, since });
}
