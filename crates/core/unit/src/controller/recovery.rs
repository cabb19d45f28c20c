//! Decides how one unit recovers after operators have declared some hosts lost, for example a whole region.
//!
//! The automatic failover waits for as long as a missing replica might hold an acknowledged commit. Once operators have
//! given up those hosts, the recovery calls [`next_recovery`] repeatedly and carries out each step.
//!
//! For example, unit-1 serves in chengdu-1, and the region chengdu is lost with chengdu-1 and chengdu-2. The first step
//! is [`Recovery::ForcePromote`] of guiyang-1. That primary has no standby, so the next step is
//! [`Recovery::SuspendSync`]. When guiyang-1 acknowledges commits alone, the result is [`Recovery::Complete`].

use std::collections::BTreeSet;

use dujiang_api::protocol::report::{DataState, ReplicaState};
use dujiang_api::unit::Phase;
use dujiang_types::{DcId, HostId};

use super::failover::check_force_promote;
use super::health::is_unusable;
use super::suspension::check_suspend_sync;
use crate::durability::may_commit_alone;
use crate::view::View;

/// The next step in the recovery of one unit, after operators have declared some hosts lost.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Recovery {
    /// The unit acknowledges commits again, or was not affected by the loss.
    Complete,
    /// No recovery step can be started now, because the unit's controller or an agent must act first.
    Wait,
    /// The surviving replica in this data center, which is the most advanced, must be promoted without proof.
    ForcePromote(DcId),
    /// Synchronous replication must be suspended, because no surviving standby can acknowledge the primary's commits.
    SuspendSync,
    /// Operators must restore the unit from a backup, or choose the replica to promote. The text gives the reason.
    Manual(&'static str),
}

/// Decides the next step in a unit's recovery from the loss of the hosts in `lost`. The recovery waits for a silent
/// replica on any other host, because that replica may hold more commits.
pub fn next_recovery(view: &View, lost: &BTreeSet<HostId>) -> Recovery {
    let status = &view.unit.status;
    let replicas = &view.unit.spec.replicas;
    let is_lost = |dc: &DcId| {
        view.fresh(dc).is_none() && status.host_in(dc).is_none_or(|host| lost.contains(host))
    };
    let survivors: Vec<&DcId> = replicas.iter().filter(|dc| !is_lost(dc)).collect();

    let is_electing = matches!(status.phase, Phase::Electing | Phase::Promoting { .. });
    let is_unused = status.phase == Phase::Initializing || view.unit.metadata.deleted_at.is_some();
    if is_unused || survivors.len() == replicas.len() && !is_electing {
        return Recovery::Complete;
    }
    if survivors.is_empty() {
        return Recovery::Manual("no replica survived; restore it from a backup");
    }

    if let Some(ReplicaState::Primary {
        epoch,
        confirmed: Some(set),
        ..
    }) = view.fresh(&status.home).map(|report| &report.state)
        && *epoch == status.epoch
        && status.phase == Phase::Serving
        && set.members.iter().filter(|dc| !is_lost(dc)).count() >= usize::from(set.required_acks)
    {
        return Recovery::Complete;
    }

    if survivors.iter().any(|dc| view.fresh(dc).is_none()) {
        return Recovery::Wait;
    }
    if survivors == [&status.home] && check_suspend_sync(view).is_ok() {
        let is_automatic = may_commit_alone(&view.unit.spec, status, &status.home);
        return if is_automatic {
            Recovery::Wait
        } else {
            Recovery::SuspendSync
        };
    }

    choose_promotion(view, &survivors)
}

fn choose_promotion(view: &View, survivors: &[&DcId]) -> Recovery {
    let candidates: Vec<_> = survivors
        .iter()
        .filter_map(|dc| Some((*dc, view.fresh(dc)?)))
        .filter(|(_, report)| !is_unusable(report))
        .collect();

    // The latest primary has everything that its standbys have.
    let latest = candidates.iter().map(|(_, report)| report.epoch_seen).max();
    let primary = candidates.iter().find(|(_, report)| {
        report.data
            == DataState::Present {
                primary_epoch: latest,
            }
    });
    let best = primary.or_else(|| candidates.iter().max_by_key(|(_, report)| report.position));

    let Some((to, _)) = best.filter(|(to, _)| check_force_promote(view, to).is_ok()) else {
        return Recovery::Wait;
    };

    let is_comparable = candidates
        .iter()
        .all(|(_, report)| report.position.is_some());
    if primary.is_some() || candidates.len() == 1 || is_comparable {
        Recovery::ForcePromote(DcId::clone(to))
    } else {
        Recovery::Manual(
            "a survivor's WAL position is unknown; choose one with `dujiang unit force-promote`",
        )
    }
}
