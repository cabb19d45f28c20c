//! Decides when the standbys alone have silenced a primary, so that an election need not wait for the primary's long lease.
//!
//! A primary commits only with its sync set, and its clients pass reads on only under a
//! [read lease](dujiang_types::read_lease), which such a commit renews. Once the sync set has detached, the primary is
//! therefore harmless after one read lease, even if it still runs.
//!
//! For example, the processes of chengdu-1 are killed at 10:00:00.00. Both standbys lose their connections, and are refused
//! a new one, so an election begins at 10:00:00.05. The standbys have detached at 10:00:00.15, and the winner is promoted
//! at 10:00:00.47. The refusals only start the election, because a firewall can send them too.

use dujiang_api::protocol::report::{ReplicaReport, ReplicaState};
use dujiang_api::unit::Claim;
use dujiang_types::DcId;

use crate::election::quorum;
use crate::view::View;

/// Whether the home's server refuses enough standbys for an election, and no standby still streams.
pub(crate) fn home_refuses_standbys(view: &View) -> bool {
    let status = &view.unit.status;
    let streams = |report: &ReplicaReport| {
        matches!(
            report.state,
            ReplicaState::Following {
                streaming: true,
                ..
            }
        )
    };
    let is_refused = |report: &ReplicaReport| {
        let follows_home = matches!(&report.state, ReplicaState::Following { from, epoch, .. }
            if *from == status.home && *epoch == status.epoch);
        follows_home && report.health.is_refused_by_upstream
    };

    let reports = || view.others().filter_map(|dc| view.fresh(dc));
    reports().any(is_refused)
        && !reports().any(streams)
        && is_silenced_by(view, |dc| view.fresh(dc).is_some_and(is_refused))
}

/// Whether so many standbys have detached for the current election that the home can get no confirmation.
pub(crate) fn standbys_have_detached(view: &View) -> bool {
    let detached = view.detached();
    is_silenced_by(view, |dc| detached.contains_key(dc))
}

/// Whether the home can neither commit nor renew a read lease without the standbys for which `has_left` is true.
fn is_silenced_by(view: &View, has_left: impl Fn(&DcId) -> bool) -> bool {
    let status = &view.unit.status;
    let Some(newest) = status
        .claims
        .last()
        .filter(|claim| claim.primary == status.home)
    else {
        return false;
    };

    // The report can be old, because a primary never loses its read leases.
    let has_read_leases = view.reports.get(&status.home).is_some_and(|latest| {
        matches!(latest.report.state, ReplicaState::Primary { epoch, .. } if epoch == newest.epoch)
            && latest.report.health.has_read_leases
    });
    let is_blocked = |claim: &Claim| {
        let left = claim.set.members.iter().filter(|dc| has_left(dc));
        claim.set.required_acks > 0 && left.count() >= quorum(claim)
    };

    let mut own = status
        .claims
        .iter()
        .filter(|claim| claim.epoch == newest.epoch);
    has_read_leases && status.open_unverified().is_none() && own.all(is_blocked)
}
