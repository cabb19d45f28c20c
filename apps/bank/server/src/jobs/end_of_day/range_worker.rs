//! Processes an account range slice by slice, one transaction each, adapting the slice size to the database's
//! speed.

use dujiang_bank_domain::end_of_day::{ACCOUNTS_PER_SLICE_MAX, DayError, SliceId, Step};
use dujiang_sdk::{Failure, Transaction, TransactionBody, UnitContext};

use super::dormancy;
use super::metrics::Metrics;
use crate::catalog::products::Catalog;
use crate::common::business_day;
use crate::common::errors::{concurrent_update, internal_error};
use crate::subledgers::slice::SliceProgress;
use crate::subledgers::{deposits, loans, receivables};

/// Default slice size: a few hundred milliseconds of work.
const ACCOUNTS: usize = 2_048;
/// Minimum slice size.
const ACCOUNTS_MIN: usize = 64;
const _: () = assert!(ACCOUNTS <= ACCOUNTS_PER_SLICE_MAX);

/// Processes slices until the range is complete.
pub(crate) async fn process_range(
    unit: &UnitContext,
    range: usize,
    catalog: &Catalog,
    metrics: &Metrics,
) -> Result<(), Failure> {
    let mut size = ACCOUNTS;
    loop {
        match unit
            .write(&Slice {
                range,
                size,
                catalog,
            })
            .await
        {
            Ok(None) => return Ok(()),
            Ok(Some((step, accounts))) => {
                metrics.record_accounts(unit.unit().name(), step, accounts);
                size = (size * 2).min(ACCOUNTS);
            }
            // The slice may have exceeded the transaction timeout; retry with a smaller one.
            Err(Failure::NotExecuted { .. } | Failure::LockTimeout(_) | Failure::Conflict(_))
                if size > ACCOUNTS_MIN =>
            {
                size = (size / 2).max(ACCOUNTS_MIN);
            }
            Err(failure) => return Err(failure),
        }
    }
}

struct Slice<'a> {
    range: usize,
    size: usize,
    catalog: &'a Catalog,
}

impl TransactionBody for Slice<'_> {
    /// The step and the number of processed accounts, or `None` if the range is complete.
    type Output = Option<(Step, usize)>;

    async fn run(&self, tx: &Transaction) -> Result<Self::Output, Failure> {
        let Some(slice) = business_day::read(tx).await?.next_slice(self.range) else {
            return Ok(None);
        };

        let done = self.run_step(tx, slice).await?;
        // Lock the day last, because all range workers contend for it.
        let mut day = business_day::lock(tx).await?;
        day.advance(slice, done.reached)
            .map_err(|error| match error {
                DayError::Stale => concurrent_update(),
                error => internal_error(&error),
            })?;
        business_day::write(tx, &day).await?;

        Ok(Some((slice.step, done.accounts)))
    }
}

impl Slice<'_> {
    async fn run_step(&self, tx: &Transaction, slice: SliceId) -> Result<SliceProgress, Failure> {
        match slice.step {
            Step::Loans => loans::close_slice(tx, slice, self.size, self.catalog).await,
            Step::Deposits => deposits::accrue_slice(tx, slice, self.size, self.catalog).await,
            Step::Receivables => {
                receivables::collect_slice(tx, slice, self.size, self.catalog).await
            }
            Step::Dormancy => dormancy::process_slice(tx, slice, self.size).await,
        }
    }
}
