//! The effect of damage and replay lag on moves, elections and rebuild requests.

use dujiang_api::postgres::dependency::{DataDependency, DependencyKind};
use dujiang_api::postgres::health::{RebuildRequest, ReplayMode};
use dujiang_api::protocol::report::{DataState, ReplicaReport};
use dujiang_api::unit::Phase;
use dujiang_types::DcId;

use crate::rebuild::{irreplaceable, pending};
use crate::safety::{Rule, RuleViolation, reject};
use crate::view::{View, streaming_of};

/// Returns the reason why the standby in `to` is unfit for a prompt promotion although it receives WAL: damage, a
/// rebuild, a stall, different libraries, or WAL replay that is paused, delayed or lagging.
pub(crate) fn unfit_target(view: &View, to: &DcId) -> Option<String> {
    let health = &view.fresh(to)?.health;
    if let Some(cause) = &health.damage {
        return Some(format!("the replica in {to} is damaged: {cause}"));
    }
    if pending(view.unit, to, health).is_some() {
        return Some(format!("the replica in {to} is being rebuilt"));
    }

    if health.stall.is_some() {
        return Some(format!("the replica in {to} accepts no new connection"));
    }

    if let Some(reason) = changed_dependency(view, to, &health.dependencies) {
        return Some(reason);
    }

    let replay = health.replay?;
    let lags = replay.lag_bytes > view.timing.join_lag_bytes_max
        || replay.lag_ms > view.timing.seal_ms_max / 2;
    let (state, remedy) = match replay.mode {
        ReplayMode::Paused => ("paused", "run `SELECT pg_wal_replay_resume()` there"),
        ReplayMode::Delayed => ("delayed", "reset recovery_min_apply_delay there"),
        ReplayMode::Running if lags => ("lagging", "retry when it has caught up"),
        ReplayMode::Running => return None,
    };

    Some(format!(
        "WAL replay in {to} is {state} ({} bytes, {} ms); {remedy}",
        replay.lag_bytes, replay.lag_ms
    ))
}

/// Returns the reason why the standby in `to` would misread the data as a primary: its collation library or an
/// extension differs from the primary's. `None` if no difference prevents a move.
fn changed_dependency(view: &View, to: &DcId, target: &[DataDependency]) -> Option<String> {
    let status = &view.unit.status;
    let home = view.fresh(&status.home);
    let primary = home.map_or(&[][..], |report| &report.health.dependencies);
    let changes = DataDependency::changes(primary, target);

    if let Some(change) = changes
        .iter()
        .find(|change| change.kind != DependencyKind::Collation)
    {
        return Some(format!(
            "in {to}, {change}; install the same build of PostgreSQL there"
        ));
    }

    // Nothing uses the indexes of a closed unit, so they can be reindexed after the move.
    if status.closed.is_some() {
        return None;
    }

    let change = changes.first()?;
    Some(format!(
        "in {to}, {change}, so indexes would miss rows; install the same library there, or run `dujiang db reindex {} --to {to}`",
        view.unit.name()
    ))
}

/// True if the replica cannot take part in an election: it has no data, or damage hides its WAL position.
pub(crate) fn is_unusable(report: &ReplicaReport) -> bool {
    report.data == DataState::Absent
        || (report.health.damage.is_some() && report.position.is_none())
}

/// Checks an operator's request to rebuild the replica in `dc` and returns what to store in the unit's record. Repeating
/// an unfinished request returns that request.
///
/// # Errors
/// The replica is the primary, may hold the only copy of a commit, or is the last standby that acknowledges commits; its
/// state or the primary's is unknown; or another operation is in progress.
pub fn request_rebuild(view: &View, dc: &DcId) -> Result<RebuildRequest, RuleViolation> {
    let unit = view.unit;
    let status = &view.unit.status;
    let Some(report) = view.fresh(dc) else {
        return Err(reject(
            Rule::TargetReady,
            format!("the agent in {dc} is not reporting; start it and retry"),
        ));
    };

    if let Some(reason) = irreplaceable(unit, dc, &report.health) {
        return Err(reject(Rule::NothingLost, reason));
    }

    let Some(standbys) = view.home_standbys() else {
        let reason = format!(
            "no primary is reporting from {}, so {dc} may hold the only copy of a commit; retry when the unit is serving",
            status.home
        );
        return Err(reject(Rule::NothingLost, reason));
    };

    if let Some(request) = view
        .others()
        .find_map(|other| pending(unit, other, &view.fresh(other)?.health))
    {
        let reason = format!(
            "the replica in {} is being rebuilt; retry when it has finished",
            request.dc
        );
        return if request.dc == *dc {
            Ok(request.clone())
        } else {
            Err(reject(Rule::OneOperation, reason))
        };
    }

    if matches!(status.phase, Phase::Holding { .. }) {
        return Err(reject(
            Rule::OneOperation,
            "the unit is moving; retry when it is serving",
        ));
    }

    let mut streaming = streaming_of(standbys);
    let healthy = streaming.remove(dc) && report.health.damage.is_none();
    let needed = status
        .desired_set()
        .is_some_and(|set| streaming.intersection(&set.members).count() < set.required_acks.into());
    if healthy && needed {
        let reason = format!(
            "{dc} is the last synchronous standby, so writes would stop; bring up another standby first"
        );
        return Err(reject(Rule::ServingMinimum, reason));
    }

    Ok(RebuildRequest {
        dc: dc.clone(),
        epoch: status.epoch,
        requested_at: view.wall,
    })
}
