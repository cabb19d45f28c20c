//! The conditions that a unit has only while something is wrong with its database.

use dujiang_api::unit::Unit;
use dujiang_api::{Condition, ConditionStatus};
use dujiang_control_core::Cluster;
use dujiang_control_core::error::ApiResult;
use jiff::Timestamp;

/// The reason of a unit's condition, if it has that.
pub(crate) fn fault<'a>(unit: &'a Unit, kind: &str) -> Option<&'a str> {
    let conditions = &unit.status.conditions;
    let condition = conditions.iter().find(|condition| condition.kind == kind)?;
    Some(&condition.reason)
}

/// Sets a condition to `False` for a reason, or removes it. Writes only a change.
pub async fn set_fault(
    cluster: &Cluster,
    unit: &Unit,
    kind: &str,
    reason: Option<&str>,
) -> ApiResult<()> {
    if fault(unit, kind) == reason {
        return Ok(());
    }

    let mut unit = unit.clone();
    replace_fault(&mut unit, kind, reason, cluster.now());
    cluster.save(unit).await.map(drop)
}

/// Like [`set_fault`], for a record that the caller saves.
pub(crate) fn replace_fault(unit: &mut Unit, kind: &str, reason: Option<&str>, since: Timestamp) {
    let conditions = &mut unit.status.conditions;
    conditions.retain(|condition| condition.kind != kind);
    conditions.extend(reason.map(|reason| Condition {
        kind: kind.to_owned(),
        status: ConditionStatus::False,
        reason: reason.to_owned(),
        since,
    }));
}

/// The reason of the condition `Reconciled` for a number of open discrepancies.
pub(crate) fn unresolved_reason(count: u64) -> Option<String> {
    (count > 0).then(|| {
        format!("discrepancies from a restore or a promotion without proof await a correction: {count}; the application may refuse writes; follow the runbook RestoreUnresolved")
    })
}
