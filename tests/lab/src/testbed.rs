//! A platform in the lab, with its clients and the checks that follow every fault.

use std::time::{Duration, Instant};

use dujiang_api::operation::Move;
use dujiang_api::status::Status;
use dujiang_bank_tools::end_of_day::{CutOff, Day};
use dujiang_bank_tools::load::RetryPolicy;
use dujiang_bank_tools::verify::{self, Report};
use dujiang_bank_tools::workload::Mix;
use dujiang_drill::health::{ClientExt as _, Goal};
use dujiang_platform::cluster::Cluster;
use dujiang_platform::etcd;
use dujiang_types::error::chain;
use dujiang_types::{DcId, UnitId};

use crate::catalog::{Equipment, Fault};
use crate::clients::{Loads, LocalClients};
use crate::clock::Clock;
use crate::disk::Disk;
use crate::fault::Injector;
use crate::history::History;
use crate::observer::{self, Observer};
use crate::topology::Lab;
use crate::victims::Target;
use crate::{tenant, tunnels, visits};

/// Time for every unit to be healthy and serve payments after a fault is healed. Allows for a base backup on
/// a busy host.
pub const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);
const MOVE_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The size of the faulty disk in MiB. It has room for the test databases, for the WAL that they retain for a missing
/// standby, and for a second copy of a database during a rebuild.
const DISK_MB: u32 = 1_400;
/// The size in MiB of the disk that is shared with the hostile tenant. The disk also has room for everything that the
/// tenant is entitled to: a database of 1 GiB, its WAL, files and logs.
const SHARED_DISK_MB: u32 = 3_500;
/// Bank operations per second. A higher rate leaves two CPUs no capacity for recovery.
const RATE: u32 = 12;
/// List transactions per second from external clients.
const RATE_LISTS: u32 = 5;
/// List transactions per second from clients inside each data center, which would observe stale reads from an
/// isolated primary.
const LOCAL_RATE: u32 = 2;
/// The retry policy of the clients inside the data centers. Clients in an isolated data center give up early, so that
/// they do not delay the case.
const LOCAL_RETRY: RetryPolicy = RetryPolicy {
    timeout: Duration::from_secs(2),
    attempts: 1,
};

const REPORTED_VIOLATIONS_MAX: usize = 5;

/// Result of one case.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct CaseResult {
    /// Longest write gap of any unit, in seconds; `None` without load.
    pub outage_s: Option<f64>,
    /// Seconds from healing the fault until the platform was healthy.
    pub recovery_s: Option<f64>,
    /// Payments acknowledged.
    pub acknowledged: u64,
    /// List transactions acknowledged.
    pub transactions: u64,
    /// Invariant violations, split brains and recovery timeouts.
    pub failures: Vec<String>,
    /// Descriptions of the times when the status or the alerts contradicted what the clients saw. Like a failure, a
    /// misreport fails the case.
    pub misreports: Vec<String>,
    /// Targets for the write gap or the latency that were missed. They depend on the machine, and do not fail the case.
    pub missed_targets: Vec<String>,
    /// Seconds from injecting the fault until the platform had cured it; `None` for a timed fault, or if it was not cured.
    pub cured_after_s: Option<f64>,
    /// The payments' p99 latency in milliseconds, before and during the fault; `None` unless the row measures it.
    pub p99_ms: Option<(f64, f64)>,
    /// Why the fault could not be injected or had no effect.
    pub not_injected: Option<String>,
    /// The name and the duration of each step of a cell, in order. They show where the time of the matrix goes.
    pub steps: Vec<(&'static str, Duration)>,
}

impl CaseResult {
    /// Records the end of a step, which began when the previous step ended. The first step began at `case_start`.
    pub(crate) fn end_step(&mut self, name: &'static str, case_start: Instant) {
        let earlier: Duration = self.steps.iter().map(|(_, duration)| *duration).sum();
        let duration = case_start.elapsed().saturating_sub(earlier);
        self.steps.push((name, duration));
    }

    /// Records a missed target if the longest write gap, `gap`, exceeds `target`.
    pub fn judge_gap(&mut self, gap: Duration, target: Duration) {
        if gap > target {
            self.missed_targets.push(format!(
                "the write gap of {:.1} s exceeds the target of {} s",
                gap.as_secs_f64(),
                target.as_secs()
            ));
        }
    }

    /// Whether the case has a failure or a misreport.
    pub fn has_failed(&self) -> bool {
        !self.failures.is_empty() || !self.misreports.is_empty()
    }

    /// The reason why the case proves nothing, if its fault could not be injected or had no effect. Returns `None` for
    /// a failed case, because a failure is always conclusive.
    pub fn inconclusive(&self) -> Option<&str> {
        if self.has_failed() {
            return None;
        }
        self.not_injected.as_deref()
    }

    /// All messages about the case: failures, misreports, missed targets, and the reason why the fault was not
    /// injected.
    pub fn notes(&self) -> impl Iterator<Item = &String> {
        self.failures
            .iter()
            .chain(&self.misreports)
            .chain(&self.missed_targets)
            .chain(&self.not_injected)
    }
}

impl From<CaseError> for CaseResult {
    fn from(error: CaseError) -> Self {
        Self {
            failures: vec![format!("the case was aborted: {}", chain(&*error))],
            ..Self::default()
        }
    }
}

/// An error that aborts a case.
pub type CaseError = Box<dyn std::error::Error>;

/// A monitored platform in the lab.
#[derive(Debug)]
pub struct Testbed {
    /// Injects faults into the platform.
    pub injector: Injector,
    /// The extra equipment that the platform has, in addition to the bank and the `lists` application.
    pub equipment: Equipment,
    seed: u64,
}

/// The data center that has the fault devices and receives most faults.
pub fn first_dc() -> DcId {
    DcId::new("chengdu-1").unwrap_or_else(|_| unreachable!("it is a valid name"))
}

pub(crate) fn unit(number: usize) -> UnitId {
    UnitId::new(format!("unit-{number}")).unwrap_or_else(|_| unreachable!("it is a valid name"))
}

/// The numbers of the units that faults target: one unit of the bank and the unit of `lists`, so that both checkers
/// observe each fault.
const TARGET_UNITS: [usize; 2] = [1, LISTS_UNIT];
const LISTS_UNIT: usize = 4;
/// The bank's units.
pub(crate) const BANK_UNITS: [usize; 3] = [1, 2, 3];

impl Testbed {
    /// Starts a platform with a replicated control plane and waits until it is healthy.
    pub async fn set_up(lab: &Lab, equipment: Equipment, seed: u64) -> Result<Self, CaseError> {
        lab.heal();
        let mut networks = lab.networks();
        let clock = match equipment {
            Equipment::Clock => Clock::create(&tempfile::tempdir()?.keep())?,
            _ => None,
        };
        if let (Some(clock), Some(launcher)) = (&clock, networks.launchers.first_mut()) {
            launcher.extend(clock.launcher());
        }

        let mut cluster = Cluster::prepare_in(networks)?
            .with_lists(&[])?
            .with_fast_failover()?;
        match equipment {
            Equipment::Sidecar => visits::add_to_manifest(&cluster)?,
            Equipment::Tenant => tenant::add_to_manifest(&cluster)?,
            Equipment::Witness => cluster = cluster.with_witness()?,
            Equipment::None | Equipment::Disk | Equipment::Clock => {}
        }

        let cluster = cluster.up_ha().await?;
        let disk = match equipment {
            Equipment::Disk => Some(Disk::install(cluster.data(), &first_dc(), DISK_MB)?),
            Equipment::Tenant => {
                tenant::sign_up(&cluster)?;
                Some(Disk::install(cluster.data(), &first_dc(), SHARED_DISK_MB)?)
            }
            Equipment::None | Equipment::Clock | Equipment::Sidecar | Equipment::Witness => None,
        };
        cluster.wait_healthy().await?;
        tunnels::open(lab, &cluster);

        Ok(Self {
            injector: Injector {
                lab: lab.clone(),
                cluster,
                disk,
                clock,
            },
            equipment,
            seed,
        })
    }

    /// Prepares a platform on which a row has passed for the next row, whose fault is `fault`. Puts the units and the etcd
    /// leader where a new platform has them, so that the fault hits the same parts as on a new platform.
    ///
    /// An error gives the reason why the row needs a new platform.
    pub async fn prepare_reuse(&self, fault: Fault) -> Result<(), CaseError> {
        if fault.equipment() != self.equipment {
            return Err("the row needs other equipment".into());
        }
        if fault.spoils_platform() {
            return Err("each cell of the row needs its own platform".into());
        }

        // A new platform has its leader in the first data center, and no command moves the leader back.
        let status = self.cluster().wait_healthy().await?;
        let leader = DcId::new(&status.leader)?;
        if matches!(fault, Fault::Network(_) | Fault::ClockJump(_)) && leader != first_dc() {
            return Err("the fault would miss the control plane leader".into());
        }

        etcd::move_leader(self.cluster(), &leader)?;
        self.cluster().dujiang(&["platform", "failback"]).await?;
        self.cluster().wait_healthy().await?;
        Ok(())
    }

    pub(crate) fn cluster(&self) -> &Cluster {
        &self.injector.cluster
    }

    pub(crate) async fn status(&self) -> Result<Status, CaseError> {
        Ok(self.cluster().control()?.status().await?)
    }

    /// The units that have clients. The hostile tenant's unit has none, and its health does not matter.
    fn served_units(&self) -> Vec<UnitId> {
        let count = match self.equipment {
            Equipment::Sidecar => visits::UNIT,
            _ => LISTS_UNIT,
        };
        (1..=count).map(unit).collect()
    }

    /// Starts the workloads on new accounts and lists, and observes them.
    pub async fn load(&mut self) -> Result<Loads, CaseError> {
        self.seed += 1;
        let cluster = self.cluster();
        let bank = cluster.load(RATE, Mix::default(), self.seed).await?;
        let lists = cluster.load_lists(RATE_LISTS, self.seed)?;
        let gateways = cluster.environment()?.gateways;
        let local = LocalClients::start(
            &self.injector.lab,
            &lists,
            gateways,
            LOCAL_RATE,
            LOCAL_RETRY,
        );

        let mut journals = vec![cluster.journal(), cluster.lists_journal()];
        let mut visits = None;
        if self.equipment == Equipment::Sidecar {
            visits = Some(visits::load(cluster)?);
            journals.push(visits::journal(cluster));
        }

        let observer = Observer::start(&cluster.control()?, self.served_units(), &journals)?;
        Ok(Loads {
            bank,
            lists,
            local,
            visits,
            observer,
        })
    }

    /// Moves the target units into the data center that receives the fault, which is normally the first data center. A
    /// power cut instead hits the worst case: the data center with both the control plane leader and the etcd leader.
    pub(crate) async fn prepare_target(&self, fault: Fault) -> Result<Target, CaseError> {
        let control = self.cluster().control()?;
        let mut status = self.cluster().wait_healthy().await?;
        let both_leaders = fault == Fault::PowerCut;
        let dc = match DcId::new(&status.leader) {
            Ok(leader) if both_leaders => leader,
            _ => first_dc(),
        };
        let units = match fault.equipment() {
            Equipment::Sidecar => vec![unit(visits::UNIT)],
            _ => TARGET_UNITS.map(unit).to_vec(),
        };
        let deadline = Instant::now() + RECOVERY_TIMEOUT;
        let mut rejected = String::new();

        loop {
            let away: Vec<_> = units
                .iter()
                .filter(|unit| status.units[*unit].unit.status.home != dc)
                .collect();
            let Some(first) = away.first() else { break };
            if Instant::now() > deadline {
                let missing = format!("{first} has not moved{rejected}");
                return Err(missing.into());
            }

            // A move is rejected while another is in progress, and aborted if draining is slow, so retry.
            for unit in away {
                if let Err(error) = control.request_move(unit, &dc).await {
                    rejected = format!("; the last move was rejected: {error}");
                }
            }

            tokio::time::sleep(MOVE_RETRY_INTERVAL).await;
            status = control
                .wait_for(RECOVERY_TIMEOUT, |status| Goal::Healthy.unmet(status))
                .await?;
        }

        if both_leaders {
            etcd::move_leader(self.cluster(), &dc)?;
        }

        let leader = DcId::new(self.status().await?.leader).unwrap_or_else(|_| dc.clone());
        Ok(Target {
            dc,
            units,
            leader,
            destination: None,
        })
    }

    /// Waits until the platform is healthy, no move is left and, under `load`, every unit has committed a new write.
    pub async fn await_recovery(
        &self,
        result: &mut CaseResult,
        load: Option<&Loads>,
    ) -> Result<(), CaseError> {
        let healed_at = Instant::now();
        let served = self.served_units();
        let unmet = |status: &Status| {
            let mut status = status.clone();
            status.units.retain(|name, _| served.contains(name));
            Goal::Healthy
                .unmet(&status)
                .or_else(|| unfinished_move(&status))
        };
        let control = self.cluster().control()?;
        if let Err(error) = control.wait_for(RECOVERY_TIMEOUT, unmet).await {
            result.failures.push(format!("did not recover: {error}"));
            return Ok(());
        }

        result.recovery_s = Some(healed_at.elapsed().as_secs_f64());
        let Some(load) = load else { return Ok(()) };
        let deadline = healed_at + RECOVERY_TIMEOUT;
        let silent = load.wait_for_commits(observer::now(), deadline).await?;
        let describe = |unit| format!("{unit} committed nothing after it had recovered");
        result.failures.extend(silent.into_iter().map(describe));
        Ok(())
    }

    /// Cuts off every unit's business day, so that end-of-day processing overlaps the next fault.
    pub async fn cut_off(&self) -> Result<CutOff, CaseError> {
        Ok(CutOff::take(&tunnels::environment(self.cluster())?).await?)
    }

    /// Waits until every unit has closed its day.
    pub async fn await_closed(
        &self,
        result: &mut CaseResult,
        cut_off: CutOff,
    ) -> Result<(), CaseError> {
        let days = cut_off.wait_closed().await;
        let open = days
            .iter()
            .filter(|(_, cut_off)| !matches!(cut_off, Day::Closed { .. }));
        result.failures.extend(
            open.map(|(unit, cut_off)| format!("{unit} did not end its business day: {cut_off:?}")),
        );

        Ok(())
    }

    /// Stops the clients, and adds their counts and the longest write gap after `fault_at` to `result`.
    pub async fn stop_load(
        result: &mut CaseResult,
        load: Loads,
        fault_at: Duration,
    ) -> Result<History, CaseError> {
        let history = load.history()?;
        let lists = load.stop().await?;
        result.outage_s = Some(history.longest_gap(fault_at).as_secs_f64());
        result.acknowledged = BANK_UNITS
            .iter()
            .map(|number| history.units[&unit(*number)].commits.len() as u64)
            .sum();
        result.transactions = lists.total.acknowledged;
        Ok(history)
    }

    /// Adds split brains and the checkers' violations to `result`. The clients must have stopped.
    pub async fn verify(&self, result: &mut CaseResult) -> Result<(), CaseError> {
        let conflicts = self.cluster().primaries().take_conflicts();
        result.failures.extend(conflicts.into_iter().take(3));

        if !self.cluster().journal().exists() {
            return Ok(());
        }

        result.failures.extend(
            self.cluster()
                .verify_lists()?
                .violations
                .into_iter()
                .take(REPORTED_VIOLATIONS_MAX),
        );

        match tunnels::verify(self.cluster()).await {
            Ok(report) => {
                result.failures.extend(
                    report
                        .violations
                        .iter()
                        .take(REPORTED_VIOLATIONS_MAX)
                        .map(ToString::to_string),
                );

                if has_stuck_messages(&report, result.outage_s.unwrap_or_default()) {
                    let seconds = report.settled_s;
                    let failure = format!("messages were still in transit after {seconds:.0} s");
                    result.failures.push(failure);
                }
            }
            Err(error) => result.failures.push(error.to_string()),
        }

        Ok(())
    }
}

/// Whether the ledger checker gave up waiting for messages that should have arrived. The checker itself tolerates
/// messages that have been in transit for a few minutes. `outage_s` is the longest write gap of the case.
///
/// An interbank payment is resent with an exponential backoff. After an outage that was longer than the checker's
/// wait, a payment that is still in transit may therefore not be due yet.
fn has_stuck_messages(report: &Report, outage_s: f64) -> bool {
    let wait_s = verify::Options::default().settle.as_secs_f64();
    let may_be_backing_off = report.backlog > 0 && outage_s >= wait_s;

    report.settled_s >= wait_s && !may_be_backing_off
}

/// Describes a move that has not ended, if there is one.
///
/// A requested move can wait for seconds while its unit is healthy, for example until the target's promise to the
/// primary expires. If the checks began meanwhile, the move would close their database connections.
fn unfinished_move(status: &Status) -> Option<String> {
    status
        .operations
        .iter()
        .find(|operation| operation.spec.is::<Move>())
        .map(|operation| format!("{} has not ended", operation.metadata.name))
}
