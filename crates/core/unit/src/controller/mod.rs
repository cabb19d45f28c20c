//! The control plane's state machine for one unit.
//!
//! [`decide`] maps the committed record, the latest reports and the time to at most one transition. The function is
//! level-triggered and deterministic, so a transition that fails to commit is simply decided again.
//!
//! ```text
//! creation:  Initializing -> Serving
//! move:      Serving -> Holding -> Sealing -> Promoting -> Serving
//! failover:  any phase -> Electing -> Promoting -> Serving
//! ```
//!
//! A move that cannot drain its requests returns to `Serving`. A move whose seal fails becomes a failover. The modules
//! `moves` and `failover` each begin with a worked example.

mod activation;
mod change;
pub mod closure;
mod cutover;
mod diagnosis;
pub mod exchange;
mod failover;
pub mod handover;
mod health;
pub mod mismatch;
mod moves;
mod operation_name;
mod promotion;
mod readiness;
mod recovery;
mod regions;
mod relocation;
mod restored;
pub mod sender_epochs;
mod standby_restart;
mod suspension;
mod sync_set;
mod unverified;
mod verdict;

use dujiang_api::unit::{Phase, UnitStatus};

pub use crate::durability::settle_failure_domain;
pub use crate::view::{ControllerState, Observation, View};
pub use activation::{ActivationError, activate, check_activation};
pub use change::{Change, Decision, Effect};
pub use cutover::undrained_gateways;
pub use diagnosis::verdict;
pub(crate) use failover::can_prove_no_loss;
pub use failover::{
    CandidateError, automatic_target, check_force_promote, force, proven_candidate,
};
pub use health::request_rebuild;
pub(crate) use health::{is_unusable, unfit_target};
pub use readiness::move_rejection;
pub use recovery::{Recovery, next_recovery};
pub use restored::{UNKNOWN_EPOCH, mark_stale};
pub use standby_restart::{RestartError, check_standby_restart};
pub use suspension::{check_suspend_sync, suspend_sync};

use crate::durability::{FULLY_REPLICATED, replication, set_replication_condition};
use crate::fencing;
use change::{change_within_phase, keep};
use failover::{cancel_forced_promotion, elect, failed_promotion, lost_home, primary_terminated};
use moves::{begin_move, seal};
use promotion::start_serving;
use relocation::Relocation;
use restored::{detect_stale_record, recover_epoch};
use sync_set::{reconfigure, release_host};

/// Decides a unit's next transition, such as a failover or the next stage of a move, from its record and the latest
/// reports. The caller must commit a returned change. The function also updates the timers in `memory`, which the
/// caller keeps between calls.
pub fn decide(view: &View, memory: &mut ControllerState) -> Decision {
    memory.observe(view);
    if view.unit.status.phase == Phase::Electing && fencing::standbys_have_detached(view) {
        memory.detached_ms.get_or_insert(view.now_ms);
    }
    let relocation = relocation::track(view, memory);

    let mut decision = transition(view, memory, relocation);
    if let Decision::Change(change) = &mut decision {
        let condition = replication(&view.unit.spec, &change.status, view.home_standbys());
        set_replication_condition(&mut change.status, condition, view.wall);
    }
    decision
}

fn transition(view: &View, memory: &ControllerState, relocation: Option<Relocation>) -> Decision {
    let status = &view.unit.status;
    if status.epoch == UNKNOWN_EPOCH {
        return recover_epoch(view);
    }

    if let Some(decision) = detect_stale_record(view)
        .or_else(|| unverified::track(view))
        .or_else(|| lengthen_lease(view))
    {
        return decision;
    }

    match &status.phase {
        Phase::Initializing if status.awaits_restore => keep("the unit awaits a restore"),
        Phase::Initializing => reconfigure(view, memory)
            .or_else(|| start_serving(view))
            .or_else(|| primary_terminated(view))
            .unwrap_or_else(|| {
                let home = &status.home;
                let activity = view
                    .fresh(home)
                    .map_or("its agent is not reporting", |report| report.cause());
                keep(format!("{home} is initializing the unit: {activity}"))
            }),
        Phase::Serving => lost_home(view, memory)
            .or_else(|| mismatch::close_serving_unit(view))
            .or_else(|| cancel_forced_promotion(view))
            .or_else(|| handover::expire(view))
            .or_else(|| cutover::drain(view, memory))
            .or_else(|| reconfigure(view, memory))
            .or_else(|| release_host(view))
            .or_else(|| begin_move(view))
            .or_else(|| relocation?.begin(view))
            .or_else(|| refresh_replication(view))
            .unwrap_or_else(|| keep("serving")),
        Phase::Holding { .. } => lost_home(view, memory)
            .or_else(|| cutover::drain(view, memory))
            .unwrap_or_else(|| keep("holding")),
        Phase::Sealing { to } => seal(view, memory, to),
        Phase::Electing => elect(view, memory),
        // Requests are held, so a standby that could join the sync set waits until the unit serves.
        Phase::Promoting { from } => start_serving(view)
            .or_else(|| reconfigure(view, memory))
            .or_else(|| primary_terminated(view))
            .or_else(|| failed_promotion(view, memory))
            .unwrap_or_else(|| keep(format!("{} is being promoted (from {from})", status.home))),
    }
}

/// Rewrites the record of a serving unit if its condition `FullyReplicated` no longer matches the primary's report.
fn refresh_replication(view: &View) -> Option<Decision> {
    let status = &view.unit.status;
    let mut conditions = status.conditions.iter();
    let stored = conditions.find(|condition| condition.kind == FULLY_REPLICATED)?;
    let (state, _) = replication(&view.unit.spec, status, Some(view.home_standbys()?));

    (state != stored.status).then(|| change_within_phase(status.clone(), status.reason.clone()))
}

/// Switches the unit to the platform's timing profile, if that profile has longer timeouts. The switch is safe in any
/// phase, because elections then wait longer than any lease granted so far. A switch to shorter timeouts waits for the
/// next promotion.
fn lengthen_lease(view: &View) -> Option<Decision> {
    let status = &view.unit.status;
    let timing = view.context.timing;
    (timing > status.timing).then(|| {
        change_within_phase(
            UnitStatus {
                timing,
                ..status.clone()
            },
            status.reason.clone(),
        )
    })
}
