//! The columns of the fault matrix: what the platform is doing when a fault strikes, and how the lab brings that about.

use std::fmt;
use std::fs;
use std::time::{Duration, Instant};

use dujiang_api::status::Status;
use dujiang_api::unit::Phase;
use dujiang_drill::health::{ClientExt as _, Goal};
use dujiang_types::{DcId, UnitId};
use nix::sys::signal::Signal;

use crate::testbed::{CaseError, Testbed, unit};
use crate::victims::Target;

/// How long to wait for the platform to reach an activity. The limit exceeds the 30 s for which a move waits for its
/// preparatory checkpoint, which a frozen checkpointer never writes.
const PHASE_TIMEOUT: Duration = Duration::from_secs(45);
/// The interval between status polls. It is short enough to observe holding and sealing, which take a few hundred
/// milliseconds.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long to wait for PostgreSQL's immediate shutdown, which normally takes a fraction of a second.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// Units whose primaries are killed for a mid-failover case, so that the fault hits the failover candidate.
const FAILOVER_UNITS: [usize; 2] = [2, 4];

/// What the platform is doing when the fault is injected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Activity {
    /// No load.
    Idle,
    /// Clients send a constant load. The activities after this variant also have that load.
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

    /// Whether the injected fault is the only thing that happens to the platform.
    pub fn is_single_fault(self) -> bool {
        matches!(self, Self::Idle | Self::Load)
    }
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

impl Testbed {
    /// Starts the activity during which the fault strikes. Returns whether the platform was observed in that activity
    /// before the timeout. A move sets the destination of `target`.
    pub(crate) async fn enter_phase(
        &self,
        phase: Activity,
        target: &mut Target,
    ) -> Result<bool, CaseError> {
        let control = self.cluster().control()?;
        let reached: Box<dyn Fn(&Status) -> bool + Send> = match phase {
            Activity::Idle | Activity::Load => return Ok(true),
            Activity::Move => {
                let destination = other_than(&target.dc);
                for unit in &target.units {
                    control.request_move(unit, &destination).await?;
                }
                target.destination = Some(destination);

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

        // The agent may restart the replica meanwhile, so rename the directory and stop the replica again.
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

    /// Starts moves of the target units, because only a move shuts a primary down gracefully. Returns whether a unit
    /// reached the sealing phase.
    pub(crate) async fn shut_down(&self, phase: Activity, target: &Target) -> bool {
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
