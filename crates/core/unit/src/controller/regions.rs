//! Decides how a unit commits whose failure domain is the region, while the other region is lost.
//!
//! | The other region | A commit waits for | The claim then proves |
//! |---|---|---|
//! | Streams | A standby there | Either region has every commit |
//! | Is lost, and the home's region has a standby | That standby | Two data centers have every commit |
//! | Is lost, and the home's region has no other replica | Nobody | Nothing without the home |
//! | Is lost, and a [stand-in](crate::stand_in) streams | The stand-in | Two hosts have every commit |
//!
//! Each weaker claim is recorded before it applies, and only the side that has the control store's quorum can record.
//!
//! For example, unit-1 serves in chengdu-1 with the sync set {guiyang-1}, which loses power at 10:00:00. The primary gives
//! up that connection at 10:00:03, and the set becomes {chengdu-2}. When guiyang-1 has caught up again, the set returns to
//! {guiyang-1}.

use dujiang_api::protocol::report::ReplicaState;
use dujiang_api::unit::{FailureDomain, Phase, SyncSet};
use dujiang_types::DcId;

use crate::durability::may_commit_alone;
use crate::view::{ControllerState, View};

/// Whether the sync set should consist of the standbys in the home's own region, because no standby in the other region
/// is `ready` to acknowledge commits. `current` is the newest set.
pub(super) fn falls_back(
    view: &View,
    memory: &ControllerState,
    current: &SyncSet,
    is_ready: impl Fn(&DcId) -> bool,
) -> bool {
    let mut remote = view
        .others()
        .filter(|dc| view.may_acknowledge(dc) && !view.is_evicting(dc));
    // After a promotion, every standby has to connect first.
    let patience_ms = if view.unit.status.phase == Phase::Serving {
        view.timing.fresh_ms
    } else {
        view.timing.member_lost_ms
    };
    let has_fallen_back =
        current.required_acks == 0 || current.members.iter().any(|dc| !view.may_acknowledge(dc));
    let is_lost = |dc: &DcId| {
        !is_streaming(view, dc)
            && (memory.is_silent(view, dc) || memory.lost_for_ms(dc, view.now_ms) > patience_ms)
    };

    view.unit.failure_domain() == FailureDomain::Region
        && remote.all(|dc| !is_ready(dc) && (has_fallen_back || is_lost(dc)))
}

/// Whether the primary should commit without a standby, because all its standbys are in a region that is lost or cut off.
/// A standby that is being repaired does not count as lost: commits wait for it, as with any failure domain.
pub(super) fn commits_alone(view: &View, memory: &ControllerState) -> bool {
    let status = &view.unit.status;
    let is_cut_off = |dc: &DcId| {
        let is_waiting = view.fresh(dc).is_some_and(|report| {
            report.error.is_none()
                && matches!(&report.state, ReplicaState::Following { from, streaming: false, .. } if *from == status.home)
        });
        is_waiting && memory.lost_for_ms(dc, view.now_ms) > view.timing.member_lost_ms
    };

    status.phase != Phase::Initializing
        && may_commit_alone(&view.unit.spec, status, &status.home)
        && view.others().all(|dc| {
            view.is_leaving_stand_in(dc)
                || !is_streaming(view, dc) && (memory.is_silent(view, dc) || is_cut_off(dc))
        })
}

fn is_streaming(view: &View, dc: &DcId) -> bool {
    let standby = view.home_standbys().and_then(|standbys| standbys.get(dc));
    standby.is_some_and(|standby| standby.streaming)
}
