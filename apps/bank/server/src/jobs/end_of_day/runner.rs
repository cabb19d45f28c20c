//! Drives a unit's end-of-day processing through its phases.
//!
//! All progress is stored in the database, so any instance can resume the processing. Each slice is one fenced
//! transaction.
//!
//! Payments do not wait for end-of-day processing. After the cut-off, payments are booked on the next day, so the
//! closing balances can be read without locks. An account is locked only to post to it, for example on an interest
//! settlement day.

use std::time::Duration;

use dujiang_bank_domain::AccountNumber;
use dujiang_bank_domain::end_of_day::day::RANGES_MAX;
use dujiang_bank_domain::end_of_day::{DayError, Phase, Step, UnitDay};
use dujiang_sdk::{Failure, PollInterval, Problem, Transaction, TransactionBody, UnitContext};
use futures_util::future::join_all;
use jiff::civil::Time;

use super::metrics::Metrics;
use super::range_worker::process_range;
use super::{day_close, set_aside};
use crate::catalog::products::ReadCatalog;
use crate::common::business_day;
use crate::common::clock::now_in_china;
use crate::common::errors::internal_error;
use crate::jobs::failing::FailingJobs;
use crate::operations::closing_hold::IsClosingHeld;
use crate::operations::cut_off::{CutOff, is_due};

/// The shortest pause between two checks for end-of-day work while there is nothing to do.
const POLL_MIN: Duration = Duration::from_millis(250);
const POLL_MAX: Duration = Duration::from_secs(2);
/// How long end-of-day processing waits after a failure before it tries again, unless the failure states its own delay.
const RETRY: Duration = Duration::from_secs(1);
/// The number of account ranges that a step processes concurrently. More ranges would only take capacity from payments.
const RANGES: usize = 2;

/// Selects the bounds of PostgreSQL's histogram of account numbers, from which the account ranges are chosen. Stale
/// statistics only make the ranges uneven.
const BOUNDS: &str = "
    SELECT unnest(histogram_bounds::text::text[]) AS bound FROM pg_stats
    WHERE schemaname = current_schema() AND tablename = 'accounts' AND attname = 'account'";

/// Runs end-of-day processing for one unit until the future is dropped. Without a `cut_off` time, cut-offs are manual.
pub(crate) async fn run(
    unit: UnitContext,
    cut_off: Option<Time>,
    metrics: &Metrics,
    failing_jobs: &FailingJobs,
) {
    let failing = failing_jobs.track(unit.unit().name(), "end-of-day");
    let mut poll = PollInterval::new(POLL_MIN, POLL_MAX);
    let _gauges = metrics.track(unit.unit().name());
    loop {
        let outcome = step(&unit, cut_off, metrics).await;
        failing.set(outcome.is_err());
        let pause = match outcome {
            Ok(true) => {
                poll.after(true);
                continue;
            }
            Ok(false) => poll.after(false),
            Err(failure) => {
                metrics.record_failure(unit.unit().name());
                let error = &failure as &dyn std::error::Error;
                match failure {
                    Failure::Internal { .. } | Failure::Rejected(_) | Failure::Unknown { .. } => {
                        tracing::error!(unit = %unit.unit().name(), error, "end-of-day processing failed");
                    }
                    _ => {
                        tracing::debug!(unit = %unit.unit().name(), error, "end-of-day processing will retry");
                    }
                }

                // A failure that needs an operator carries its own retry delay.
                match failure {
                    Failure::Rejected(Problem {
                        retry_after: Some(seconds),
                        ..
                    }) => Duration::from_secs(seconds.into()),
                    _ => RETRY,
                }
            }
        };
        tokio::time::sleep(pause).await;
    }
}

/// Runs the next phase of end-of-day processing. Returns false if there was nothing to do.
async fn step(
    unit: &UnitContext,
    cut_off: Option<Time>,
    metrics: &Metrics,
) -> Result<bool, Failure> {
    let (day, accounts_aside) = unit.read(&ReadDay).await?;
    metrics.set_accounts_aside(unit.unit().name(), accounts_aside);
    metrics.set_closing(unit.unit().name(), &day);
    match day.phase() {
        Phase::Open if accounts_aside > 0 && set_aside::retry(unit).await? => {}
        Phase::Open => {
            let now = now_in_china();
            if !cut_off.is_some_and(|time| is_due(day.open(), time, now)) {
                return Ok(false);
            }
            let taken = unit.write(&CutOff { now }).await?;
            tracing::info!(unit = %unit.unit().name(), day = %taken.day, "cut-off taken");
        }
        Phase::Due(step) => unit.write(&Start { step }).await?,
        Phase::Running(_) => {
            // Catalog changes take effect after the closing day, so one read suffices.
            let catalog = unit.read(&ReadCatalog).await?;
            let ranges = 0..day.ranges().len();
            let each = ranges.map(|range| process_range(unit, range, &catalog, metrics));
            join_all(each)
                .await
                .into_iter()
                .collect::<Result<(), Failure>>()?;
        }
        Phase::TrialBalance if unit.read(&IsClosingHeld).await? => return Ok(false),
        Phase::TrialBalance => {
            let closed = day_close::close(unit, &day).await?;
            tracing::info!(unit = %unit.unit().name(), day = %closed, "business day closed");
        }
    }

    Ok(true)
}

/// Reads the unit's business day, and the number of accounts that end-of-day processing skips because it failed on
/// them.
struct ReadDay;

impl TransactionBody for ReadDay {
    type Output = (UnitDay, i64);
    async fn run(&self, tx: &Transaction) -> Result<Self::Output, Failure> {
        Ok((business_day::read(tx).await?, set_aside::count(tx).await?))
    }
}

/// A transaction that starts an end-of-day step by dividing the unit's accounts into ranges, which are then processed
/// in parallel.
struct Start {
    step: Step,
}

impl TransactionBody for Start {
    type Output = ();
    async fn run(&self, tx: &Transaction) -> Result<(), Failure> {
        let mut bounds = Vec::new();
        for row in tx.query(BOUNDS, &[]).await? {
            bounds.extend(
                row.try_get::<_, &str>("bound")?
                    .parse::<AccountNumber>()
                    .ok(),
            );
        }

        let mut day = business_day::lock(tx).await?;
        match day.start(self.step, &split_points(&bounds, RANGES)) {
            Ok(()) => business_day::write(tx, &day).await,
            // Another instance started the step just before that instance lost the unit.
            Err(DayError::WrongPhase(_)) => Ok(()),
            Err(error) => Err(internal_error(&error)),
        }
    }
}

/// Chooses the account numbers that divide a unit's accounts into `ranges` parts of roughly equal size, for parallel
/// end-of-day processing. `bounds` comes from PostgreSQL's histogram; without it, the result is empty and there is one
/// range.
fn split_points(bounds: &[AccountNumber], ranges: usize) -> Vec<AccountNumber> {
    let ranges = ranges.min(RANGES_MAX);
    let mut cuts: Vec<_> = (1..ranges)
        .filter_map(|index| bounds.get(bounds.len() * index / ranges))
        .copied()
        .collect();
    cuts.sort_unstable();
    cuts.dedup();

    cuts
}

#[cfg(test)]
mod tests {
    use dujiang_types::Slot;

    use super::*;

    #[test]
    fn splits_ranges_evenly() {
        let number = |serial| AccountNumber::new(Slot::new(1).unwrap(), serial).unwrap();
        let bounds: Vec<_> = (0..=100).map(|index| number(index * 10)).collect();
        assert_eq!(
            split_points(&bounds, 4),
            [number(250), number(500), number(750)]
        );
        assert_eq!(split_points(&bounds[..1], 4), [number(0)]);
        assert!(
            split_points(&[], 4).is_empty(),
            "one range without statistics"
        );
    }

    #[test]
    fn internal_error_includes_causes() {
        let account = number_of(7);
        let why = dujiang_bank_domain::end_of_day::ProcessingError::NoPayee;
        let error = dujiang_bank_domain::end_of_day::SliceError {
            account,
            cause: why,
        };
        let message = internal_error(&error).to_string();
        assert!(
            message.contains(&account.to_string()) && message.contains("no payout account"),
            "{message}"
        );
    }

    fn number_of(serial: u64) -> AccountNumber {
        AccountNumber::new(Slot::new(1).unwrap(), serial).unwrap()
    }
}
