//! Turns the observations along a request's path into one verdict and one remedy.
//!
//! A request passes the gateway, an instance and the primary, needs disk space, and waits for a standby. [`assess`] examines
//! these parts in turn. The remedies form a ladder:
//!
//! 1. **Restart.** The host kills a hung process and starts it again ([`dujiang_types::liveness`]).
//! 2. **Move.** If the part is still not ready after `restart_ms_max`, or the disk is nearly full, the unit moves.
//! 3. **Failover.** If the primary cannot be sealed for that move, an election replaces it.
//!
//! A unit moves only to a data center in which the same revision of the application is ready and the disk has room. A bad
//! release or a full disk everywhere therefore raises no epoch. Neither does overload, because a busy process is not restarted.
//!
//! For example, the gateway in chengdu-1 hangs at 10:00:00, and is killed at 10:00:05. Its successor cannot start. At 10:00:13
//! the unit moves to chengdu-2, and the verdict is healthy again.

use dujiang_api::postgres::health::Stall;
use dujiang_api::protocol::report::{ReplicaReport, ReplicaState};
use dujiang_api::status::verdict::{Fault, Health, NextStep, Part, Remedy, Verdict};
use dujiang_api::unit::import::DatabaseImportStage;
use dujiang_api::unit::{Closure, Phase};
use dujiang_types::DcId;

use super::failover::proven_candidate;
use super::mismatch;
use super::readiness::move_rejection;
use crate::durability::may_commit_alone;
use crate::path::{HostPath, PartState};
use crate::safety::{
    DISK_FULL_BYTES, Rule, RuleViolation, may_relocate, reject, required_disk_bytes,
};
use crate::view::{View, streaming_of};

/// A verdict, with the move that would remedy its fault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Assessment {
    pub(super) verdict: Verdict,
    /// The target of the move. `None` if no move would help, or if none is allowed.
    pub(super) relocation: Option<DcId>,
}

/// Finds a unit's most serious fault on the path of its requests, and the move that would remedy the fault.
pub(super) fn assess(view: &View) -> Assessment {
    let finding = phase_fault(view).or_else(|| path_fault(view));
    let Some(mut finding) = finding else {
        let verdict = Verdict {
            state: Health::Healthy,
            ..Verdict::default()
        };
        return Assessment {
            verdict,
            relocation: None,
        };
    };

    let mut relocation = None;
    if finding.remedy == Remedy::Move && view.unit.status.phase == Phase::Serving {
        match relocation_target(view, finding.part) {
            Ok(to) => relocation = Some(to),
            Err(violation) => {
                let obstacle = violation.reason;
                finding.message = format!("{}; the unit cannot move: {obstacle}", finding.message);
                finding.remedy = Remedy::Operator;
            }
        }
    }

    let status = &view.unit.status;
    let general_runbook = if finding.state == Health::Degraded {
        "UnitDegraded"
    } else {
        "UnitNotServing"
    };
    let fault = Fault {
        part: finding.part,
        host: status.host_in(&status.home).cloned(),
        message: finding.message,
        remedy: finding.remedy,
        next: finding
            .next
            .unwrap_or_else(|| NextStep::runbook(general_runbook)),
    };
    let verdict = Verdict {
        state: finding.state,
        fault: Some(fault),
        planned: is_planned_closure(view),
        shed_percent: None,
    };

    Assessment {
        verdict,
        relocation,
    }
}

/// Whether requests cannot commit until the unit has left its home. A move must then not return the unit to that home.
pub(super) fn must_leave_home(view: &View) -> bool {
    let faults = [full_disk(view), gateway_or_instance_fault(view)];
    faults
        .into_iter()
        .flatten()
        .any(|finding| finding.state == Health::Unavailable && finding.remedy == Remedy::Move)
}

/// One fault on the path of a unit's requests: the failing part, its effect on the unit's health, and the remedy.
struct Finding {
    state: Health,
    part: Part,
    remedy: Remedy,
    message: String,
    /// The step for an operator, if the fault has a better one than the general runbook.
    next: Option<NextStep>,
}

impl Finding {
    fn unavailable(part: Part, remedy: Remedy, message: impl Into<String>) -> Self {
        Self {
            state: Health::Unavailable,
            part,
            remedy,
            message: message.into(),
            next: None,
        }
    }

    fn then(self, next: NextStep) -> Self {
        Self {
            next: Some(next),
            ..self
        }
    }

    fn degraded(part: Part, remedy: Remedy, message: impl Into<String>) -> Self {
        Self {
            state: Health::Degraded,
            ..Self::unavailable(part, remedy, message)
        }
    }

    /// Lowers the effect to degraded if there is evidence that requests commit despite the fault.
    fn unless(self, requests_commit: bool) -> Self {
        if requests_commit {
            Self {
                state: Health::Degraded,
                ..self
            }
        } else {
            self
        }
    }
}

/// The fault of a unit that gets no requests because of its recorded state: the unit is closed, is handing over slots,
/// or is in a phase other than `Serving`. `None` if the record admits requests.
fn phase_fault(view: &View) -> Option<Finding> {
    let status = &view.unit.status;
    if let Some(closure) = &status.closed {
        return Some(closure_fault(view, closure));
    }

    let remedy = match status.phase {
        Phase::Serving if status.handover().is_none() => return None,
        Phase::Initializing if status.awaits_restore => {
            let describe = format!("dujiang describe unit {}", view.unit.arguments());
            let message = "the unit serves nothing until it is restored";
            let finding = Finding::unavailable(Part::Database, Remedy::Operator, message);
            return Some(finding.then(NextStep::command(describe)));
        }
        Phase::Initializing | Phase::Promoting { .. } if is_stuck(view) => Remedy::Operator,
        Phase::Serving | Phase::Initializing | Phase::Promoting { .. } => Remedy::Wait,
        Phase::Holding { .. } | Phase::Sealing { .. } => Remedy::Move,
        Phase::Electing => failover_remedy(view),
    };
    let message = format!("the unit is {}: {}", status.phase, status.reason);
    Some(Finding::unavailable(Part::Database, remedy, message))
}

/// Whether a unit that is initializing or promoting has waited too long for a replica that makes no progress.
fn is_stuck(view: &View) -> bool {
    let status = &view.unit.status;
    let needs_standby = status
        .desired_set()
        .is_some_and(|set| set.required_acks > 0);
    let lacks_replica =
        view.fresh(&status.home).is_none() || needs_standby && !may_standby_recover(view);

    lacks_replica && view.phase_age_ms() > view.timing.promote_ms_max
}

/// The fault of a closed unit. Waiting helps only while something runs that will reopen the unit.
fn closure_fault(view: &View, closure: &Closure) -> Finding {
    let message = format!("the unit is closed: {}", closure.reason);
    let finding = |remedy| Finding::unavailable(Part::Database, remedy, message);
    let arguments = view.unit.arguments();

    if mismatch::is_cause_of(closure) {
        let runbook = NextStep::runbook("VersionMismatch");
        return if mismatch::has_failed(closure) {
            let reindex = format!("dujiang db reindex {arguments}");
            finding(Remedy::Operator).then(runbook.with_command(reindex))
        } else {
            finding(Remedy::Wait).then(runbook)
        };
    }

    match &closure.operation {
        Some(operation) if view.context.is_closed_by_active_operation => {
            let scope = view.unit.scope();
            let watch = format!("dujiang operation watch {operation} --scope {scope}");
            finding(Remedy::Wait).then(NextStep::command(watch))
        }
        _ if view.unit.status.import().is_some() => {
            let finalize = format!("dujiang db import finalize {arguments}");
            finding(Remedy::Operator).then(NextStep::command(finalize))
        }
        _ => finding(Remedy::Operator),
    }
}

/// Whether the unit is closed because an operator wants it so: an operation is working on it, or its import was rolled
/// back and the source serves instead. A closure that a fault has caused, or that an operation has left behind, is not planned.
fn is_planned_closure(view: &View) -> bool {
    let status = &view.unit.status;
    let is_rolled_back = status
        .import()
        .is_some_and(|import| import.stage == DatabaseImportStage::RolledBack);

    status.closed.as_ref().is_some_and(|closure| {
        !mismatch::is_cause_of(closure)
            && (view.context.is_closed_by_active_operation || is_rolled_back)
    })
}

fn failover_remedy(view: &View) -> Remedy {
    let home_takes_part = view.fresh(&view.unit.status.home).is_some();
    if home_takes_part || proven_candidate(view).is_ok() {
        Remedy::Failover
    } else {
        Remedy::Operator
    }
}

/// The most serious fault along the request path of a serving unit. Among equally serious faults, the first in the list
/// below is chosen, because it is likely to be the cause of the others.
fn path_fault(view: &View) -> Option<Finding> {
    let Some(home) = view.fresh(&view.unit.status.home) else {
        return Some(silent_host(view));
    };

    let findings = [
        full_disk(view),
        database_fault(view, home),
        size_limit(home),
        inherited_restriction(home),
        gateway_or_instance_fault(view),
        missing_standby(view, home),
        slow_standbys(view, home),
        failing_requests(view),
        low_disk(view),
        cache_fault(view),
    ];
    findings
        .into_iter()
        .flatten()
        .min_by_key(|finding| finding.state == Health::Degraded)
}

fn is_succeeding(view: &View) -> bool {
    view.context.path.responses.is_succeeding(view.now_ms)
}

fn silent_host(view: &View) -> Finding {
    // While the other replicas extend its lease, the primary keeps running.
    let remedy = if view.promised_ms() > 0 {
        Remedy::Wait
    } else {
        failover_remedy(view)
    };
    let message = "the host of the primary does not report";

    let finding = Finding {
        state: Health::Unknown,
        ..Finding::unavailable(Part::Host, remedy, message)
    };
    finding
        .then(NextStep::runbook("HostDown"))
        .unless(remedy == Remedy::Wait && is_succeeding(view))
}

fn full_disk(view: &View) -> Option<Finding> {
    let home = &view.unit.status.home;
    let host = view.context.hosts.get(home);
    let has_no_space = host.is_some_and(|host| host.disk_free_bytes < DISK_FULL_BYTES);

    // A host that has released its reserved space has free bytes again, but its primaries refuse new data.
    let is_on_reserve = view.fresh(home).is_some_and(|report| {
        report.health.write_restriction.is_some() && !report.health.size_limit_reached
    });

    let message = "the disk of the primary is full";
    (has_no_space || is_on_reserve).then(|| {
        Finding::unavailable(Part::Disk, Remedy::Move, message)
            .then(NextStep::runbook("DiskAlmostFull"))
    })
}

fn low_disk(view: &View) -> Option<Finding> {
    let host = view.context.hosts.get(&view.unit.status.home)?;
    if host.disk_free_bytes >= required_disk_bytes(host) {
        return None;
    }

    let free_mib = host.disk_free_bytes >> 20;
    let message = format!("the disk of the primary has only {free_mib} MiB free");
    let finding = Finding::degraded(Part::Disk, Remedy::Move, message);
    Some(finding.then(NextStep::runbook("DiskAlmostFull")))
}

fn database_fault(view: &View, home: &ReplicaReport) -> Option<Finding> {
    let database = |remedy, message: &str| Finding::unavailable(Part::Database, remedy, message);
    if !matches!(home.state, ReplicaState::Primary { open: true, .. }) {
        let message = format!("the primary does not accept clients: {}", home.cause());
        return Some(database(Remedy::Failover, &message));
    }

    Some(match home.health.stall? {
        Stall::Writes => database(Remedy::Failover, "the primary does not complete a write"),
        // The sessions that are already open may still commit.
        Stall::Connections => database(Remedy::Restart, "the primary accepts no new connection")
            .unless(is_succeeding(view)),
        // An overloaded primary is slow to answer its agent, but still commits.
        Stall::Queries => database(Remedy::Wait, "the primary does not answer queries in time")
            .then(sessions(view))
            .unless(is_succeeding(view)),
    })
}

/// The step of listing the sessions of the unit's database, which shows what keeps the database busy.
fn sessions(view: &View) -> NextStep {
    NextStep::default().with_command(format!("dujiang db sessions {}", view.unit.arguments()))
}

/// The fault of a database that has reached its size limit. An operator must act: a move would not help, because the
/// limit is the same in every data center.
fn size_limit(home: &ReplicaReport) -> Option<Finding> {
    let message = "the database has reached its size limit, and refuses new data";

    home.health.size_limit_reached.then(|| {
        Finding::unavailable(Part::Database, Remedy::Operator, message)
            .then(NextStep::runbook("DatabaseFull"))
    })
}

/// The fault of a new primary whose predecessor had run out of space. The primary's first size check cures it.
fn inherited_restriction(home: &ReplicaReport) -> Option<Finding> {
    let message = "the new primary has not lifted the write restriction of the former primary yet";

    home.health
        .inherited_write_restriction
        .then(|| Finding::unavailable(Part::Database, Remedy::Wait, message))
}

fn gateway_or_instance_fault(view: &View) -> Option<Finding> {
    let path = &view.context.path;
    let home = path.hosts.get(&view.unit.status.home)?;

    // A sidecar starts only after the gateway, so the gateway is the root cause if both parts fail.
    let (part, remedy, message) = match (&home.gateway, &home.instances) {
        (PartState::Failed(cause), _) => (
            Part::Gateway,
            Remedy::Move,
            format!("the gateway is being restarted ({cause})"),
        ),
        (PartState::NotReady, _) => (
            Part::Gateway,
            Remedy::Restart,
            "the gateway is not ready".to_owned(),
        ),
        (_, PartState::Failed(cause)) => (
            Part::Instance,
            Remedy::Move,
            format!("the application is being restarted ({cause})"),
        ),
        (_, PartState::NotReady) => (
            Part::Instance,
            Remedy::Restart,
            "no instance of the application is ready".to_owned(),
        ),
        (PartState::Ready, PartState::Ready) => return None,
    };

    if path.is_active_active {
        // Other hosts serve the requests, so a move would gain nothing.
        let is_served = is_succeeding(view) || path.hosts.values().any(HostPath::is_ready);
        return Some(Finding::unavailable(part, Remedy::Restart, message).unless(is_served));
    }

    // An overloaded part misses its probes, but still serves requests.
    let is_only_busy = remedy == Remedy::Restart && is_succeeding(view);
    Some(Finding::unavailable(part, remedy, message).unless(is_only_busy))
}

fn missing_standby(view: &View, home: &ReplicaReport) -> Option<Finding> {
    let set = view.unit.status.desired_set()?;
    let listed = view.home_standbys()?;

    // An agent that gets no answer from its primary lists no standby. The reports of the standbys then decide.
    let mut streaming = if listed.is_empty() && home.health.stall.is_some() {
        let others = view.others().cloned();
        others
            .filter(|dc| view.fresh(dc).is_some_and(is_following))
            .collect()
    } else {
        streaming_of(listed)
    };

    // The primary keeps listing the standby of a hung WAL sender as streaming. Only the standby notices the silence.
    streaming.retain(|dc| !view.fresh(dc).is_some_and(has_lost_upstream));
    if streaming.intersection(&set.members).count() >= usize::from(set.required_acks) {
        return None;
    }

    let remedy = if may_standby_recover(view) {
        Remedy::Wait
    } else {
        Remedy::Operator
    };
    let finding = Finding::unavailable(Part::Standby, remedy, "no standby acknowledges commits");
    Some(finding.then(NextStep::runbook("DurabilityDegraded")))
}

/// Whether commits can be expected to resume without help: the primary is about to commit alone, or a standby's agent
/// reports, and either repairs the standby or has no complaint.
fn may_standby_recover(view: &View) -> bool {
    let unit = view.unit;
    let mut reports = view.others().filter_map(|dc| view.fresh(dc)).peekable();
    if reports.peek().is_none() {
        return may_commit_alone(&unit.spec, &unit.status, &unit.status.home);
    }

    reports.any(|report| {
        let health = &report.health;
        health.repair.is_some() || report.error.is_none() && health.remedy.is_none()
    })
}

/// The fault of a primary whose standbys stream, but too slowly for any commit. Successful responses do not lower the
/// effect, because reads need no standby. A move would not help, because its target must first receive the same WAL.
/// The platform has no other remedy either.
fn slow_standbys(view: &View, home: &ReplicaReport) -> Option<Finding> {
    let message = "the standbys acknowledge commits too slowly; check the network and the disks of the standbys";

    home.health.commits_stalled.then(|| {
        Finding::unavailable(Part::Standby, Remedy::Operator, message).then(sessions(view))
    })
}

fn is_following(standby: &ReplicaReport) -> bool {
    matches!(standby.state, ReplicaState::Following { .. })
}

fn has_lost_upstream(standby: &ReplicaReport) -> bool {
    matches!(
        standby.state,
        ReplicaState::Following {
            streaming: false,
            ..
        }
    )
}

/// The fault of a unit whose recent requests have all failed. This check catches the faults that no probe finds, such
/// as a release that answers each request with an error.
fn failing_requests(view: &View) -> Option<Finding> {
    // The failures of an earlier phase, such as an election, say nothing about this phase.
    let phase_age_ms = view.phase_age_ms();
    let within_ms = phase_age_ms.checked_sub(view.timing.gateway_alive_ms())?;

    let message = "every recent request has failed";
    let responses = &view.context.path.responses;
    responses
        .is_failing(view.now_ms, within_ms)
        .then(|| Finding::unavailable(Part::Instance, Remedy::Operator, message))
}

fn cache_fault(view: &View) -> Option<Finding> {
    let home = view.context.path.hosts.get(&view.unit.status.home)?;
    let PartState::Failed(cause) = &home.cache else {
        return None;
    };

    let message = format!("the cache is being restarted ({cause})");
    Some(Finding::degraded(Part::Cache, Remedy::Restart, message))
}

/// Chooses the target of a move that remedies a fault of `part`: a data center without that fault, preferably one
/// that keeps up with its replay, and then one in the home's region. The error explains why the unit cannot move.
fn relocation_target(view: &View, part: Part) -> Result<DcId, RuleViolation> {
    let mut candidates: Vec<&DcId> = view.others().collect();
    candidates.sort_by_key(|dc| {
        let is_behind = view.fresh(dc).is_some_and(has_replay_backlog);
        (is_behind, !view.unit.status.is_in_home_region(dc))
    });

    let mut first_obstacle = None;
    for dc in candidates {
        let Some(violation) = obstacle(view, dc, part) else {
            // Checked last, because lifting the flap protection is useless advice while no target is fit.
            return may_relocate(view).map(|()| dc.clone());
        };
        first_obstacle.get_or_insert(violation);
    }

    Err(first_obstacle.unwrap_or_else(|| reject(Rule::TargetReady, "there is no other replica")))
}

/// Whether a standby would need seconds to replay its WAL before a promotion.
fn has_replay_backlog(report: &ReplicaReport) -> bool {
    const BACKLOG_BYTES: u64 = 16 << 20;
    let positions = report.position.zip(report.replayed);
    positions.is_some_and(|(end, replayed)| end.flushed.0 > replayed.0 + BACKLOG_BYTES)
}

/// Why a move to `to` would not remedy a fault of `part`, or is not allowed.
fn obstacle(view: &View, to: &DcId, part: Part) -> Option<RuleViolation> {
    let hosts = &view.context.path.hosts;
    let Some(target) = hosts.get(to).filter(|target| target.is_ready()) else {
        let reason = format!("the gateway or the application is not ready in {to} either");
        return Some(reject(Rule::TargetReady, reason));
    };

    // During a rollout, the other data centers have yet to get the release that fails.
    let home = hosts.get(&view.unit.status.home);
    if part == Part::Instance && home.is_some_and(|home| home.revision != target.revision) {
        let reason = format!("{to} runs another revision of the application");
        return Some(reject(Rule::TargetReady, reason));
    }

    // Replicas grow at the same rate, so a target with barely enough room would be next.
    let disk = view.context.hosts.get(to);
    let is_tight = disk.is_none_or(|disk| disk.disk_free_bytes < 2 * required_disk_bytes(disk));
    if part == Part::Disk && is_tight {
        let reason = format!("the disk in {to} is nearly full too");
        return Some(reject(Rule::Capacity, reason));
    }

    move_rejection(view, to)
}
