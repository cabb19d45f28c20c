//! Last end-of-day step: computes the trial balance, settles between members and closes the day.

use std::ops::RangeInclusive;

use dujiang_bank_domain::end_of_day::{DayError, UnitDay};
use dujiang_bank_domain::general_ledger::TrialBalance;
use dujiang_sdk::{Failure, Transaction, TransactionBody, UnitContext};
use jiff::civil::Date;

use super::member_settlement;
use crate::common::business_day;
use crate::common::chart::{accounting_rules, centre};
use crate::common::errors::{concurrent_update, internal_error};
use crate::ledger::turnover::{
    aggregated_turnover, sum_entries, unaggregated_chunks, write_turnovers,
};
use crate::operations::year_end::{self, TurnoverBefore, is_year_end};

const CLOSE: &str = "
    INSERT INTO closed_days (day, last_entry)
    SELECT $1::date,
        greatest((
            SELECT entry FROM (SELECT entry, booking_day FROM entry_rows WHERE entry > previous ORDER BY entry DESC OFFSET 0) AS recent
            WHERE booking_day = $1::date ORDER BY entry DESC LIMIT 1
        ), (
            SELECT last_entry FROM postings WHERE first_entry > previous AND booking_day = $1::date ORDER BY first_entry DESC LIMIT 1
        ), previous)
    FROM coalesce((SELECT last_entry FROM closed_days ORDER BY day DESC LIMIT 1), 0) AS previous";
/// Stores the cumulative debit and credit totals per general ledger key at the end of the day `$1`: the totals of the
/// previous closed day plus the given day's totals.
const INSERT_TURNOVERS: &str = "
    INSERT INTO turnovers (day, gl, currency, debits_minor, credits_minor)
    SELECT $1::date, gl, currency, sum(debits_minor), sum(credits_minor) FROM (
        SELECT gl, currency, debits_minor, credits_minor FROM turnovers WHERE day = (SELECT max(day) FROM turnovers)
        UNION ALL SELECT * FROM unnest($2::text[], $3::text[], $4::bigint[], $5::bigint[])
    ) AS parts GROUP BY gl, currency";
const DELETE_AGGREGATES: &str = "DELETE FROM gl_aggregates WHERE day <= $1::date";

/// Runs the last end-of-day step: computes the day's trial balance, settles between the member credit unions, and marks
/// the day as closed. At year end, also moves income and expense into retained earnings. Returns the closed day.
pub(crate) async fn close(unit: &UnitContext, day: &UnitDay) -> Result<Date, Failure> {
    let closing = day
        .closing()
        .ok_or_else(|| Failure::internal("no day is being closed"))?;
    let (mut trial, remaining) = unit.read(&ReadAggregates(closing)).await?;

    // The day is immutable now, so the chunks need no common snapshot.
    for part in remaining {
        trial.merge(&unit.read(&SumChunk { day: closing, part }).await?);
    }

    trial.clear(accounting_rules()?.chart, centre()?);
    let year = if is_year_end(closing) {
        Some(unit.read(&TurnoverBefore(closing)).await?)
    } else {
        None
    };
    unit.write(&Close {
        day: closing,
        trial: &trial,
        year: year.as_ref(),
    })
    .await?;

    Ok(closing)
}

/// Reads a day's general ledger totals as far as the background job has summed them, and the ranges of entry numbers
/// that must still be summed.
struct ReadAggregates(Date);

impl TransactionBody for ReadAggregates {
    type Output = (TrialBalance, Vec<RangeInclusive<i64>>);
    async fn run(&self, tx: &Transaction) -> Result<Self::Output, Failure> {
        Ok((
            aggregated_turnover(tx, self.0).await?,
            unaggregated_chunks(tx).await?,
        ))
    }
}

struct SumChunk {
    day: Date,
    part: RangeInclusive<i64>,
}

impl TransactionBody for SumChunk {
    type Output = TrialBalance;
    async fn run(&self, tx: &Transaction) -> Result<TrialBalance, Failure> {
        sum_entries(tx, self.day, self.part.clone()).await
    }
}

struct Close<'a> {
    day: Date,
    trial: &'a TrialBalance,
    /// At year end, the cumulative trial balance of all earlier days.
    year: Option<&'a TrialBalance>,
}

impl TransactionBody for Close<'_> {
    type Output = ();
    async fn run(&self, tx: &Transaction) -> Result<(), Failure> {
        let mut trial = self.trial.clone();
        member_settlement::settle(tx, self.day, &mut trial).await?;

        let mut record = business_day::lock(tx).await?;
        match record.close(&trial) {
            Ok(day) if day == self.day => {}
            // Another instance closed the day.
            Ok(_) | Err(DayError::WrongPhase(_)) => return Err(concurrent_update()),
            Err(error) => return Err(internal_error(&error)),
        }

        tx.query(CLOSE, &[&self.day]).await?;
        write_turnovers(tx, INSERT_TURNOVERS, self.day, &trial).await?;
        tx.query(DELETE_AGGREGATES, &[&self.day]).await?;
        if let Some(before) = self.year {
            trial.merge(before);
            year_end::close(tx, self.day, &trial).await?;
        }

        business_day::write(tx, &record).await
    }
}
