//! Keeps an application away from a primary whose libraries do not match the data.
//!
//! A standby may have another collation library than its primary, because hosts are upgraded one by one. If only such a
//! standby holds every commit, an election must promote it. The same transition then closes the unit, so that no request
//! uses an index in the wrong order. The workflow `reindex-database` repairs the indexes and reopens the unit.

use dujiang_api::postgres::dependency::DataDependency;
use dujiang_api::unit::{Closure, UnitStatus};
use dujiang_types::DcId;

use super::change::{Decision, change_within_phase};
use super::closure;
use crate::view::View;

/// The stable code that begins the reason of a closure for mismatched libraries. The code is also the name of the alert
/// and of its runbook.
const CODE: &str = "VersionMismatch";

/// Whether a unit was closed because its primary's libraries do not match the data.
pub fn is_cause_of(closure: &Closure) -> bool {
    closure.reason.starts_with(CODE)
}

/// Builds the message that explains why a unit with mismatched libraries stays closed: its reindex `operation` has
/// failed or was cancelled because of `cause`. The message tells the operator how to retry.
pub fn failed_reason(unit: &str, operation: &str, cause: &str) -> String {
    format!(
        "{CODE}: the reindex has failed ({operation}): {cause}. Nothing retries it: the unit stays closed until an operator corrects the cause and runs `dujiang db reindex {unit}`"
    )
}

/// Builds the message that explains why a unit with mismatched libraries is closed while the reindex `operation` runs,
/// after an earlier reindex has failed.
pub fn retry_reason(operation: &str) -> String {
    format!(
        "{CODE}: the unit reopens when its reindex succeeds; see `dujiang operation watch {operation}`"
    )
}

/// Whether a unit is closed because the reindex for its mismatched libraries has failed; see [`failed_reason`]. Nothing
/// retries that reindex, so an operator must act.
pub fn has_failed(closure: &Closure) -> bool {
    let detail = closure.reason.strip_prefix(CODE);
    detail.is_some_and(|detail| detail.starts_with(": the reindex has failed"))
}

/// Finds a collation or extension whose version would not match the data if the replica in `dc` were the primary.
///
/// Old reports count too, because the home no longer reports during a failover.
pub fn find(view: &View, dc: &DcId) -> Option<DataDependency> {
    let reported = |dc: &DcId| match view.reports.get(dc) {
        Some(seen) => seen.report.health.dependencies.as_slice(),
        None => &[],
    };
    let primary = reported(&view.unit.status.home);

    match primary.iter().find(|entry| entry.is_mismatched()) {
        Some(dependency) => Some(dependency.clone()),
        None => DataDependency::changes(primary, reported(dc)).pop(),
    }
}

/// Marks the unit as closed in `status` if its home has another version of a collation library or an extension than the
/// data was written with. The closure keeps requests away from indexes that could miss rows, until a reindex succeeds.
pub fn close_if_found(view: &View, status: &mut UnitStatus) {
    let Some(dependency) = find(view, &status.home) else {
        return;
    };

    let reason = format!(
        "{CODE}: in {}, {dependency}; the unit reopens when `dujiang db reindex {}` succeeds, which starts automatically",
        status.home,
        view.unit.name()
    );
    let closed = Closure {
        reason,
        operation: None,
        since: view.wall,
    };
    closure::close(status, closed);
}

/// Returns the decision to close a serving unit whose primary reports another version of a collation library or an
/// extension than the data needs, for example after an upgrade of its host. `None` if there is no such report, or the
/// unit is already closed.
pub(super) fn close_serving_unit(view: &View) -> Option<Decision> {
    if view.unit.status.closed.is_some() {
        return None;
    }

    // The primary must be reporting, so that this change never delays the other reactions to its loss.
    view.fresh(&view.unit.status.home)?;
    find(view, &view.unit.status.home)?;

    let mut status = view.unit.status.clone();
    close_if_found(view, &mut status);
    let reason = status.reason.clone();
    Some(change_within_phase(status, reason))
}
