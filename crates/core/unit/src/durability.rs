//! Decides which standbys may acknowledge a unit's commits, and derives the unit's `FullyReplicated` condition from its
//! claims.

use std::collections::{BTreeMap, BTreeSet};

use dujiang_api::protocol::report::StandbyReport;
use dujiang_api::unit::{Durability, FailureDomain, Phase, SyncSet, Unit, UnitSpec, UnitStatus};
use dujiang_api::{Condition, ConditionStatus};
use dujiang_types::DcId;
use jiff::Timestamp;

/// The condition that reports whether all standbys replicate, and all eligible standbys are in the sync set.
pub const FULLY_REPLICATED: &str = "FullyReplicated";

/// Sets the failure domain in effect, and returns whether the unit has changed.
///
/// Without a witness, the loss of the main region takes the control plane with it, so a commit that waited for the other
/// region would cost time and still not keep the unit serving.
pub fn settle_failure_domain(unit: &mut Unit, has_witness: bool) -> bool {
    let before = (unit.spec.failure_domain, unit.status.failure_domain);
    // Version 0.2 has stored its default like a choice.
    if before == (Some(FailureDomain::DataCenter), None) {
        unit.spec.failure_domain = None;
    }

    let placed = unit
        .spec
        .replicas
        .iter()
        .filter_map(|dc| unit.status.placement.get(dc));
    let regions: BTreeSet<_> = placed.map(|placement| &placement.region).collect();
    // A replica between two hosts has no region, and a stand-in is not in its own region.
    let is_unplaced = unit
        .spec
        .replicas
        .iter()
        .any(|dc| !unit.status.placement.contains_key(dc) || unit.status.is_stand_in(dc));
    let spans_regions = regions.len() > 1 || is_unplaced && before.1 == Some(FailureDomain::Region);

    let default = if has_witness && spans_regions && unit.spec.durability == Durability::Synchronous
    {
        FailureDomain::Region
    } else {
        FailureDomain::DataCenter
    };
    unit.status.failure_domain = unit.spec.failure_domain.or(Some(default));
    before != (unit.spec.failure_domain, unit.status.failure_domain)
}

fn is_regional(spec: &UnitSpec, status: &UnitStatus) -> bool {
    spec.failure_domain.or(status.failure_domain) == Some(FailureDomain::Region)
}

/// Whether the replica in `standby` is outside the failure domain of a primary in `home`, and therefore belongs in that
/// primary's sync set. If the failure domain is the region and either region is unknown, the result is false.
pub(crate) fn may_acknowledge(
    spec: &UnitSpec,
    status: &UnitStatus,
    home: &DcId,
    standby: &DcId,
) -> bool {
    if !is_regional(spec, status) {
        return standby != home;
    }

    let region = |dc| status.placement.get(dc).map(|placement| &placement.region);
    region(home)
        .zip(region(standby))
        .is_some_and(|(own, other)| own != other)
}

/// Whether a primary in `home` commits without a standby once the other region is lost, because its own region has no
/// second data center with a replica.
pub(crate) fn may_commit_alone(spec: &UnitSpec, status: &UnitStatus, home: &DcId) -> bool {
    let mut standbys = spec.replicas.iter().filter(|dc| *dc != home);
    is_regional(spec, status)
        && standbys.all(|dc| may_acknowledge(spec, status, home, dc) || status.is_stand_in(dc))
}

/// Determines whether a unit is fully replicated, and gives the reason. Fully replicated means that all eligible
/// standbys are in the sync set, so the loss of one data center neither loses nor blocks commits.
///
/// The result is never too optimistic: the claims show a weaker guarantee before PostgreSQL is reconfigured, and a
/// stronger guarantee only afterwards.
pub fn durability(spec: &UnitSpec, status: &UnitStatus) -> (ConditionStatus, String) {
    if spec.durability == Durability::Asynchronous {
        let reason = if spec.replicas.len() == 1 {
            "the unit has no standby; the loss of its host loses every commit that is not in a backup repository"
        } else {
            "the unit replicates asynchronously"
        };
        return (ConditionStatus::False, reason.to_owned());
    }

    if let Some(interval) = status.open_unverified() {
        return (ConditionStatus::Unknown, interval.to_string());
    }

    let Some(set) = status.desired_set() else {
        return (
            ConditionStatus::Unknown,
            "an election is in progress".to_owned(),
        );
    };

    let own = status
        .claims
        .iter()
        .filter(|claim| claim.epoch == status.epoch);
    let is_eligible = |dc: &DcId| may_acknowledge(spec, status, &status.home, dc);
    if let Some(dc) = own
        .clone()
        .flat_map(|claim| &claim.set.members)
        .find(|dc| !is_eligible(dc))
    {
        let reason = match status.host_in(dc).filter(|_| status.is_stand_in(dc)) {
            Some(host) => format!(
                "{host} stands in for {dc} in the primary's data center; the loss of that data center can lose commits"
            ),
            None => format!(
                "{dc} is in the sync set, but shares the primary's region; the loss of that region can lose commits"
            ),
        };
        return (ConditionStatus::False, reason);
    }

    let missing: Vec<&str> = spec
        .replicas
        .iter()
        .filter(|dc| {
            **dc != status.home && (is_eligible(dc) || !status.placement.contains_key(*dc))
        })
        .filter(|dc| own.clone().any(|claim| !claim.set.members.contains(*dc)))
        .map(DcId::as_str)
        .collect();

    if missing.is_empty() && set.required_acks > 0 {
        let replicas = if is_regional(spec, status) {
            "all replicas in other regions"
        } else {
            "all other replicas"
        };
        return (
            ConditionStatus::True,
            format!("{replicas} are in the sync set"),
        );
    }

    let effect = effect_of(set, status, is_regional(spec, status));
    (
        ConditionStatus::False,
        format!("not in the sync set: {}; {effect}", missing.join(", ")),
    )
}

fn effect_of(set: &SyncSet, status: &UnitStatus, is_regional: bool) -> &'static str {
    if set.required_acks == 0 {
        "acknowledged commits have no second copy"
    } else if set.members.len() < usize::from(set.required_acks) {
        "commits are blocked"
    } else if status.phase == Phase::Serving && is_regional {
        "commits are still in both regions"
    } else if status.phase == Phase::Serving {
        "the loss of one more data center loses nothing, but stops writes"
    } else {
        "the home is changing"
    }
}

/// The state and reason of the [`FULLY_REPLICATED`] condition.
///
/// The claims say nothing about a standby in the primary's region, because such a standby acknowledges no commit. A user who
/// waits for the condition expects that standby to be a target for a move, so the primary's report of `standbys` counts too.
pub(crate) fn replication(
    spec: &UnitSpec,
    status: &UnitStatus,
    standbys: Option<&BTreeMap<DcId, StandbyReport>>,
) -> (ConditionStatus, String) {
    let (state, reason) = durability(spec, status);
    let is_streaming = |dc: &DcId| {
        standbys
            .and_then(|all| all.get(dc))
            .is_some_and(|standby| standby.streaming)
    };
    let lagging = spec.replicas.iter().find(|dc| {
        **dc != status.home && !may_acknowledge(spec, status, &status.home, dc) && !is_streaming(dc)
    });

    match lagging {
        Some(dc) if state == ConditionStatus::True => (
            ConditionStatus::False,
            format!("the replica in {dc} does not replicate; commits are still in both regions"),
        ),
        _ => (state, reason),
    }
}

/// Sets the [`FULLY_REPLICATED`] condition. Its timestamp changes only with its state.
pub(crate) fn set_replication_condition(
    status: &mut UnitStatus,
    (state, reason): (ConditionStatus, String),
    wall: Timestamp,
) {
    let existing = status
        .conditions
        .iter()
        .position(|condition| condition.kind == FULLY_REPLICATED);
    let since = existing
        .map(|index| status.conditions.remove(index))
        .filter(|existing| existing.status == state);
    let since = since.map_or(wall, |existing| existing.since);
    status.conditions.push(Condition {
        kind: FULLY_REPLICATED.to_owned(),
        status: state,
        reason,
        since,
    });
}
