//! Suspends synchronous replication for a primary that has lost all its standbys.
//!
//! Without a standby, synchronous commits block indefinitely. A suspension trades durability for availability, so it
//! needs four-eyes approval. The suspension ends automatically as soon as a standby streams again (see `sync_set`).
//!
//! For example, unit-1 serves in guiyang-1 when chengdu-1 and chengdu-2 are lost at 10:00. At 10:10 operators suspend
//! synchronous replication, and guiyang-1 acknowledges commits alone. At 14:00 chengdu-2 has caught up and joins the
//! sync set, so commits wait for a standby again.

use dujiang_api::unit::{Claim, Durability, Phase, SyncSet, Unit, UnitStatus};

use crate::safety::{Rule, RuleViolation, reject};
use crate::view::{View, streaming_of};

/// Checks that operators may let a unit's primary acknowledge commits without a standby. This is allowed only if the
/// unit replicates synchronously, its primary reports, and no standby is streaming. The text in `Ok` explains
/// why commits are blocked.
pub fn check_suspend_sync(view: &View) -> Result<String, RuleViolation> {
    let status = &view.unit.status;
    let home = &status.home;
    let rejected = |rule, reason: String| Err(reject(rule, reason));
    if view.unit.spec.durability == Durability::Asynchronous {
        let reason = "the unit replicates asynchronously".to_owned();
        return rejected(Rule::OneOperation, reason);
    }

    if !matches!(status.phase, Phase::Serving | Phase::Promoting { .. }) {
        return rejected(Rule::OneOperation, format!("the unit is {}", status.phase));
    }

    let Some(standbys) = view.home_standbys() else {
        return rejected(
            Rule::TargetReady,
            format!("no primary is reporting from {home}"),
        );
    };

    if status
        .desired_set()
        .is_none_or(|set| set.required_acks == 0)
    {
        return rejected(
            Rule::OneOperation,
            format!("synchronous replication is already suspended in {home}"),
        );
    }

    if let Some(other) = streaming_of(standbys).first() {
        return rejected(
            Rule::NothingLost,
            format!("{other} streams from {home}, so commits are not blocked"),
        );
    }

    Ok(format!(
        "no other replica streams from {home}, so commits are blocked"
    ))
}

/// Returns the unit's status with synchronous replication suspended by operators.
pub fn suspend_sync(unit: &Unit) -> UnitStatus {
    let home = &unit.status.home;
    UnitStatus {
        reason: format!("operators suspended synchronous replication in {home}"),
        ..without_standby(&unit.status)
    }
}

/// Adds a claim that requires no acknowledgements. The claim is stored before PostgreSQL is reconfigured.
pub(super) fn without_standby(status: &UnitStatus) -> UnitStatus {
    let mut status = status.clone();
    status.claims.push(Claim {
        epoch: status.epoch,
        primary: status.home.clone(),
        set: SyncSet {
            members: [].into(),
            required_acks: 0,
        },
    });
    status
}
