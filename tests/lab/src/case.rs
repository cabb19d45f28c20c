//! Runs one cell of the fault matrix: injects a fault during an activity, leaves it in place until the platform has
//! cured it, heals it, and verifies the result.

use std::ops::Range;
use std::time::{Duration, Instant};

use dujiang_api::status::Status;
use dujiang_api::status::verdict::{Part, Remedy, Verdict};
use dujiang_bank_tools::end_of_day::CutOff;
use tokio::time::{sleep, sleep_until, timeout_at};

use crate::activity::Activity;
use crate::catalog::{Fault, Network, Row, Victim};
use crate::clients::Loads;
use crate::fault::ActiveFault;
use crate::history::History;
use crate::observer::now;
use crate::testbed::{BANK_UNITS, CaseError, CaseResult, RECOVERY_TIMEOUT, Testbed, unit};
use crate::victims::Target;
use crate::{misreports, sustained_writes};

/// How long the latency is measured before the hostile tenant arrives.
const QUIET_DURATION: Duration = Duration::from_secs(25);
/// The target for the p99 latency while the hostile tenant runs, as a multiple of the p99 latency before the tenant
/// arrives.
const P99_FACTOR_MAX: u32 = 2;
/// A fault lasts at least this long: longer than a lease plus an election, so that its damage can show.
pub const FAULT_DURATION_MIN: Duration = Duration::from_secs(9);
/// A fault that the platform does not cure is healed after this time.
const FAULT_DURATION_MAX: Duration = Duration::from_secs(120);
/// How long every unit must have committed steadily for a fault to count as cured.
const STEADY_DURATION: Duration = Duration::from_secs(6);
const CURE_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The bank's unit that no activity moves, kills or rebuilds. This unit therefore accepts a backup in every cell.
const UNDISTURBED_UNIT: usize = 3;

impl Testbed {
    /// Runs one cell. An error means that the lab could not finish the cell.
    pub async fn run(&mut self, row: Row, phase: Activity) -> Result<CaseResult, CaseError> {
        let case_start = Instant::now();
        let mut result = CaseResult::default();
        let mut target = self.prepare_target(row.fault).await?;
        self.reset_flap_protection().await?;
        result.end_step("placement", case_start);

        let load = match phase {
            Activity::Idle => None,
            _ => Some(self.load().await?),
        };
        let before = self.status().await?;

        let mut cut_off = self.lead_in(row.fault, phase, &target).await?;
        if let Some(load) = &load {
            warm_up(load).await?;
        }
        result.end_step("warm-up", case_start);

        let started_at = now();
        let mut faulty = started_at..started_at;
        if self.enter_phase(phase, &mut target).await? {
            match self.injector.inject(row.fault, &target) {
                Ok(active) => {
                    faulty.start = now();
                    cut_off.release();
                    result.end_step("injection", case_start);
                    self.endure(&mut result, row, phase, &active, load.as_ref())
                        .await?;
                    faulty.end = now();
                    self.injector.heal(active, &[])?;
                }
                Err(error) => result.not_injected = Some(error.to_string()),
            }
        } else {
            result.not_injected = Some(format!("the phase {phase} was not reached"));
        }
        result.end_step("fault", case_start);

        self.await_recovery(&mut result, load.as_ref()).await?;
        result.end_step("recovery", case_start);
        self.await_closed(&mut result, cut_off).await?;
        result.end_step("end of day", case_start);

        if row.is_tolerated && !matches!(phase, Activity::Move | Activity::Failover) {
            let after = self.status().await?;
            result.failures.extend(raised_epochs(&before, &after));
        }
        if row.fault == Fault::PowerCutAfterWrites
            && phase.is_single_fault()
            && !sustained_writes::was_rewound(self.cluster(), &target.dc, &target.units[0])
        {
            let failure = format!("the old primary of {} was not rewound", target.units[0]);
            result.failures.push(failure);
        }

        if let Some(load) = load {
            let history = Self::stop_load(&mut result, load, started_at).await?;
            result.misreports = misreports::find(&history);
            if phase.is_single_fault()
                && let Some(target) = row.gap_target
            {
                result.judge_gap(history.longest_gap(started_at), target);
            }
            if phase.is_single_fault() && row.fault == Fault::HostileTenant {
                let quiet = started_at.saturating_sub(QUIET_DURATION)..started_at;
                judge_payments(&mut result, &history, &quiet, &faulty);
            }
        }

        self.verify(&mut result).await?;
        result.end_step("checks", case_start);
        Ok(result)
    }

    /// Resets the flap protection of the units that failed over in earlier cells.
    ///
    /// After two failovers within ten minutes, the platform no longer moves a unit to cure a fault. Without the reset,
    /// the third cell on a shared platform would therefore wait for a cure that never comes.
    async fn reset_flap_protection(&self) -> Result<(), CaseError> {
        let status = self.status().await?;
        for (name, view) in &status.units {
            if view.unit.status.last_failover.is_some() {
                let command = ["unit", "allow-failover", name.as_str()];
                self.cluster().dujiang(&command).await?;
            }
        }

        Ok(())
    }

    /// Prepares for a fault, and for most faults cuts off the business day. Returns the business days whose end-of-day
    /// processing will overlap the fault.
    async fn lead_in(
        &self,
        fault: Fault,
        phase: Activity,
        target: &Target,
    ) -> Result<CutOff, CaseError> {
        match fault {
            Fault::HostileTenant => {
                // Only the cell under load judges the latency. End-of-day processing and a new platform's first backups
                // would add to the latency, for which the tenant is not to blame.
                if phase == Activity::Load {
                    self.cluster().dujiang(&["db", "backup", "--all"]).await?;
                    sleep(QUIET_DURATION).await;
                }
                return Ok(CutOff::default());
            }
            Fault::PowerCutAfterWrites => {
                sustained_writes::start(self.cluster(), &target.dc, &target.units[0]).await?;
            }
            _ => {}
        }

        self.cut_off().await
    }

    /// Waits until it is time to heal the fault: for the row's fixed duration if the row has one, and otherwise until
    /// the platform has cured the fault or the time limit has passed.
    async fn endure(
        &self,
        result: &mut CaseResult,
        row: Row,
        phase: Activity,
        active: &ActiveFault,
        load: Option<&Loads>,
    ) -> Result<(), CaseError> {
        let injected_at = now();
        if let Some(duration) = row.duration {
            let healed_at = tokio::time::Instant::now() + duration;
            if row.fault == Fault::Network(Network::Reordering) {
                let outcome = self.back_up_until(healed_at).await;
                result.not_injected = outcome.err().map(|error| error.to_string());
            }

            sleep_until(healed_at).await;
            return Ok(());
        }

        if row.fault == Fault::Freeze(Victim::Checkpointers)
            && !self.shut_down(phase, active.target()).await
        {
            result.not_injected = Some("no primary received a shutdown request".to_owned());
            return Ok(());
        }

        sleep(FAULT_DURATION_MIN).await;
        loop {
            let status = self.status().await.ok();
            let is_serving = match load {
                Some(load) => load.history()?.ends_steadily(STEADY_DURATION),
                // Without clients, only the platform's own status can show whether it serves.
                None => status.as_ref().is_some_and(|status| {
                    status
                        .units
                        .values()
                        .all(|view| is_primary_in_service(&view.health))
                }),
            };

            let elapsed = now().saturating_sub(injected_at);
            if is_serving && active.is_contained(status.as_ref()) {
                result.cured_after_s = Some(elapsed.as_secs_f64());
                return Ok(());
            }

            if elapsed >= FAULT_DURATION_MAX {
                // With a second fault, a unit may have no replica that it can safely promote, and must wait.
                if phase.is_single_fault() {
                    let reason = if is_serving {
                        "the faulty part was neither replaced nor left"
                    } else {
                        "a unit does not commit steadily"
                    };
                    let seconds = FAULT_DURATION_MAX.as_secs();
                    let failure = format!("not cured within {seconds} s: {reason}");
                    result.failures.push(failure);
                }
                return Ok(());
            }

            sleep(CURE_POLL_INTERVAL).await;
        }
    }

    /// Runs a backup until the backup ends or `deadline` passes. An error gives the reason why the backup failed.
    ///
    /// A backup switches to a new WAL segment. Commits then wait until a standby has received the rest of the old
    /// segment, and TCP is very slow while packets are reordered.
    async fn back_up_until(&self, deadline: tokio::time::Instant) -> Result<(), CaseError> {
        let unit = unit(UNDISTURBED_UNIT);
        let command = ["db", "backup", unit.as_str()];

        match timeout_at(deadline, self.cluster().dujiang(&command)).await {
            Ok(Err(error)) => Err(error.into()),
            Ok(Ok(_)) | Err(_) => Ok(()),
        }
    }
}

/// Whether a unit without clients could commit, as far as the control plane knows.
///
/// A primary whose host does not report keeps running while the other replicas extend its lease. The verdict is then
/// `unknown` with the remedy `wait`, because only a client's request could prove more.
fn is_primary_in_service(verdict: &Verdict) -> bool {
    let is_lease_extended = verdict
        .fault
        .as_ref()
        .is_some_and(|fault| fault.part == Part::Host && fault.remedy == Remedy::Wait);

    verdict.is_serving() || is_lease_extended
}

/// Waits until every unit has committed a write of `load`, so that the fault hits units with active clients.
async fn warm_up(load: &Loads) -> Result<(), CaseError> {
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    let silent = load.wait_for_commits(Duration::ZERO, deadline).await?;

    match silent.first() {
        Some(unit) => Err(format!("{unit} committed nothing before the fault").into()),
        None => Ok(()),
    }
}

/// Judges the bank's requests during a hostile tenant's attack. No request may fail after the `quiet` period, and the
/// p99 latency in the `faulty` period is compared with the p99 latency in the `quiet` period.
fn judge_payments(
    result: &mut CaseResult,
    history: &History,
    quiet: &Range<Duration>,
    faulty: &Range<Duration>,
) {
    let units = BANK_UNITS.map(unit);
    let failed = history.failed_attempts(&units, quiet.end);
    if failed > 0 {
        let failure = format!("{failed} requests of the bank failed");
        result.failures.push(failure);
    }

    let (Some(quiet_p99), Some(faulty_p99)) =
        (history.p99(&units, quiet), history.p99(&units, faulty))
    else {
        return;
    };
    let milliseconds = |latency: Duration| latency.as_secs_f64() * 1e3;
    result.p99_ms = Some((milliseconds(quiet_p99), milliseconds(faulty_p99)));
    if faulty_p99 > quiet_p99 * P99_FACTOR_MAX {
        result.missed_targets.push(format!(
            "the p99 latency is more than {P99_FACTOR_MAX} times the quiet one"
        ));
    }
}

/// Describes each unit whose epoch has changed.
fn raised_epochs(before: &Status, after: &Status) -> Vec<String> {
    let raised = before
        .units
        .iter()
        .filter(|(name, view)| view.unit.status.epoch != after.units[*name].unit.status.epoch);
    raised
        .map(|(name, _)| format!("the fault raised the epoch of {name}"))
        .collect()
}
