//! Takes the hosts through the stages of an upgrade or a rollback, one host at a time.
//!
//! Each attempt derives its action from the stored progress and the reports, because the leader is restarted along the way.

use std::collections::BTreeSet;

use dujiang_api::operation::upgrade::{
    HostProgress, HostStage, PENDING_GUARD, RollBackPlatform, UpgradeProgress,
};
use dujiang_api::operation::{Move, Operation, OperationSpec, OperationState};
use dujiang_api::protocol::report::ReplicaState;
use dujiang_api::unit::{Phase, Unit};
use dujiang_assignment::{TaskState, Work};
use dujiang_control_core::Cluster;
use dujiang_control_core::cache::ResourceCache;
use dujiang_control_core::cluster::unit_state::ObservedState;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_control_core::operations::{Context, child_operation};
use dujiang_database::command::Command;
use dujiang_hosts::{tasks, work_report};
use dujiang_types::{DcId, HostId, UnitId};
use dujiang_unit::controller::{check_standby_restart, move_rejection};
use dujiang_workflow::Progress;
use jiff::SignedDuration;

use crate::workflows::move_target;

/// How long a host may stay in one stage without progress before the upgrade fails. The limit exceeds the longest
/// shutdown grace period of an instance.
const STALL_TIMEOUT: SignedDuration = SignedDuration::from_mins(15);
/// The longest wait for conditions that are desirable but not required before a host restarts, such as finished tasks
/// and streaming standbys. The limit ensures that a tenant's job or a broken standby cannot prevent a rollback.
const OPTIONAL_WAIT: SignedDuration = SignedDuration::from_mins(2);
const DRAIN_TIME_MIN: SignedDuration = SignedDuration::from_secs(2);
/// How many moves per unit one stage may start before the upgrade fails. Several attempts are allowed, because a
/// primary declines a move while a long transaction is open.
const MOVES_PER_UNIT_MAX: usize = 5;
/// The name of the gateway among a host's instances.
const GATEWAY: &str = "gateway";

/// The reason why a host's stage is still waiting, or `None` if the stage is complete. The text is stored, so it must
/// not contain a measurement that changes with every attempt.
type Waiting = Option<String>;

/// The initial progress of an upgrade or a rollback to `version`, in which no host is done yet.
pub(super) fn begin(version: String) -> UpgradeProgress {
    UpgradeProgress {
        version,
        ..UpgradeProgress::default()
    }
}

/// Makes one attempt to advance a platform upgrade or rollback: works on the current host's stage, or selects the next
/// host. Returns `Done` when all hosts run the target version, and fails if a host stalls. A pause takes effect between
/// two hosts.
pub(super) async fn advance(
    ctx: &mut Context,
    operation: &mut Operation,
    progress: &mut UpgradeProgress,
) -> ApiResult<Progress> {
    let cache = ctx.cluster.unguarded_snapshot();
    let now = ctx.cluster.now();

    // A host that was removed meanwhile is skipped.
    let current = progress
        .host
        .take()
        .and_then(|host| Some((cache.hosts.get(&host.name)?, host)));
    let Some((record, mut host)) = current else {
        if operation.status.paused {
            return Ok(Progress::Waiting);
        }

        progress.host = next_host(
            &ctx.cluster,
            progress,
            operation.spec.is::<RollBackPlatform>(),
        );
        return Ok(if progress.host.is_some() {
            Progress::Waiting
        } else {
            Progress::Done
        });
    };

    let mut attempt = Attempt {
        ctx,
        operation: &mut *operation,
        cache: &cache,
        version: &progress.version,
        dc: &record.spec.dc,
        host: &mut host,
    };
    progress.waiting = attempt.run().await?;

    let name = &host.name;
    if let Some(reason) = &progress.waiting {
        if now > host.since + drain_time(&cache) + STALL_TIMEOUT {
            return Err(stopped(name, reason));
        }
        progress.host = Some(host);
    } else if let Some(stage) = next_stage(host.stage) {
        progress.host = Some(HostProgress {
            stage,
            since: now,
            moves: 0,
            ..host
        });
    } else {
        progress.done.insert(name.clone());
        let count = format!("{} of {} hosts", progress.done.len(), cache.hosts.len());
        let outcome = format!("{name} runs {} ({count})", progress.version);
        operation.status.log("switched", outcome, now);
    }

    Ok(Progress::Waiting)
}

fn stopped(host: &HostId, reason: &str) -> ApiError {
    rejected(format!(
        "stopped at {host}: {reason}; continue with `dujiang platform upgrade` or `dujiang platform rollback`"
    ))
}

fn next_stage(stage: HostStage) -> Option<HostStage> {
    match stage {
        HostStage::Evacuate => Some(HostStage::Switch),
        HostStage::Switch => Some(HostStage::RestartStandbys),
        HostStage::RestartStandbys => Some(HostStage::MoveBack),
        HostStage::MoveBack => None,
    }
}

/// Selects the next host to switch, or `None` when all hosts are done.
///
/// Control hosts are the first to be upgraded and the last to be rolled back. A rollback takes hosts that are down
/// last, so that they do not delay the other hosts.
fn next_host(
    cluster: &Cluster,
    progress: &UpgradeProgress,
    is_rollback: bool,
) -> Option<HostProgress> {
    let cache = cluster.unguarded_snapshot();
    let remaining = cache
        .hosts
        .iter()
        .filter(|(name, _)| !progress.done.contains(*name));
    let (name, _) = remaining.min_by_key(|(name, host)| {
        let is_down = is_rollback && !cluster.is_reporting(name);
        (is_down, host.spec.control == is_rollback)
    })?;

    Some(HostProgress {
        name: name.clone(),
        stage: HostStage::Evacuate,
        since: cluster.now(),
        moved: BTreeSet::new(),
        moves: 0,
        unready: BTreeSet::new(),
    })
}

/// How long a platform upgrade waits for clients to leave a host's gateway before restarting it: the TTL of the
/// gateways' DNS records, and at least two seconds. In this time resolvers drop the address, and busy clients give up
/// their connections.
fn drain_time(cache: &ResourceCache) -> SignedDuration {
    let mut applications = cache.applications.values();
    let ttl_s = applications.find_map(|application| Some(application.spec.dns.as_ref()?.ttl_s));
    SignedDuration::from_secs(ttl_s.unwrap_or(0).into()).max(DRAIN_TIME_MIN)
}

pub(super) fn is_streaming(cluster: &Cluster, unit: &Unit, dc: &DcId) -> bool {
    ObservedState::of(cluster, unit)
        .fresh_report(dc)
        .is_some_and(|report| {
            matches!(
                report.state,
                ReplicaState::Following {
                    streaming: true,
                    ..
                }
            )
        })
}

/// The context of one attempt to complete the current upgrade stage of one host.
struct Attempt<'a> {
    ctx: &'a mut Context,
    operation: &'a mut Operation,
    cache: &'a ResourceCache,
    version: &'a str,
    dc: &'a DcId,
    host: &'a mut HostProgress,
}

impl<'a> Attempt<'a> {
    async fn run(&mut self) -> ApiResult<Waiting> {
        if !self.ctx.cluster.is_reporting(&self.host.name) {
            return Ok(Some(tasks::UNREACHABLE.to_owned()));
        }

        // One move at a time, and no restart during a move or a failover.
        for (id, unit) in self.units() {
            let others = self.ctx.active_on(id);
            let is_moving = |other: &Operation| {
                other.spec.is::<Move>() && other.status.state != OperationState::Awaiting
            };
            let is_failing_over =
                !matches!(unit.status.phase, Phase::Serving | Phase::Initializing);

            if others.iter().any(is_moving) || is_failing_over && self.may_wait() {
                return Ok(Some(format!("{} is moving", unit.path())));
            }
        }

        match self.host.stage {
            HostStage::Evacuate => self.evacuate(),
            HostStage::Switch => self.switch().await,
            HostStage::RestartStandbys => self.restart_standbys().await,
            HostStage::MoveBack => self.move_back(),
        }
    }

    /// Returns the units that have a replica on the host that is being upgraded or rolled back.
    fn units(&self) -> Vec<(&'a UnitId, &'a Unit)> {
        let all = self.cache.units.iter();
        all.filter(|(_, unit)| unit.status.placement_on(&self.host.name).is_some())
            .collect()
    }

    /// Returns the serving units that have a standby on the host that is being upgraded or rolled back.
    fn standbys(&self) -> Vec<(&'a UnitId, &'a Unit)> {
        let mut units = self.units();
        units.retain(|(_, unit)| {
            unit.status.phase == Phase::Serving && unit.status.home != *self.dc
        });
        units
    }

    fn may_wait(&self) -> bool {
        self.ctx.cluster.now() < self.host.since + OPTIONAL_WAIT
    }

    fn has_version(&self) -> bool {
        self.ctx
            .cluster
            .observed()
            .version_of(&self.host.name)
            .as_deref()
            == Some(self.version)
    }

    fn evacuate(&mut self) -> ApiResult<Waiting> {
        if !self.has_version() {
            for (id, unit) in self.units() {
                let status = &unit.status;
                if status.home == *self.dc
                    && status.phase == Phase::Serving
                    && status.placement.len() > 1
                {
                    return match move_target(&self.ctx.cluster, unit) {
                        Ok(to) => self.start_move(id, unit, to),
                        Err(reason) => Ok(Some(format!("{} cannot move: {reason}", unit.path()))),
                    };
                }
            }

            if let Some(reason) = self.obstacle_to_restart() {
                return Ok(Some(reason));
            }
        }

        self.host.unready = self.already_broken();
        Ok(None)
    }

    /// The names of the host's instances that are already not ready, so that the version switch need not wait for them.
    ///
    /// The gateway is never included. When an upgrade is resumed, an instance that is ready on a host with the old
    /// version is not included either, because the earlier attempt probably broke that instance.
    fn already_broken(&self) -> BTreeSet<String> {
        let is_resumed = self.has_version() && !self.operation.spec.is::<RollBackPlatform>();
        let observed = self.ctx.cluster.observed();
        let works_on_old_version = |name: &str| {
            observed.agents.iter().any(|(host, seen)| {
                let is_ready = seen
                    .report
                    .instances
                    .get(name)
                    .is_some_and(|instance| instance.ready);
                is_ready && observed.version_of(host).as_deref() != Some(self.version)
            })
        };

        let mut broken = BTreeSet::new();
        if let Some(seen) = observed.agents.get(&self.host.name) {
            for (name, instance) in &seen.report.instances {
                let is_required =
                    instance.ready || name == GATEWAY || is_resumed && works_on_old_version(name);
                if !is_required {
                    broken.insert(name.clone());
                }
            }
        }

        broken
    }

    fn obstacle_to_restart(&self) -> Waiting {
        let cluster = &self.ctx.cluster;
        if cluster.now() < self.host.since + drain_time(self.cache) {
            return Some("clients are leaving the gateway".to_owned());
        }
        if !self.may_wait() {
            return None;
        }

        // A new agent would have to repeat a rewind or a backup, and would end a command.
        for (_, unit) in self.standbys() {
            if !is_streaming(cluster, unit, self.dc) {
                return Some(format!("the standby of {} does not stream", unit.path()));
            }
        }
        let is_idle = work_report(cluster, &self.host.name)
            .is_some_and(|report| report.tasks.values().all(|task| task.is_finished()));
        (!is_idle).then(|| "the host is running a task".to_owned())
    }

    fn start_move(&mut self, id: &UnitId, unit: &Unit, to: DcId) -> ApiResult<Waiting> {
        let now = self.ctx.cluster.now();
        self.host.moved.insert(id.clone());
        self.host.moves += 1;
        self.host.since = now;
        if self.host.moves > MOVES_PER_UNIT_MAX * self.host.moved.len() {
            let reason = format!("the moves of {} keep failing", unit.path());
            return Err(stopped(&self.host.name, &reason));
        }

        let summary = format!("{} moves to {to}", unit.name());
        let spec = OperationSpec::new(&Move {
            unit: id.clone(),
            to,
        });
        let mut child = child_operation(self.operation, spec, &summary, now);
        child.metadata.scope = unit.scope().clone();
        self.ctx.txn.save(&child)?;

        Ok(Some(format!("{} is moving", unit.path())))
    }

    async fn run_task(&mut self, label: &str, work: Work) -> ApiResult<Waiting> {
        let name = &self.host.name;
        match Box::pin(tasks::poll(
            &self.ctx.cluster,
            self.operation,
            label,
            name,
            work,
        ))
        .await?
        {
            TaskState::Succeeded(_) => Ok(None),
            TaskState::Failed(cause) => Err(stopped(name, &cause)),
            TaskState::Blocked(reason) => Ok(Some(reason)),
            TaskState::Running(_) => Ok(Some("the agent is restarting".to_owned())),
        }
    }

    async fn switch(&mut self) -> ApiResult<Waiting> {
        let work = Work::SwitchVersion {
            version: self.version.to_owned(),
            unready: self.host.unready.clone(),
        };

        match self.run_task("switch", work).await? {
            None if !self.has_version() => Ok(Some("the new agent has not reported".to_owned())),
            waiting => Ok(waiting),
        }
    }

    /// Restarts the host's standbys whose guard still runs the old version. A standby that the unit needs to
    /// acknowledge commits is skipped, and its restart remains pending.
    async fn restart_standbys(&mut self) -> ApiResult<Waiting> {
        let cluster = self.ctx.cluster.clone();
        let reports = work_report(&cluster, &self.host.name);

        for (id, unit) in self.standbys() {
            let waiting = Some(format!("the standby of {} is restarting", unit.path()));
            let report = reports
                .as_ref()
                .and_then(|reports| reports.databases.get(id))
                .filter(|report| report.version.is_some() && is_streaming(&cluster, unit, self.dc));

            // If other changes are pending too, leave the restart to the unit's owner: those changes may need a certain
            // order.
            let is_left_alone = report.is_some_and(|report| {
                report.pending_restart != [PENDING_GUARD] || is_needed_for_commits(unit, self.dc)
            });
            if is_left_alone {
                continue;
            }

            let is_safe = report.is_some()
                && check_standby_restart(
                    &ObservedState::of(&cluster, unit).view(unit, None),
                    self.dc,
                )
                .is_ok();
            if is_safe {
                let work = Work::Database {
                    unit: id.clone(),
                    command: Command::Restart,
                };
                self.run_task(&format!("restart {id}"), work).await?;
            }
            if is_safe || self.may_wait() {
                return Ok(waiting);
            }
        }

        Ok(None)
    }

    fn move_back(&mut self) -> ApiResult<Waiting> {
        let mut standbys = self.standbys().into_iter();
        let Some((id, unit)) = standbys.find(|(id, _)| self.host.moved.contains(*id)) else {
            return Ok(None);
        };

        let observed = ObservedState::of(&self.ctx.cluster, unit);
        match move_rejection(&observed.view(unit, None), self.dc) {
            None => self.start_move(id, unit, self.dc.clone()),
            Some(rejection) => Ok(Some(format!(
                "moving {} back fails the rule {}",
                unit.path(),
                rejection.rule
            ))),
        }
    }
}

/// Whether the unit's commits block without its standby in `dc`.
fn is_needed_for_commits(unit: &Unit, dc: &DcId) -> bool {
    unit.status.claims.iter().any(|claim| {
        let others = claim.set.members.iter().filter(|member| *member != dc);
        others.count() < usize::from(claim.set.required_acks)
    })
}
