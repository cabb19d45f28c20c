//! Changes the sync set of a running primary, as standbys are lost and return.
//!
//! An election relies on the record to know which standbys may have acknowledged a commit, but the record and
//! PostgreSQL cannot change at the same instant. A change therefore has three steps:
//!
//! 1. The controller adds a claim with the new set, and keeps the claim with the old set. An election must prove both.
//! 2. The primary's agent applies the new set, and confirms that it is in force.
//! 3. The controller drops the old claim.
//!
//! For example, unit-1 serves in chengdu-1 with the sync set {chengdu-2, guiyang-1}. guiyang-1 stops streaming at
//! 10:00:00. After 10:00:05 (profile `fast`), the set becomes {chengdu-2}. From then on chengdu-2 acknowledges every
//! commit, so an election can promote chengdu-2 without hearing from guiyang-1.

use std::collections::BTreeSet;

use dujiang_api::protocol::report::ReplicaState;
use dujiang_api::unit::{Claim, SyncSet};
use dujiang_types::DcId;

use super::change::{Decision, change_within_phase};
use super::promotion::required_acks;
use super::regions;
use super::suspension::without_standby;
use crate::view::{ControllerState, View, streaming_of};

/// Decides the next change of the sync set, if any. Standbys that have caught up join the set. Members leave if they
/// have not streamed for `member_lost_ms` or are being evicted. The old and the new set both stay in the record until
/// the primary confirms the new set.
pub(super) fn reconfigure(view: &View, memory: &ControllerState) -> Option<Decision> {
    let status = &view.unit.status;
    let standbys = view.home_standbys()?;
    let own = status
        .claims
        .iter()
        .filter(|claim| claim.epoch == status.epoch)
        .count();
    let current = status.desired_set()?.clone();
    let streaming = streaming_of(standbys);
    let confirmable = |members: &BTreeSet<DcId>| {
        streaming.intersection(members).count() >= usize::from(current.required_acks)
    };

    // If the standbys needed to confirm the new set are lost, another set with the streaming standbys is
    // added. Otherwise the unit would block although a standby is available.
    if own > 1 && (confirmable(&current.members) || confirmed(view, &current)) {
        return finish_reconfiguration(view, own, &current);
    }

    // Suspended synchronous replication resumes as soon as a standby is available.
    let need = required_acks(view);
    if current.required_acks == 0 && (need == 0 || own > 1) {
        return None;
    }

    if current.required_acks > 0 && regions::commits_alone(view, memory) {
        let reason = format!("the other region is lost, so {} commits alone", status.home);
        return Some(change_within_phase(without_standby(status), reason));
    }

    let is_ready = |dc: &DcId| {
        // The primary's report may predate the release of a replica's host.
        let is_placed = view.unit.spec.replicas.contains(dc)
            && status.placement.contains_key(dc)
            && !view.is_leaving_stand_in(dc);
        let lag_bytes = standbys.get(dc).map(|standby| standby.lag_bytes);
        is_placed && streaming.contains(dc) && lag_bytes <= Some(view.timing.join_lag_bytes_max)
    };
    let falls_back = regions::falls_back(view, memory, &current, is_ready);
    let is_wanted = |dc: &DcId| view.may_acknowledge(dc) != falls_back;

    let mut members = current.members.clone();
    members.extend(
        streaming
            .iter()
            .filter(|dc| is_ready(dc) && is_wanted(dc))
            .cloned(),
    );

    // Members leave only while enough others stream. Otherwise the record keeps naming the replicas that hold
    // the commits, and writes block.
    if own == 1 && confirmable(&members) {
        members.retain(|dc| memory.lost_for_ms(dc, view.now_ms) <= view.timing.member_lost_ms);
        let mut staying = members.clone();
        staying.retain(|dc| is_wanted(dc) && !view.is_evicting(dc));
        if streaming.intersection(&staying).count() >= usize::from(need) {
            members = staying;
        }
    }

    if members == current.members {
        return None;
    }

    let list = members
        .iter()
        .map(DcId::as_str)
        .collect::<Vec<_>>()
        .join(", ");
    let reason = format!("the sync set becomes {{{list}}}");
    let mut status = status.clone();
    let set = SyncSet {
        members,
        required_acks: need,
    };
    status.claims.push(Claim {
        epoch: status.epoch,
        primary: status.home.clone(),
        set,
    });

    Some(change_within_phase(status, reason))
}

/// Decides to remove the placement of one replica that is being evicted or is no longer in the spec, which frees its
/// host. `None` if there is no such replica, if an election could still need its data, or if the primary is not
/// reporting.
pub(super) fn release_host(view: &View) -> Option<Decision> {
    view.home_standbys()?;
    let mut status = view.unit.status.clone();
    // A stand-in keeps its host until it has another, because a replica without a host is in no region.
    let is_leaving = |dc: &&DcId| {
        view.is_evicting(dc) && !view.is_leaving_stand_in(dc)
            || !view.unit.spec.replicas.contains(*dc)
    };
    let dc = view
        .unit
        .status
        .placement
        .keys()
        .filter(is_leaving)
        .find(|dc| !status.is_claimed(dc))?;

    let host = status.placement.remove(dc)?.host;
    Some(change_within_phase(
        status,
        format!("the replica in {dc} has left {host}"),
    ))
}

/// True if the primary's fresh report confirms that the sync set `set` is in force.
fn confirmed(view: &View, set: &SyncSet) -> bool {
    let state = view
        .fresh(&view.unit.status.home)
        .map(|report| &report.state);
    matches!(state, Some(ReplicaState::Primary { confirmed: Some(confirmed), .. }) if confirmed == set)
}

/// Drops the older claims of the current epoch, once the primary has confirmed the newest sync set. `own` is the number
/// of claims of the current epoch.
fn finish_reconfiguration(view: &View, own: usize, current: &SyncSet) -> Option<Decision> {
    let status = &view.unit.status;
    if !confirmed(view, current) {
        return None;
    }

    let mut status = status.clone();
    let first_own = status.claims.len() - own;
    status.claims.drain(first_own..status.claims.len() - 1);

    let list = current
        .members
        .iter()
        .map(DcId::as_str)
        .collect::<Vec<_>>()
        .join(", ");
    Some(change_within_phase(
        status,
        format!("the sync set is {{{list}}}"),
    ))
}
