//! The `drain-host` workflow: moves a host's primaries to other data centers, and its replicas and instances to other hosts.
//!
//! Units are handled one at a time, so at most one of them lacks a replica. The host need not be running.
//!
//! With `keep_replicas`, only the primaries move, and the host ends in the phase `maintenance`. Nothing is copied, so this
//! takes seconds, and also works for a data center's only host. Each unit lacks one standby while the host is off.

use std::fmt::Display;

use dujiang_access::Action;
use dujiang_api::application::Application;
use dujiang_api::datacenter::DEV_TEST;
use dujiang_api::host::{HostPhase, HostSpec};
use dujiang_api::operation::{DrainHost, Move, Operation, OperationSpec};
use dujiang_api::protocol::report::ReplicaState;
use dujiang_api::storage::cache::DurableCacheSpec;
use dujiang_api::unit::{Durability, Phase, Unit};
use dujiang_assignment::placement::PlacementError::MemberHasVolume;
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::caller::Caller;
use dujiang_control_core::cluster::unit_state::ObservedState;
use dujiang_control_core::error::{ApiResult, rejected};
use dujiang_control_core::operations::{
    Admission, Context, Execution, Lock, Workflow, child_operation, wait,
};
use dujiang_hosts::placement::{check_drain, needs_cache_host, zone_of};
use dujiang_types::{DcId, HostId, Scope, UnitId};
use dujiang_unit::controller::move_rejection;
use dujiang_unit::placement::PlacementError;
use dujiang_workflow::{Progress, Step};
use jiff::SignedDuration;
use serde::{Deserialize, Serialize};

use super::cordon::{DRAIN_LOCK, set_phase};
use super::cutover::APPROVAL_TTL;
use crate::placement::cached_scheduler;

/// The number of events after which a host drain fails. The limit bounds the operation's record if a reason keeps
/// changing or a move keeps failing.
const EVENTS_MAX: usize = 5_000;

/// The reason why a replica or a durable cache cannot leave a host that is being drained.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Obstacle {
    #[error(
        "its other replicas could not acknowledge commits; first add a replica in another data center"
    )]
    NoRedundancy,
    #[error(transparent)]
    Placement(#[from] PlacementError),
    #[error("{}", .0.join("; "))]
    NoMoveTarget(Vec<String>),
    #[error(
        "its durable cache has data there, which is not copied while the application is suspended; set spec.suspended to false until the drain ends, or delete the application, which takes a final backup"
    )]
    SuspendedCache,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum DrainStep {
    Cordon,
    Evacuate,
    /// Waits for the DNS TTL, so that resolvers have dropped the address of the host's gateway, and then marks the host
    /// as drained.
    ExpireDns,
}

/// The stored progress of a host drain: the unit whose replica is now being moved off the host.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Evacuation {
    unit: UnitId,
}

pub(super) struct DrainHostWorkflow;

impl Workflow for DrainHostWorkflow {
    type Params = DrainHost;
    type Step = DrainStep;
    type State = Option<Evacuation>;
    const STEPS: &'static [Step<DrainStep>] = &[
        Step::new(DrainStep::Cordon, "cordon"),
        Step::new(DrainStep::Evacuate, "evacuate").timeout_s(24 * 3600),
        Step::new(DrainStep::ExpireDns, "expire-dns"),
    ];
    const EXECUTION: Execution = Execution::Inline;
    const ACTION: Option<Action> = Some(Action::HostsDrain);
    const EVIDENCE: bool = false;

    fn locks(_: &ResourceCache, params: &DrainHost) -> Vec<Lock> {
        let mut locks = vec![Lock::exclusive(DRAIN_LOCK, params.host.as_str()).counting_awaiting()];
        if params.keep_replicas {
            locks.push(Lock::exclusive("maintenance", "hosts").counting_awaiting());
        }
        locks
    }

    async fn admit(
        ctx: &mut Context,
        _: &Caller,
        DrainHost {
            host,
            keep_replicas,
        }: &DrainHost,
    ) -> ApiResult<Admission> {
        let dc = ctx
            .cluster
            .require::<HostSpec>(host.as_str())
            .await?
            .spec
            .dc;
        let cache = ctx.cluster.unguarded_snapshot();
        let mut scheduler = cached_scheduler(&ctx.cluster, &cache);
        scheduler.exclude(host);

        let units: Vec<&Unit> = cache
            .units
            .values()
            .filter(|unit| is_on(unit, host))
            .collect();
        if *keep_replicas {
            check_reboot(&ctx.cluster, &units, host, &dc)?;
        } else {
            for unit in &units {
                check_redundancy(unit, &dc)
                    .and_then(|()| {
                        scheduler
                            .place(unit, &dc, zone_of(&cache, unit.scope()))
                            .map_err(Obstacle::Placement)
                    })
                    .map_err(|reason| {
                        rejected(format!("{} cannot leave {host}: {reason}", unit.path()))
                    })?;
            }

            for application in cache.applications.values() {
                check_drain(&ctx.cluster, application, host)
                    .map_err(|reason| rejected(cannot_leave(application, host, &reason)))?;

                // The units of a host that is down need new replicas now, so that drain waits for the cache at its end.
                if has_suspended_cache_on(&cache, application, host)
                    && ctx.cluster.is_reporting(host)
                {
                    return Err(rejected(cannot_leave(
                        application,
                        host,
                        &Obstacle::SuspendedCache,
                    )));
                }
            }
        }

        let approval = ctx
            .cluster
            .unguarded_snapshot()
            .settings()
            .approve_moves
            .then_some(APPROVAL_TTL);
        Ok(Admission::harmless(format!(
            "drain {host}, which holds {} replicas",
            units.len()
        ))
        .approval(approval))
    }

    #[warn(clippy::wildcard_enum_match_arm)]
    async fn run(
        ctx: &mut Context,
        DrainHost {
            host,
            keep_replicas,
        }: &DrainHost,
        step: DrainStep,
        operation: &mut Operation,
        state: &mut Option<Evacuation>,
    ) -> ApiResult<Progress> {
        match step {
            DrainStep::Cordon if *keep_replicas => {
                set_phase(ctx, host, HostPhase::Maintenance).await
            }
            DrainStep::Cordon => set_phase(ctx, host, HostPhase::Draining).await,
            DrainStep::Evacuate if *keep_replicas => move_primaries(ctx, host, operation),
            DrainStep::Evacuate => evacuate(ctx, host, operation, state).await,
            DrainStep::ExpireDns => {
                let cache = ctx.cluster.unguarded_snapshot();
                let ttl_s = cache
                    .applications
                    .values()
                    .find_map(|application| Some(application.spec.dns.as_ref()?.ttl_s));
                let since = operation
                    .status
                    .step
                    .as_ref()
                    .map_or_else(|| ctx.cluster.now(), |step| step.since);
                if ctx.cluster.now() < since + SignedDuration::from_secs(ttl_s.unwrap_or(0).into())
                {
                    return Ok(Progress::Waiting);
                }

                if *keep_replicas {
                    let reason = format!("{host} can be rebooted");
                    operation.status.log("drained", reason, ctx.cluster.now());
                    return Ok(Progress::Done);
                }

                operation.status.log(
                    "drained",
                    format!("{host} holds no replica"),
                    ctx.cluster.now(),
                );
                set_phase(ctx, host, HostPhase::Drained).await
            }
        }
    }

    /// Undoes a failed or cancelled drain by leaving the host cordoned. Replicas that have already left the host do not
    /// return.
    async fn undo(
        ctx: &mut Context,
        params: &DrainHost,
        step: DrainStep,
        _: &Self::State,
    ) -> ApiResult<()> {
        if matches!(step, DrainStep::Cordon) {
            set_phase(ctx, &params.host, HostPhase::Cordoned).await?;
        }
        Ok(())
    }
}

fn is_on(unit: &Unit, host: &HostId) -> bool {
    unit.status.placement_on(host).is_some()
}

fn cannot_leave(application: &Application, host: &HostId, reason: &impl Display) -> String {
    format!("{} cannot leave {host}: {reason}", application.path())
}

/// Whether the application's durable cache has data on `host` that a drain must copy.
fn has_cache_on(cache: &ResourceCache, application: &Application, host: &HostId) -> bool {
    cache
        .get::<DurableCacheSpec>(application.id())
        .is_some_and(|durable| needs_cache_host(application, &durable.status, host.as_str()))
}

/// Like [`has_cache_on`], but only if no server of the cache runs, so that nothing can copy the data.
fn has_suspended_cache_on(cache: &ResourceCache, application: &Application, host: &HostId) -> bool {
    !application.runs_cache() && has_cache_on(cache, application, host)
}

/// Whether a member of the application has its volume on `host`, even if the member is stopped.
fn has_member_on(application: &Application, host: &HostId) -> bool {
    let set = application.status.members.as_ref();
    set.is_some_and(|set| set.routes.index_on(host).is_some())
}

/// Checks that the unit can acknowledge commits while its replica in `dc` is copied to another host.
fn check_redundancy(unit: &Unit, dc: &DcId) -> Result<(), Obstacle> {
    let others = unit
        .status
        .placement
        .keys()
        .filter(|other| *other != dc)
        .count();
    let suffices = match unit.spec.durability {
        Durability::Asynchronous => others > 0,
        Durability::Synchronous => others > 1,
    };

    if suffices || unit.status.phase == Phase::Initializing {
        Ok(())
    } else {
        Err(Obstacle::NoRedundancy)
    }
}

/// Takes the next step in moving one unit's replica off the host, and selects another unit when that replica has been
/// replaced. After the last unit, waits for the host's application instances to leave.
async fn evacuate(
    ctx: &mut Context,
    host: &HostId,
    operation: &mut Operation,
    state: &mut Option<Evacuation>,
) -> ApiResult<Progress> {
    check_progress(operation)?;

    let dc = ctx
        .cluster
        .require::<HostSpec>(host.as_str())
        .await?
        .spec
        .dc;
    let cache = ctx.cluster.unguarded_snapshot();
    let current = state
        .as_ref()
        .and_then(|current| cache.units.get_key_value(&current.unit));
    let current =
        current.filter(|(_, unit)| is_on(unit, host) || !is_replaced(&ctx.cluster, unit, &dc));

    let Some((id, unit)) =
        current.or_else(|| cache.units.iter().find(|(_, unit)| is_on(unit, host)))
    else {
        *state = None;
        return Ok(wait_for_instances(&ctx.cluster, host, operation));
    };

    *state = Some(Evacuation { unit: id.clone() });
    let is_busy = !ctx.active_on(id).is_empty();
    let (event, reason) = match unit.status.placement.get(&dc) {
        None => ("waiting", format!("{id} needs a new host in {dc}")),
        Some(placement) if placement.host != *host => {
            ("copying", format!("{id} is copied to {}", placement.host))
        }
        // An initializing unit has acknowledged no commit.
        Some(_) if unit.status.phase == Phase::Initializing && !ctx.cluster.is_reporting(host) => {
            let mut unit = ctx.lock_unit(id).await?;
            if unit.status.phase != Phase::Initializing || unit.status.is_claimed(&dc) {
                return Err(rejected(format!(
                    "{id} is being created on {host}; start the host, or delete the unit"
                )));
            }

            unit.status.placement.remove(&dc);
            ctx.txn.save(&unit)?;
            ("released", format!("{id} has left {host}"))
        }
        Some(_) if is_busy || unit.status.phase != Phase::Serving => return Ok(Progress::Waiting),
        Some(_) if unit.status.home == dc => return start_move(ctx, id, unit, operation),
        Some(placement) if placement.evicting => return Ok(Progress::Waiting),
        Some(_) => {
            let mut unit = ctx.lock_unit(id).await?;
            unit.status
                .placement
                .entry(dc)
                .and_modify(|placement| placement.evicting = placement.host == *host);
            ctx.txn.save(&unit)?;
            (
                "evicting",
                format!("{id} leaves {host} once it can commit without that replica"),
            )
        }
    };

    if operation
        .status
        .events
        .last()
        .is_none_or(|last| last.reason != reason)
    {
        operation.status.log(event, reason, ctx.cluster.now());
    }

    Ok(Progress::Waiting)
}

fn check_progress(operation: &Operation) -> ApiResult<()> {
    if operation.status.events.len() > EVENTS_MAX {
        return Err(rejected(
            "the drain makes no progress; see the operation's events",
        ));
    }
    Ok(())
}

/// Requests a move of the unit's primary to another data center, or logs why no move is possible yet.
fn start_move(
    ctx: &mut Context,
    id: &UnitId,
    unit: &Unit,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    let now = ctx.cluster.now();
    let to = match move_target(&ctx.cluster, unit) {
        Ok(to) => to,
        Err(reason) => {
            return Ok(wait(
                operation,
                format!("{id} cannot move yet: {reason}"),
                now,
            ));
        }
    };

    let reason = format!("{id} moves to {to}");
    let spec = OperationSpec::new(&Move {
        unit: id.clone(),
        to,
    });
    let mut child = child_operation(operation, spec, &reason, now);
    child.metadata.scope = unit.scope().clone();
    ctx.txn.save(&child)?;

    operation.status.log("moving", reason, now);
    Ok(Progress::Waiting)
}

/// Whether a unit or an application is outside dev/test, so that a reboot must not interrupt it.
fn must_keep_serving(cache: &ResourceCache, scope: &Scope) -> bool {
    zone_of(cache, scope) != DEV_TEST
}

/// Checks that every unit can commit, and every application has an instance, while `host` is off. Workloads in dev/test
/// may be interrupted.
fn check_reboot(cluster: &Cluster, units: &[&Unit], host: &HostId, dc: &DcId) -> ApiResult<()> {
    let cache = &cluster.unguarded_snapshot();

    // The following checks count on the replicas and instances of all other hosts.
    for (other, resource) in cache.hosts.iter().filter(|(other, _)| *other != host) {
        let has_shared_unit = units.iter().any(|unit| is_on(unit, other));
        if resource.status.phase == HostPhase::Maintenance
            || has_shared_unit && !cluster.is_reporting(other)
        {
            return Err(rejected(format!(
                "{other} is out of service, so {host} cannot be rebooted too; return that host to service first"
            )));
        }
    }

    for unit in units
        .iter()
        .filter(|unit| must_keep_serving(cache, unit.scope()))
    {
        check_redundancy(unit, dc).map_err(|reason| {
            rejected(format!(
                "{} cannot do without {host}: {reason}",
                unit.path()
            ))
        })?;
    }

    for application in cache.applications.values() {
        let mut hosts = application.status.placement.keys();
        let is_only_here = application.runs_on(host) && hosts.all(|other| other == host);
        if is_only_here && must_keep_serving(cache, application.scope()) {
            return Err(rejected(format!(
                "{} runs only on {host}; add an instance on another host, or drain the host completely",
                application.path()
            )));
        }
    }

    Ok(())
}

/// Moves the host's primaries to other data centers, one at a time. A unit without another replica stays.
fn move_primaries(
    ctx: &mut Context,
    host: &HostId,
    operation: &mut Operation,
) -> ApiResult<Progress> {
    check_progress(operation)?;

    let cache = ctx.cluster.unguarded_snapshot();
    let mut local = cache.units.iter().filter(|(_, unit)| is_on(unit, host));

    // A move that began before the drain could also end on this host.
    match local.find(|(id, unit)| unit.has_movable_primary_on(host) || is_moving(ctx, id)) {
        None => Ok(Progress::Done),
        Some((id, unit)) if ctx.active_on(id).is_empty() && unit.status.phase == Phase::Serving => {
            start_move(ctx, id, unit, operation)
        }
        Some(_) => Ok(Progress::Waiting),
    }
}

fn is_moving(ctx: &Context, unit: &UnitId) -> bool {
    let active = ctx.active_on(unit);
    active.iter().any(|operation| operation.spec.is::<Move>())
}

/// Waits until no application runs or has data on the draining host, and logs which application is left. The placement
/// controller removes each instance as soon as its replacement is ready.
fn wait_for_instances(cluster: &Cluster, host: &HostId, operation: &mut Operation) -> Progress {
    let cache = cluster.unguarded_snapshot();
    let Some(application) = cache.applications.values().find(|application| {
        application.runs_on(host)
            || has_cache_on(&cache, application, host)
            || has_member_on(application, host)
    }) else {
        return Progress::Done;
    };

    // An application may have been suspended, or a member placed, since the drain was admitted.
    if has_suspended_cache_on(&cache, application, host) {
        let reason = cannot_leave(application, host, &Obstacle::SuspendedCache);
        return wait(operation, reason, cluster.now());
    }
    if has_member_on(application, host) {
        let reason = cannot_leave(application, host, &MemberHasVolume);
        return wait(operation, reason, cluster.now());
    }

    let cause = application
        .status
        .placement_error
        .as_deref()
        .unwrap_or("the replacement of its instances or its cache is not ready");
    let reason = format!("{} still runs on {host}: {cause}", application.path());
    if operation
        .status
        .events
        .last()
        .is_none_or(|last| last.reason != reason)
    {
        operation.status.log("replacing", reason, cluster.now());
    }

    Progress::Waiting
}

/// Whether a host drain is finished with this unit's replica in `dc`: the replica runs as a streaming standby or as the
/// primary. Also true if the unit no longer wants a replica there, or is still initializing.
fn is_replaced(cluster: &Cluster, unit: &Unit, dc: &DcId) -> bool {
    let observed = ObservedState::of(cluster, unit);
    let is_running = observed.fresh_report(dc).is_some_and(|report| {
        matches!(
            report.state,
            ReplicaState::Following {
                streaming: true,
                ..
            } | ReplicaState::Primary { .. }
        )
    });

    is_running || !unit.spec.replicas.contains(dc) || unit.status.phase == Phase::Initializing
}

/// Chooses a data center to which the unit may move now, preferably in the same region. If there is none, the error
/// names the safety rule that each candidate fails.
pub(crate) fn move_target(cluster: &Cluster, unit: &Unit) -> Result<DcId, Obstacle> {
    let observed = ObservedState::of(cluster, unit);
    let status = &unit.status;
    let region = |dc: &DcId| status.placement.get(dc).map(|placement| &placement.region);
    let mut targets: Vec<&DcId> = unit
        .spec
        .replicas
        .iter()
        .filter(|dc| **dc != status.home)
        .collect();
    targets.sort_by_key(|dc| region(dc) != region(&status.home));

    let mut reasons = Vec::new();
    for to in targets {
        match move_rejection(&observed.view(unit, None), to) {
            None => return Ok(to.clone()),
            Some(rejection) => reasons.push(format!("{to} fails the rule {}", rejection.rule)),
        }
    }

    Err(Obstacle::NoMoveTarget(reasons))
}
