//! Gives a unit that commits alone a second replica on another host of the surviving data center.
//!
//! The *stand-in* borrows the name of a lost replica, so claims and elections treat it like any standby. The unit's home is
//! always a real data center: a stand-in that wins an election trades names with the replica of its data center.
//!
//! For example, Chengdu is lost, and unit-1 commits alone on guiyang-1a. A minute later, the replica "chengdu-2" is cloned to
//! guiyang-1b, and joins the sync set. When Chengdu is back, chengdu-1 replaces the stand-in in the sync set, and the replica
//! "chengdu-2" returns to a host in chengdu-2.

use dujiang_api::unit::{Durability, FailureDomain, Phase, Unit, UnitStatus, UnverifiedInterval};
use dujiang_types::{DcId, HostId};

/// What the control plane knows of a host, or of the best host of a data center.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Presence {
    /// Silent for so long that a copy of a database is worth its cost.
    Lost,
    /// Silent for a shorter time.
    Silent,
    /// Reporting.
    Reporting,
}

/// The next change of a unit's placement.
#[derive(Debug, Clone, PartialEq, Eq)]
#[allow(missing_docs, reason = "the variants describe their fields")]
pub enum Step {
    /// Give `replica`, which no claim names, a new host in `dc`.
    Place { replica: DcId, dc: DcId },
    /// Ask the stand-in `replica` to leave the sync set, or withdraw that request.
    SetEvicting { replica: DcId, is_evicting: bool },
}

/// Decides whether `unit` should get, replace or give up a stand-in.
pub fn next(
    unit: &Unit,
    data_center: impl Fn(&DcId) -> Presence,
    host: impl Fn(&HostId) -> Presence,
) -> Option<Step> {
    let status = &unit.status;
    // A unit and its shadow must stay on the same hosts.
    if status.phase != Phase::Serving || status.link().is_some() {
        return None;
    }

    let mut placements = status.placement.iter();
    let Some((name, placement)) = placements.find(|(name, _)| status.is_stand_in(name)) else {
        return first_stand_in(unit, data_center);
    };

    let replica = name.clone();
    let is_back = data_center(name) == Presence::Reporting;
    if !status.is_claimed(name) && (is_back || host(&placement.host) == Presence::Lost) {
        let dc = if is_back {
            name
        } else {
            status.location_of(name)
        };
        let dc = dc.clone();
        return Some(Step::Place { replica, dc });
    }

    // A returning standby takes over by itself, and without a moment in which commits have one copy.
    let awaits_successor = status.is_in_home_region(name)
        && status.placement.iter().any(|(other, placement)| {
            !status.is_in_home_region(other) && host(&placement.host) == Presence::Reporting
        });
    let is_evicting = is_back && !awaits_successor;
    (is_evicting != placement.evicting).then_some(Step::SetEvicting {
        replica,
        is_evicting,
    })
}

fn first_stand_in(unit: &Unit, data_center: impl Fn(&DcId) -> Presence) -> Option<Step> {
    let status = &unit.status;
    let others = || unit.spec.replicas.iter().filter(|dc| **dc != status.home);
    let is_alone = unit.spec.durability == Durability::Synchronous
        && unit.failure_domain() == FailureDomain::Region
        && matches!(status.claims.as_slice(), [claim] if claim.set.members.is_empty())
        && others().all(|dc| data_center(dc) == Presence::Lost);
    // The lost replicas may have the only record of lost commits.
    let mut intervals = status.unverified.iter();
    if !is_alone || intervals.any(UnverifiedInterval::is_unacknowledged_loss) {
        return None;
    }

    // The replica that lends its name must be cloned again, which would delay the failback of the preferred home.
    let replica = others().min_by_key(|dc| **dc == unit.spec.home)?.clone();
    let dc = status.home.clone();
    Some(Step::Place { replica, dc })
}

/// If the home of `status` is a stand-in, exchanges its name with that of the replica in the same data center.
pub(crate) fn take_over(status: &mut UnitStatus) {
    let (borrowed, real) = (
        status.home.clone(),
        status.location_of(&status.home).clone(),
    );
    if borrowed == real {
        return;
    }

    let rename = |name: &DcId| match name {
        name if *name == borrowed => real.clone(),
        name if *name == real => borrowed.clone(),
        name => name.clone(),
    };
    for claim in &mut status.claims {
        claim.primary = rename(&claim.primary);
        claim.set.members = claim.set.members.iter().map(rename).collect();
    }
    for interval in &mut status.unverified {
        interval.dc = rename(&interval.dc);
    }

    for (name, mut placement) in std::mem::take(&mut status.placement) {
        if name == borrowed {
            (placement.stands_in_at, placement.evicting) = (None, false);
        } else if name == real {
            placement.stands_in_at = Some(real.clone());
        }
        status.placement.insert(rename(&name), placement);
    }
    // The request names a replica, and could otherwise destroy the wrong one.
    status.rebuild = None;
    status.home = real;
}
