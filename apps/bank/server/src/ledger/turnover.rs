//! Sums entries into general ledger turnover by member, branch, currency and code.
//!
//! Payments write no interbranch or intermember entries, which would increase the number of entries by half. The
//! interbranch and intermember balances are instead derived from the amount by which each branch's ledger is out of
//! balance.

use std::ops::RangeInclusive;

use dujiang_bank_domain::Money;
use dujiang_bank_domain::general_ledger::{BookingEntity, Code, Entry, Side, TrialBalance};
use dujiang_sdk::{BoundStatement, Failure, Transaction};
use jiff::civil::Date;
use tokio_postgres::Row;

use crate::common::chart::{
    accounting_rules, booking_entity, gl_key, internal_gl_key, parse_gl_key, principal_code,
    product_class,
};
use crate::common::errors::internal_error;
use crate::common::rows::currency_of;

/// The number of entry numbers that one statement sums for a trial balance: about a second of work, well below the
/// timeout.
const CHUNK_SIZE: i64 = 200_000;

const NUMBERS: &str = "
    SELECT aggregated_through + 1 AS first,
        coalesce((SELECT entry FROM ledger_end), 0) AS last
    FROM business_day";
/// Selects the first entry number of each chunk between `$1` and `$2`, for the chunk size `$3`. Every chunk but the
/// first starts at an existing entry, because a restore can skip billions of numbers.
const CHUNK_STARTS: &str = "
    WITH RECURSIVE starts (number) AS (
        SELECT $1::bigint
        UNION ALL
        SELECT entry_after(number + $3::bigint - 1) FROM starts WHERE number <= $2::bigint
    )
    SELECT ARRAY(SELECT number FROM starts WHERE number <= $2::bigint ORDER BY number)";

const BY_GL_KEY: &str = "
    SELECT coalesce(gl, default_gl) AS gl, currency,
        coalesce(-sum(amount_minor) FILTER (WHERE amount_minor < 0), 0)::bigint AS debits,
        coalesce(sum(amount_minor) FILTER (WHERE amount_minor > 0), 0)::bigint AS credits
    FROM entries_between($2, $3) WHERE booking_day = $1::date GROUP BY 1, 2";
/// Sums the entries of customer accounts that have no stored general ledger key. Customer accounts are numbers and
/// internal accounts are lowercase words, so `account < 'a'` distinguishes them without a join.
const ACCOUNTS: &str = "
    WITH moved AS MATERIALIZED (SELECT account, currency,
        coalesce(-sum(amount_minor) FILTER (WHERE amount_minor < 0), 0)::bigint AS debits,
        coalesce(sum(amount_minor) FILTER (WHERE amount_minor > 0), 0)::bigint AS credits
    FROM entries_between($2, $3) WHERE booking_day = $1::date AND coalesce(gl, default_gl) IS NULL AND account < 'a'
        GROUP BY account, currency)
    SELECT member, branch, product, moved.currency, sum(debits)::bigint AS debits, sum(credits)::bigint AS credits
    FROM moved JOIN accounts USING (account) GROUP BY member, branch, product, moved.currency";
/// Sums the entries of internal accounts that have no stored general ledger key, by the branch of each posting's
/// ordering account.
const INTERNAL: &str = "
    SELECT house.account AS word, member, branch, house.currency,
        coalesce(-sum(amount_minor) FILTER (WHERE amount_minor < 0), 0)::bigint AS debits,
        coalesce(sum(amount_minor) FILTER (WHERE amount_minor > 0), 0)::bigint AS credits
    FROM entries_between($2, $3) AS house
        CROSS JOIN LATERAL (SELECT account AS ordering_account FROM postings WHERE posting = house.posting OFFSET 0) AS ordered
        LEFT JOIN accounts ON accounts.account = ordering_account
    WHERE house.booking_day = $1::date AND coalesce(gl, default_gl) IS NULL AND house.account >= 'a'
    GROUP BY house.account, member, branch, house.currency";
/// Selects the cumulative debits and credits per general ledger key at the end of the last closed day on or before
/// `$1`.
const CLOSED: &str = "
    SELECT gl, currency, debits_minor::bigint AS debits, credits_minor::bigint AS credits
    FROM turnovers WHERE day = (SELECT max(day) FROM turnovers WHERE day <= $1::date)";
/// The last closed day and the open day. A day between them is being closed.
const DAYS: &str =
    "SELECT (SELECT max(day) FROM closed_days) AS closed, day AS open FROM business_day";
const AGGREGATES: &str = "
    SELECT gl, currency, debits_minor AS debits, credits_minor AS credits FROM gl_aggregates WHERE day = $1::date";

/// Returns the range of entry numbers that the background job has not yet added to the running general ledger totals. A
/// current trial balance must sum these entries itself. The range is empty if the job has caught up.
pub(crate) async fn unaggregated_range(tx: &Transaction) -> Result<RangeInclusive<i64>, Failure> {
    let row = tx.query_one(NUMBERS, &[]).await?;
    Ok(row.try_get("first")?..=row.try_get("last")?)
}

/// Splits [`unaggregated_range`] into chunks of at most [`CHUNK_SIZE`] entries.
pub(crate) async fn unaggregated_chunks(
    tx: &Transaction,
) -> Result<Vec<RangeInclusive<i64>>, Failure> {
    let (first, last) = unaggregated_range(tx).await?.into_inner();
    let row = tx
        .query_one(CHUNK_STARTS, &[&first, &last, &CHUNK_SIZE])
        .await?;
    let starts: Vec<i64> = row.try_get(0)?;

    Ok(chunks(&starts, last))
}

/// Turns ascending start numbers into ranges. Each range ends just before the next start, and the final range ends at
/// `last`.
fn chunks(starts: &[i64], last: i64) -> Vec<RangeInclusive<i64>> {
    let ends = starts.iter().skip(1).map(|next| next - 1).chain([last]);
    starts
        .iter()
        .zip(ends)
        .map(|(start, end)| *start..=end)
        .collect()
}

/// Sums the entries of one booking day within a range of entry numbers into a partial trial balance. The balances
/// between branches and between members are not yet derived.
pub(crate) async fn sum_entries(
    tx: &Transaction,
    day: Date,
    numbers: RangeInclusive<i64>,
) -> Result<TrialBalance, Failure> {
    let (from, to) = numbers.into_inner();
    let mut entries = Vec::new();
    let mut all_have_keys = true;
    for row in &tx.query(BY_GL_KEY, &[&day, &from, &to]).await? {
        match row.try_get("gl")? {
            Some(key) => add(&mut entries, parse_gl_key(key)?, row)?,
            None => all_have_keys = false,
        }
    }

    if !all_have_keys {
        let calls = [ACCOUNTS, INTERNAL].map(|sql| BoundStatement::new(sql, &[&day, &from, &to]));
        let [accounts, house] = tx.batch(&calls).await?;
        for row in &accounts {
            let place = booking_entity(row.try_get("member")?, row.try_get("branch")?)?;
            let code = principal_code(&place, &product_class(row.try_get("product")?))?;
            add(&mut entries, (place, code), row)?;
        }

        for row in &house {
            add(&mut entries, internal_gl(row)?, row)?;
        }
    }

    TrialBalance::of(accounting_rules()?.chart, &entries).map_err(|error| internal_error(&error))
}

/// Returns the branch and the general ledger code for a row of summed entries of an internal account, such as cash,
/// that have no stored general ledger key.
fn internal_gl(row: &Row) -> Result<(BookingEntity, Code), Failure> {
    let name: &str = row.try_get("word")?;
    let member: Option<&str> = row.try_get("member")?;
    let branch: Option<&str> = row.try_get("branch")?;
    let customer = member
        .zip(branch)
        .map(|(member, branch)| format!("{member}/{branch}"));
    let unknown = || Failure::internal(format!("entries of {name} have no general ledger key"));

    parse_gl_key(&internal_gl_key(name, customer.as_deref()).ok_or_else(unknown)?)
}

/// Appends a row's debit total and credit total to `entries`, each as one general ledger entry. A total of zero is left
/// out.
fn add(
    entries: &mut Vec<Entry>,
    (place, code): (BookingEntity, Code),
    row: &Row,
) -> Result<(), Failure> {
    let currency = currency_of(row)?;
    for (side, column) in [(Side::Debit, "debits"), (Side::Credit, "credits")] {
        let minor: i64 = row.try_get(column)?;
        if minor != 0 {
            entries.push(Entry {
                entity: place.clone(),
                code,
                side,
                amount: Money::new(minor, currency),
            });
        }
    }

    Ok(())
}

/// Writes the lines of a trial balance with the given SQL statement. The statement's parameters are the day and four
/// arrays: general ledger keys, currencies, debits and credits.
pub(crate) async fn write_turnovers(
    tx: &Transaction,
    statement: &'static str,
    day: Date,
    trial: &TrialBalance,
) -> Result<(), Failure> {
    let to_i64 = |minor: i128| {
        i64::try_from(minor).map_err(|_| Failure::internal("a day's turnover is out of range"))
    };
    let mut keys = vec![];
    let mut currencies = vec![];
    let mut debits = vec![];
    let mut credits = vec![];

    for (place, currency, code, turnover) in trial.lines() {
        keys.push(gl_key(place, code));
        currencies.push(currency.code());
        debits.push(to_i64(turnover.debits)?);
        credits.push(to_i64(turnover.credits)?);
    }

    tx.query(statement, &[&day, &keys, &currencies, &debits, &credits])
        .await
        .map(drop)
}

/// Reads the cumulative trial balance at the end of the closed day `through`, including the balances between branches
/// and between members. The result is empty for `None`.
pub(crate) async fn closed_turnover(
    tx: &Transaction,
    through: Option<Date>,
) -> Result<TrialBalance, Failure> {
    match through {
        Some(day) => turnover_from_rows(&tx.query(CLOSED, &[&day]).await?),
        None => Ok(TrialBalance::default()),
    }
}

/// Builds a trial balance from rows with `gl`, `currency`, `debits` and `credits`.
pub(crate) fn turnover_from_rows(rows: &[Row]) -> Result<TrialBalance, Failure> {
    let mut entries = Vec::new();
    for row in rows {
        let (place, code) = parse_gl_key(row.try_get("gl")?)?;
        let currency = currency_of(row)?;
        for (side, column) in [(Side::Debit, "debits"), (Side::Credit, "credits")] {
            let minor: i64 = row.try_get(column)?;
            if minor != 0 {
                entries.push(Entry {
                    entity: place.clone(),
                    code,
                    side,
                    amount: Money::new(minor, currency),
                });
            }
        }
    }

    TrialBalance::of(accounting_rules()?.chart, &entries).map_err(|error| internal_error(&error))
}

/// The unit's last closed and open business days.
pub(crate) struct Days {
    pub(crate) closed: Option<Date>,
    pub(crate) open: Date,
}

impl Days {
    pub(crate) async fn read(tx: &Transaction) -> Result<Self, Failure> {
        let row = tx.query_one(DAYS, &[]).await?;
        Ok(Self {
            closed: row.try_get("closed")?,
            open: row.try_get("open")?,
        })
    }

    /// The days that accept entries: the closing day, if any, and the open day.
    pub(crate) fn unclosed(&self) -> impl Iterator<Item = Date> {
        let before = self.open.yesterday().ok();
        let closing = before.filter(|before| self.closed.is_none_or(|closed| *before > closed));
        closing.into_iter().chain([self.open])
    }
}

/// Reads the turnover of an unclosed day as far as the background job has aggregated it. In the same snapshot,
/// [`unaggregated_range`] gives the entry numbers that remain to be summed.
pub(crate) async fn aggregated_turnover(
    tx: &Transaction,
    day: Date,
) -> Result<TrialBalance, Failure> {
    turnover_from_rows(&tx.query(AGGREGATES, &[&day]).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_cover_range_once() {
        assert!(chunks(&[], 0).is_empty());
        assert!(chunks(&[7], 7).into_iter().eq(std::iter::once(7..=7)));

        let wanted = [
            5..=CHUNK_SIZE + 4,
            CHUNK_SIZE + 5..=2 * CHUNK_SIZE + 4,
            2 * CHUNK_SIZE + 5..=2 * CHUNK_SIZE + 5,
        ];
        let starts = [5, CHUNK_SIZE + 5, 2 * CHUNK_SIZE + 5];
        assert_eq!(chunks(&starts, 2 * CHUNK_SIZE + 5), wanted);
    }
}
