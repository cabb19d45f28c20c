//! Reads and builds the conditions in a resource's status. A condition is identified by its kind, and not by its position.

use dujiang_api::{Condition, ConditionStatus};
use jiff::Timestamp;

/// The condition of this `kind`.
pub fn find<'a>(conditions: &'a [Condition], kind: &str) -> Option<&'a Condition> {
    conditions.iter().find(|condition| condition.kind == kind)
}

/// Whether the condition `kind` has the status `True`. A missing or unknown condition is not met.
pub fn is_met(conditions: &[Condition], kind: &str) -> bool {
    find(conditions, kind).is_some_and(|condition| condition.status == ConditionStatus::True)
}

/// Builds a condition, which keeps its time from `old` while its status is unchanged.
pub fn renewed(
    old: &[Condition],
    kind: &str,
    (status, reason): (ConditionStatus, String),
    now: Timestamp,
) -> Condition {
    let unchanged = find(old, kind).filter(|old| old.status == status);

    Condition {
        kind: kind.to_owned(),
        status,
        reason,
        since: unchanged.map_or(now, |old| old.since),
    }
}

#[cfg(test)]
mod tests {
    use ConditionStatus::{False, True};

    use super::*;

    #[test]
    fn selects_by_kind_and_keeps_the_time_of_an_unchanged_status() {
        let build = |old: &[Condition], kind: &str, status, second| {
            let now = Timestamp::from_second(second).unwrap();
            renewed(old, kind, (status, String::new()), now)
        };
        let old = [
            build(&[], "Ready", False, 1),
            build(&[], "Updated", True, 2),
        ];

        assert!(is_met(&old, "Updated"));
        assert!(!is_met(&old, "Ready") && !is_met(&old, "Missing"));
        assert_eq!(build(&old, "Updated", True, 3).since.as_second(), 2);
        assert_eq!(build(&old, "Updated", False, 3).since.as_second(), 3);
    }
}
