//! Decides when a replica may be rebuilt, which replaces its data by a fresh copy from the primary.
//!
//! The agent applies these rules to damaged replicas, and the control plane applies them to operators' requests.

use dujiang_api::postgres::health::{RebuildRequest, ReplicaHealth};
use dujiang_api::unit::{Phase, Unit};
use dujiang_types::DcId;

/// The number of rebuilds of a replica within an hour after which automatic rebuilds are suspended. So many rebuilds
/// show that a fresh copy does not remove the cause.
pub const REBUILDS_PER_HOUR_MAX: usize = 3;

/// Returns the reason, with a remedy, why the replica in `dc` must not be rebuilt: the replica is the primary, or may
/// hold the only copy of a commit. `None` if the home provably holds every acknowledged commit that the replica holds.
pub fn irreplaceable(unit: &Unit, dc: &DcId, health: &ReplicaHealth) -> Option<String> {
    let name = &unit.metadata.name;
    let status = &unit.status;
    if matches!(status.phase, Phase::Electing | Phase::Sealing { .. }) {
        return Some(format!(
            "{name} has no primary, so {dc} may hold the only copy of a commit; bring the other replicas back, repair \
             the files, or accept possible loss with `dujiang unit force-promote {name} --dc DC --request`"
        ));
    }

    if status.home == *dc {
        return Some(format!(
            "{dc} is the primary of {name}; run `dujiang move {name} --to DC` first"
        ));
    }

    // The primary of an epoch writes timeline epoch + 1.
    let forced = status
        .unproven_epoch
        .filter(|epoch| u64::from(health.timeline) <= epoch.0)?;
    Some(format!(
        "{dc} has not rejoined since the forced promotion of epoch {forced} and may hold the only copy of a commit; \
         repair the files, or move its pgdata directory to safe storage to have it copied from the primary"
    ))
}

/// Returns the reason, with a remedy, why the damaged replica in `dc` is not rebuilt automatically. `None` if an
/// automatic rebuild is allowed.
pub fn automatic_blocker(unit: &Unit, dc: &DcId, health: &ReplicaHealth) -> Option<String> {
    let last_standby = || {
        let set = unit
            .status
            .desired_set()
            .filter(|set| set.members.contains(dc))?;
        (health.replay.is_some() && set.members.len() <= usize::from(set.required_acks)).then(|| {
            format!(
                "{dc} is the last synchronous standby and still runs; bring back another standby, or accept that writes \
                 stop during `dujiang db rebuild {} --dc {dc}`",
                unit.metadata.name
            )
        })
    };
    irreplaceable(unit, dc, health).or_else(last_standby).or_else(|| {
        (health.recent_rebuilds >= REBUILDS_PER_HOUR_MAX).then(|| {
            format!(
                "rebuilt {} times in the last hour; check the host's storage, then run `dujiang db rebuild {} --dc {dc}`",
                health.recent_rebuilds, unit.metadata.name
            )
        })
    })
}

/// The operator's request to rebuild the replica in `dc`, if the agent has not finished that rebuild and the epoch has
/// not changed.
pub fn pending<'a>(
    unit: &'a Unit,
    dc: &DcId,
    health: &ReplicaHealth,
) -> Option<&'a RebuildRequest> {
    let request = unit.status.rebuild.as_ref()?;
    (request.dc == *dc && request.epoch == unit.status.epoch && health.outcome(request).is_none())
        .then_some(request)
}
