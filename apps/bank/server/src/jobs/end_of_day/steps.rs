//! Dispatches the steps of end-of-day processing to their subledgers.

use std::ops::RangeInclusive;

use dujiang_bank_domain::AccountNumber;
use dujiang_bank_domain::end_of_day::{SliceId, Step};
use dujiang_sdk::{Failure, Transaction};
use jiff::civil::Date;

use super::dormancy;
use crate::catalog::products::Catalog;
use crate::common::rows::account_numbers;
use crate::subledgers::slice::{Bounds, SliceProgress, bounds, bounds_of};
use crate::subledgers::{deposits, loans, receivables};

/// Runs one end-of-day step, such as deposit interest, for `day` on the first `size` accounts within `bounds`. Returns
/// how far it got and how many accounts it processed.
pub(super) async fn run(
    tx: &Transaction,
    (step, day): (Step, Date),
    bounds: &Bounds,
    size: usize,
    catalog: &Catalog,
) -> Result<SliceProgress, Failure> {
    match step {
        Step::Loans => loans::close_slice(tx, day, bounds, size, catalog).await,
        Step::Deposits => deposits::accrue_slice(tx, day, bounds, size, catalog).await,
        Step::Receivables => receivables::collect_slice(tx, day, bounds, size, catalog).await,
        Step::Dormancy => dormancy::process_slice(tx, day, bounds, size).await,
    }
}

/// Returns the first account that [`run`] would process in the slice. Reads only account numbers, so damaged data cannot make it fail.
pub(super) async fn first_account(
    tx: &Transaction,
    slice: SliceId,
    catalog: &Catalog,
) -> Result<Option<AccountNumber>, Failure> {
    let bounds = bounds(slice);
    Ok(match slice.step {
        Step::Loans => loans::candidates(tx, slice.day, &bounds, 1).await?.pop(),
        Step::Deposits => deposits::first_candidate(tx, slice.day, &bounds).await?,
        Step::Receivables => receivables::candidates(tx, slice.day, &bounds, 1, catalog)
            .await?
            .pop(),
        Step::Dormancy => {
            account_numbers(&dormancy::candidates(tx, slice.day, &bounds, 1).await?)?.pop()
        }
    })
}

/// Runs a step for one missed `day` of an account that was set aside. `skipped` is the whole range of closed days that
/// the account has missed.
pub(super) async fn catch_up(
    tx: &Transaction,
    account: AccountNumber,
    (step, day): (Step, Date),
    skipped: RangeInclusive<Date>,
    catalog: &Catalog,
) -> Result<(), Failure> {
    let is_last = day == *skipped.end();
    match step {
        Step::Deposits => deposits::catch_up(tx, account, day, skipped, catalog).await,
        // Collection and dormancy depend on the present state alone, so they run once, for the last day.
        Step::Receivables if !is_last => receivables::catch_up(tx, account, day, catalog).await,
        Step::Dormancy if !is_last => Ok(()),
        // The dormancy step can select an account twice: as inactive, and for its customer's documents.
        Step::Loans | Step::Receivables | Step::Dormancy => {
            run(tx, (step, day), &bounds_of(account), 2, catalog)
                .await
                .map(drop)
        }
    }
}
