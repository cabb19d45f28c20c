//! Runs one case of the fault matrix: injects a fault during a phase of operation, heals it and verifies the
//! result.

use std::fmt;
use std::fs;
use std::time::{Duration, Instant};

use dujiang_api::error::chain;
use dujiang_api::status::Status;
use dujiang_api::unit::Phase;
use dujiang_api::{DcId, UnitId};
use dujiang_bank_tools::end_of_day::{CutOff, Day};
use dujiang_bank_tools::load::RetryPolicy;
use dujiang_bank_tools::workload::Mix;
use dujiang_drill::health::{ClientExt as _, Goal};
use dujiang_e2e::cluster::Cluster;
use dujiang_e2e::etcd;
use jiff::Timestamp;
use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};

use crate::clients::{Loads, LocalClients};
use crate::clock::Clock;
use crate::disk::Disk;
use crate::fault::{Fault, Injector, Target};
use crate::payments;
use crate::topology::Lab;
use crate::tunnels;

/// Time for every unit to be healthy and serve payments after a fault is healed. Allows for a base backup on
/// a busy host.
pub const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);
const PHASE_TIMEOUT: Duration = Duration::from_secs(15);
const MOVE_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Short enough to observe holding and sealing, which take a few hundred milliseconds.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// An immediate shutdown takes a fraction of a second.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// Ensures that every unit has requests in flight when the fault is injected.
const WARM_UP: Duration = Duration::from_millis(1_500);
/// Bank operations per second. A higher rate leaves two CPUs no capacity for recovery.
const RATE: u32 = 12;
/// List transactions per second from external clients.
const RATE_LISTS: u32 = 5;
/// List transactions per second from clients inside each data center, which would observe stale reads from an
/// isolated primary.
const LOCAL_RATE: u32 = 2;
/// Clients in an isolated data center give up early so that they do not delay the case.
const LOCAL_RETRY: RetryPolicy = RetryPolicy {
    timeout: Duration::from_secs(2),
    attempts: 1,
};

const REPORTED_VIOLATIONS_MAX: usize = 5;

/// What the platform is doing when the fault is injected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Activity {
    /// No load.
    Idle,
    /// Constant load, as in all following variants.
    Load,
    /// A planned move is in progress.
    Move,
    /// The primary was killed and no standby has been promoted yet.
    Failover,
    /// A replica is being rebuilt.
    Rebuild,
}

impl Activity {
    /// The columns of the matrix.
    pub const ALL: [Self; 5] = [
        Self::Idle,
        Self::Load,
        Self::Move,
        Self::Failover,
        Self::Rebuild,
    ];
}

impl fmt::Display for Activity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Idle => "idle",
            Self::Load => "under load",
            Self::Move => "mid-move",
            Self::Failover => "mid-failover",
            Self::Rebuild => "mid-rebuild",
        })
    }
}

/// Result of one case.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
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
    /// Why the fault could not be injected or had no effect.
    pub not_injected: Option<String>,
}

impl CaseResult {
    /// Why the case proves nothing. A failure is always conclusive.
    pub fn inconclusive(&self) -> Option<&str> {
        self.not_injected
            .as_deref()
            .filter(|_| self.failures.is_empty())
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
    seed: u64,
}

/// Optional fault devices of the first data center.
#[derive(Debug, Clone, Copy, Default)]
pub struct Devices {
    /// A disk that can fail.
    pub disk: bool,
    /// A wall clock that can jump.
    pub clock: bool,
}

/// The data center that has the fault devices and receives most faults.
pub fn first_dc() -> DcId {
    DcId::new("chengdu-1").unwrap_or_else(|_| unreachable!("it is a valid name"))
}

pub(crate) fn unit(number: usize) -> UnitId {
    UnitId::new(format!("unit-{number}")).unwrap_or_else(|_| unreachable!("it is a valid name"))
}

/// One bank unit and the lists unit, so that both checkers observe each fault.
const TARGET_UNITS: [usize; 2] = [1, 4];
/// Units whose primaries are killed for a mid-failover case, so that the fault hits the failover candidate.
const FAILOVER_UNITS: [usize; 2] = [2, 4];

impl Testbed {
    /// Starts a platform with a replicated control plane and waits until it is healthy.
    pub async fn set_up(lab: &Lab, extras: Devices, seed: u64) -> Result<Self, CaseError> {
        lab.heal();
        let mut nets = lab.networks();
        let clock_dir = tempfile::tempdir()?.keep();
        let clock = if extras.clock {
            Clock::create(&clock_dir)?
        } else {
            None
        };
        if let (Some(clock), Some(launcher)) = (&clock, nets.launchers.first_mut()) {
            launcher.extend(clock.launcher());
        }

        let cluster = Cluster::prepare_in(nets)?
            .with_lists(&[])?
            .with_fast_failover()?
            .up_ha()
            .await?;
        let disk = if extras.disk {
            Some(Disk::install(cluster.data(), &first_dc())?)
        } else {
            None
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
            seed,
        })
    }

    fn cluster(&self) -> &Cluster {
        &self.injector.cluster
    }

    async fn status(&self) -> Result<Status, CaseError> {
        Ok(self.cluster().control()?.status().await?)
    }

    /// Starts the workloads on new accounts and lists.
    pub async fn load(&mut self, mix: Mix) -> Result<Loads, CaseError> {
        self.seed += 1;
        let bank = self.cluster().load(RATE, mix, self.seed).await?;
        let lists = self.cluster().load_lists(RATE_LISTS, self.seed)?;
        let gateways = self.cluster().environment()?.gateways;
        let local = LocalClients::start(
            &self.injector.lab,
            &lists,
            gateways,
            LOCAL_RATE,
            LOCAL_RETRY,
        );

        Ok(Loads { bank, lists, local })
    }

    /// Moves the target units into the data center that receives the fault. This is the first one, except for
    /// a power failure, which hits the worst case: the data center with both the control plane leader and the
    /// etcd leader.
    pub(crate) async fn prepare_target(&self, fault: Fault) -> Result<Target, CaseError> {
        let control = self.cluster().control()?;
        let mut status = self.cluster().wait_healthy().await?;
        let both_leaders = fault == Fault::KillDataCenter;
        let dc = DcId::new(&status.leader)
            .ok()
            .filter(|_| both_leaders)
            .unwrap_or_else(first_dc);
        let units = TARGET_UNITS.map(unit).to_vec();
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
        Ok(Target { dc, units, leader })
    }

    /// Runs one case.
    pub async fn run(&mut self, fault: Fault, phase: Activity) -> Result<CaseResult, CaseError> {
        let target = self.prepare_target(fault).await?;
        let load = match phase {
            Activity::Idle => None,
            _ => Some(self.load(Mix::default()).await?),
        };
        let mut result = CaseResult::default();
        let before = self.status().await?;
        tokio::time::sleep(WARM_UP).await;

        let mut cut_off = self.cut_off().await?;
        let is_missed = !self.enter_phase(phase, &target).await?;
        if is_missed {
            result.not_injected = Some(format!("the phase {phase} was not reached"));
            self.await_closed(&mut result, cut_off).await?;
        } else {
            let started_at = Timestamp::now();
            result.not_injected = self
                .inject_and_heal(fault, phase, &target, &mut cut_off)
                .await?;
            self.await_recovery(&mut result, load.as_ref().map(Loads::run))
                .await?;
            self.await_closed(&mut result, cut_off).await?;

            if fault.is_tolerated() && !matches!(phase, Activity::Move | Activity::Failover) {
                result
                    .failures
                    .extend(raised_epochs(&before, &self.status().await?));
            }

            if let Some(load) = load {
                let run = load.run().to_owned();
                result.transactions = load.stop().await?.1.total.acknowledged;
                self.verify(&mut result, Some((&run, started_at))).await?;
            } else {
                self.verify(&mut result, None).await?;
            }

            return Ok(result);
        }

        if let Some(load) = load {
            load.stop().await?;
        }

        Ok(result)
    }

    /// Injects a fault and heals it later. Returns the reason if it had no effect.
    async fn inject_and_heal(
        &self,
        fault: Fault,
        phase: Activity,
        target: &Target,
        cut_off: &mut CutOff,
    ) -> Result<Option<String>, CaseError> {
        let active = match self.injector.inject(fault, target) {
            Ok(active) => active,
            Err(error) => return Ok(Some(error.to_string())),
        };
        cut_off.release();

        let effective = fault != Fault::IgnoresShutdown || self.shut_down(phase, target).await;
        tokio::time::sleep(fault.duration()).await;
        self.injector.heal(active, &[])?;
        Ok((!effective).then(|| "no primary received a shutdown request".to_owned()))
    }

    /// Starts moves, the only cause of a graceful primary shutdown. Returns whether a unit reached the
    /// sealing phase.
    async fn shut_down(&self, phase: Activity, target: &Target) -> bool {
        let Ok(control) = self.cluster().control() else {
            return false;
        };

        if phase != Activity::Move {
            // Avoid the data center whose replicas may be rebuilding.
            let to = other_than(&other_than(&target.dc));
            for unit in &target.units {
                // Rejected for a unit that is failing over.
                let _ = control.request_move(unit, &to).await;
            }
        }

        self.reaches(|status| target.units.iter().any(|unit| is_sealing(status, unit)))
            .await
    }

    /// Waits until the platform is healthy and every bank unit has acknowledged a new payment of `run`.
    pub async fn await_recovery(
        &self,
        result: &mut CaseResult,
        run: Option<&str>,
    ) -> Result<(), CaseError> {
        let healed_at = Instant::now();
        if let Err(error) = self
            .cluster()
            .control()?
            .wait_for(RECOVERY_TIMEOUT, |status| Goal::Healthy.unmet(status))
            .await
        {
            result.failures.push(format!("did not recover: {error}"));
            return Ok(());
        }

        result.recovery_s = Some(healed_at.elapsed().as_secs_f64());
        let Some(run) = run else { return Ok(()) };
        let recovered_at = Timestamp::now();
        let units = self.cluster().environment()?.units.into_keys().collect();
        let unpaid = payments::missing(
            &self.cluster().journal(),
            run,
            units,
            healed_at + RECOVERY_TIMEOUT,
        )
        .await?;

        let describe = |unit: &UnitId| {
            format!("{unit} acknowledged no payment since it recovered at {recovered_at}")
        };
        result.failures.extend(unpaid.iter().map(describe));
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

    /// Adds split brains, the longest outage and the checkers' violations to `result`.
    pub async fn verify(
        &self,
        result: &mut CaseResult,
        load: Option<(&str, Timestamp)>,
    ) -> Result<(), CaseError> {
        result.failures.extend(
            self.injector
                .cluster
                .primaries()
                .take_conflicts()
                .into_iter()
                .take(3),
        );

        if let Some((run, started_at)) = load {
            let (outage_s, acknowledged) =
                payments::outage(&self.cluster().journal(), run, started_at)?;
            result.outage_s = Some(outage_s);
            result.acknowledged = acknowledged;
        }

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
            }
            Err(error) => result.failures.push(error.to_string()),
        }

        Ok(())
    }

    /// Starts the activity during which the fault strikes. Returns whether the cluster was seen in it.
    /// Starts the activity during which the fault strikes. Returns whether the cluster was seen in it.
    async fn enter_phase(&self, phase: Activity, target: &Target) -> Result<bool, CaseError> {
        let control = self.cluster().control()?;
        let reached: Box<dyn Fn(&Status) -> bool + Send> = match phase {
            Activity::Idle | Activity::Load => return Ok(true),
            Activity::Move => {
                for unit in &target.units {
                    control.request_move(unit, &other_than(&target.dc)).await?;
                }
                let units = target.units.clone();
                Box::new(move |status| units.iter().any(|unit| is_changing(status, unit)))
            }
            Activity::Failover => {
                let units = FAILOVER_UNITS.map(unit);
                let status = self.status().await?;
                for unit in &units {
                    let home = &status.units[unit].unit.status.home;
                    if let Some(postmaster) = self.cluster().postmaster(home, unit)? {
                        postmaster.signal(Signal::SIGKILL)?;
                    }
                }

                Box::new(move |status| units.iter().any(|unit| is_changing(status, unit)))
            }
            Activity::Rebuild => {
                for unit in &target.units {
                    self.wipe(&other_than(&target.dc), unit)?;
                }

                let units = target.units.clone();
                Box::new(move |status| {
                    units
                        .iter()
                        .any(|unit| Goal::Healthy.unmet_by(&status.units[unit]).is_some())
                })
            }
        };

        Ok(self.reaches(reached).await)
    }

    /// Waits for a condition; false on timeout.
    async fn reaches(&self, reached: impl Fn(&Status) -> bool) -> bool {
        let deadline = Instant::now() + PHASE_TIMEOUT;
        while Instant::now() < deadline {
            if self.status().await.is_ok_and(|status| reached(&status)) {
                return true;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }

        false
    }

    /// Kills a replica and deletes its data directory.
    fn wipe(&self, dc: &DcId, unit: &UnitId) -> Result<(), CaseError> {
        let dir = self
            .cluster()
            .data()
            .join("dc")
            .join(dc.as_str())
            .join("units")
            .join(unit.as_str());
        self.stop_database(dc, unit)?;

        // The agent may restart it meanwhile, so rename the directory and stop it again.
        let away = dir.join("wiped");
        fs::rename(dir.join("pgdata"), &away)?;
        self.stop_database(dc, unit)?;
        Ok(fs::remove_dir_all(&away)?)
    }

    /// Requests an immediate shutdown, which releases shared memory that could not be found without the data
    /// directory. Kills PostgreSQL if it does not exit.
    fn stop_database(&self, dc: &DcId, unit: &UnitId) -> Result<(), CaseError> {
        let Some(postmaster) = self.cluster().postmaster(dc, unit)? else {
            return Ok(());
        };

        postmaster.signal(Signal::SIGQUIT)?;
        let deadline = Instant::now() + SHUTDOWN_TIMEOUT;
        while postmaster.is_alive() && Instant::now() < deadline {
            std::thread::sleep(POLL_INTERVAL);
        }

        Ok(postmaster.kill()?)
    }
}

/// Describes each unit whose epoch has changed.
fn raised_epochs(before: &Status, after: &Status) -> Vec<String> {
    let raised = before
        .units
        .iter()
        .filter(|(name, view)| view.unit.status.epoch != after.units[*name].unit.status.epoch);
    raised
        .map(|(name, _)| format!("the stall raised the epoch of {name}"))
        .collect()
}

fn is_changing(status: &Status, unit: &UnitId) -> bool {
    status.units[unit].unit.status.phase != Phase::Serving
}

/// Whether the unit's primary is shutting down for a move.
fn is_sealing(status: &Status, unit: &UnitId) -> bool {
    matches!(status.units[unit].unit.status.phase, Phase::Sealing { .. })
}

fn other_than(dc: &DcId) -> DcId {
    let name = if dc.as_str() == "chengdu-2" {
        "guiyang-1"
    } else {
        "chengdu-2"
    };
    DcId::new(name).unwrap_or_else(|_| dc.clone())
}
