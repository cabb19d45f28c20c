//! The cut-off, which ends the open business day and opens the next.

use dujiang_bank_domain::BankCode;
use dujiang_bank_domain::end_of_day::DayError;
use dujiang_sdk::{Failure, Problem, StoredResponse, Transaction, TransactionBody};
use http::StatusCode;
use jiff::SignedDuration;
use jiff::civil::{Date, DateTime, Time};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::year_end::is_year_end;
use crate::catalog::expected::require_arrived;
use crate::common::business_day::{self, write_open};
use crate::common::clock::{in_china, now_in_china};
use crate::common::errors::internal_error;

/// The largest difference between the server's clock and the database's clock at which a cut-off is still taken. A
/// premature cut-off cannot be undone.
const CLOCK_SKEW_MAX: SignedDuration = SignedDuration::from_mins(10);
/// The delay in seconds before a cut-off is retried after clock skew. The delay is long because an operator must
/// correct the clocks.
const CLOCK_SKEW_RETRY_S: u32 = 60;
/// Selects an import that prevents the cut-off. `$1` is true at the end of a year.
///
/// An import in its cutover or fallback always prevents the cut-off, because that change must complete within one
/// business day. An import that is still loading does so only at the end of a year: end-of-day processing skips
/// preloaded accounts, but the year-end closing would include their imported income.
const OPEN_IMPORT: &str = "SELECT import_id FROM imports WHERE state <> 'live' AND NOT is_unloaded AND (state <> 'loading' OR $1) LIMIT 1";
const IMPORT_RETRY_S: u32 = 5;
const CLOCK: &str = "SELECT clock_timestamp() AS clock";

fn clocks_agree(one: DateTime, other: DateTime) -> bool {
    one.duration_since(other).abs() <= CLOCK_SKEW_MAX
}

/// True if the business day `open` should end now, because the time `cut_off` on that day has been reached. All times
/// are in China Standard Time.
pub(crate) fn is_due(open: Date, cut_off: Time, now: DateTime) -> bool {
    open.to_datetime(cut_off) <= now
}

/// The result of ending a business day (a cut-off): the day that is now being closed, and the day that was opened.
pub(crate) struct Taken {
    /// The business day that the cut-off has ended, and that end-of-day processing now closes.
    pub(crate) day: Date,
    /// The business day that is open after the cut-off, and on which new postings are booked.
    pub(crate) open: Date,
}

/// A transaction that ends the open business day and opens the next, which starts end-of-day processing. It is rejected
/// if the server's and the database's clocks disagree, the previous day is still closing, the open day is in the
/// future, or an import prevents it. It is not executed while the unit lacks a catalog change of the next day.
pub(crate) struct CutOff {
    /// The current date and time in China, according to the bank server's clock.
    pub(crate) now: DateTime,
}

impl TransactionBody for CutOff {
    type Output = Taken;
    async fn run(&self, tx: &Transaction) -> Result<Taken, Failure> {
        let row = tx.query_one(CLOCK, &[]).await?;
        let now = self.now;
        let database_time = in_china(row.try_get("clock")?);
        if !clocks_agree(now, database_time) {
            let detail = format!(
                "clock skew: the server has {now} and the database {database_time}; correct the clocks"
            );
            let problem = Problem::new(BankCode::DayRejected, detail);
            return Err(Failure::Rejected(Problem {
                retry_after: Some(CLOCK_SKEW_RETRY_S),
                ..problem
            }));
        }

        let mut record = business_day::lock(tx).await?;
        let day = record.cut_off(now.date()).map_err(|error| match error {
            DayError::StillClosing(_) | DayError::Ahead { .. } => {
                Failure::rejected(BankCode::DayRejected, error.to_string())
            }
            error => internal_error(&error),
        })?;

        // This first check keeps a cut-off that must wait from delaying payments.
        require_arrived(tx, record.open()).await?;
        write_open(tx, &record).await?;

        // Only now does the transaction hold the lock that excludes a new import, and a new expected change.
        require_arrived(tx, record.open()).await?;
        if let Some(row) = tx.query_opt(OPEN_IMPORT, &[&is_year_end(day)]).await? {
            let import: &str = row.try_get(0)?;
            let detail = format!(
                "the import {import} is in progress; wait for its wave, or run `dujiang mainframe discard {import}`"
            );
            return Err(Failure::Rejected(Problem {
                retry_after: Some(IMPORT_RETRY_S),
                ..Problem::new(BankCode::DayRejected, detail)
            }));
        }

        Ok(Taken {
            day,
            open: record.open(),
        })
    }
}

/// The response to a request to end the business day (a cut-off): the day that is now being closed, and the day that
/// was opened.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct CutOffTaken {
    /// The business day that the cut-off has ended, and that end-of-day processing now closes.
    #[schema(value_type = String, format = Date)]
    pub(crate) day: Date,
    /// The business day that the cut-off has opened, and on which new postings are booked.
    #[schema(value_type = String, format = Date)]
    open: Date,
}

/// A transaction that ends the open business day on request, and opens the next. It is rejected unless `day` is the
/// open day.
pub(crate) struct TakeCutOff {
    pub(crate) day: Date,
}

impl TransactionBody for TakeCutOff {
    type Output = StoredResponse;
    async fn run(&self, tx: &Transaction) -> Result<StoredResponse, Failure> {
        let open = business_day::lock(tx).await?.open();
        if open != self.day {
            let detail = format!("the open day is {open}");
            return Err(Failure::rejected(BankCode::DayRejected, detail));
        }

        let taken = CutOff {
            now: now_in_china(),
        }
        .run(tx)
        .await?;
        StoredResponse::json(
            StatusCode::CREATED,
            &CutOffTaken {
                day: taken.day,
                open: taken.open,
            },
        )
    }
}

#[cfg(test)]
mod tests {
    use jiff::civil::{date, time};

    use super::*;

    #[test]
    fn cut_off_is_due_at_or_after_its_time() {
        let open = date(2026, 3, 20);
        let at = time(22, 0, 0, 0);
        let cases = [
            (date(2026, 3, 20).at(21, 59, 59, 0), false),
            (date(2026, 3, 20).at(22, 0, 0, 0), true),
            (date(2026, 3, 27).at(3, 0, 0, 0), true),
            (date(2026, 3, 19).at(23, 0, 0, 0), false),
        ];

        for (now, due) in cases {
            assert_eq!(is_due(open, at, now), due, "{now}");
        }
    }

    #[test]
    fn tolerates_ten_minutes_of_skew() {
        let ours = date(2026, 3, 21).at(0, 4, 0, 0);
        let cases = [
            (date(2026, 3, 21).at(0, 4, 0, 0), true),
            (date(2026, 3, 20).at(23, 54, 0, 0), true),
            (date(2026, 3, 20).at(23, 53, 59, 0), false),
            (date(2026, 3, 21).at(0, 14, 0, 0), true),
            (date(2026, 3, 21).at(0, 14, 1, 0), false),
            (date(2026, 3, 14).at(0, 4, 0, 0), false),
            (date(2027, 3, 21).at(0, 4, 0, 0), false),
        ];

        for (theirs, same) in cases {
            assert_eq!(clocks_agree(ours, theirs), same, "{theirs}");
        }
    }
}
