//! The conditions of the archive.

use dujiang_api::{Condition, ConditionStatus};
use dujiang_control_core::conditions::renewed;
use jiff::{SignedDuration, Timestamp};

/// The archive's condition that its last pass copied all finished records from the control store to the repository.
pub(crate) const ARCHIVING: &str = "Archiving";
/// The condition that the current repository holds the records that were removed from the store.
pub(crate) const COMPLETE: &str = "Complete";
/// The archive's condition that the repository survives the loss of a control host, as an S3 bucket does.
pub(crate) const DURABLE: &str = "Durable";
/// The archive's condition that the repository uses S3 Object Lock, and so refuses to delete records before their
/// retention ends.
pub(crate) const LOCKED: &str = "Locked";
/// The archive's condition that the last backup of the control store succeeded and passed its test restore.
pub(crate) const BACKED_UP: &str = "BackedUp";

/// Adds or replaces the condition `kind` in `conditions`. The condition's `since` time is set to `now` only if the
/// condition is new or its status has changed.
pub(crate) fn set(
    conditions: &mut Vec<Condition>,
    kind: &str,
    (status, reason): (ConditionStatus, &str),
    now: Timestamp,
) {
    let new = renewed(conditions, kind, (status, reason.to_owned()), now);
    conditions.retain(|old| old.kind != kind);
    conditions.push(new);
    conditions.sort_by(|left, right| left.kind.cmp(&right.kind));
}

/// Whether `interval` has passed since `since`. Also true if `since` is at least `interval` in the future, so that a
/// timestamp from a wrong clock cannot postpone work for long.
pub(crate) fn has_passed(interval: SignedDuration, since: Timestamp, now: Timestamp) -> bool {
    now.duration_since(since).abs() >= interval
}

pub(crate) fn days(count: u16) -> SignedDuration {
    SignedDuration::from_hours(24 * i64::from(count))
}
