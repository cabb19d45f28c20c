//! Finds an account's entries in the archive.
//!
//! The results can include entries that the database has kept, so callers drop duplicates by entry number.

use std::cmp::Reverse;
use std::time::Duration;

use dujiang_bank_archive::ArchivedEntry;
use dujiang_bank_domain::BankCode;
use dujiang_sdk::{Code, Failure, Transaction};
use futures_util::future::try_join_all;
use jiff::Timestamp;
use jiff::civil::Date;
use tokio::time::{Instant, timeout_at};
use tokio_postgres::Row;
use uuid::Uuid;

use super::file::{ArchiveFile, cause_of};

/// The time for reading files, which must end well before the transaction's own time limit.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The most files that one search reads at once.
const CONCURRENCY: usize = 8;

const SUMMARIES: &str = "SELECT account, first_day, last_day, last_entry FROM archived_balances WHERE account = ANY($1)";
/// Selects, in order, the files that can have entries of the account `$1` after the entry `$3` of the day `$2`, through
/// the day `$4`. In each month, these are the files that end with the account, and the next file.
const FILES: &str = "
    SELECT file.* FROM archive_months AS months, LATERAL (
        SELECT * FROM archive_files
        WHERE month = months.last_day AND last_account = $1 AND (last_day, last_entry) > ($2::date, $3::bigint)
        UNION ALL (
            SELECT * FROM archive_files WHERE month = months.last_day AND last_account > $1
            ORDER BY last_account, last_day, last_entry LIMIT 1
        )
    ) AS file
    WHERE months.last_day >= $2 AND months.last_day <= (SELECT min(last_day) FROM archive_months WHERE last_day >= $4::date)
        AND (first_account, first_day) <= ($1, $4)
    ORDER BY month, number";
const IS_OLD: &str = "SELECT coalesce(to_timestamp($1::bigint), 'epoch') <= archived_until()";

/// The part of an account's history in which the database lacks entries.
pub(crate) struct ArchivedHistory {
    pub(crate) account: String,
    first_day: Date,
    last_day: Date,
    /// The database has every entry with a higher number.
    pub(crate) last_entry: i64,
    deadline: Instant,
}

impl ArchivedHistory {
    /// Returns the histories of the accounts that have deleted entries.
    pub(crate) async fn of_all(
        tx: &Transaction,
        accounts: &[String],
    ) -> Result<Vec<Self>, Failure> {
        let mut histories = Vec::new();
        for row in tx.query(SUMMARIES, &[&accounts]).await? {
            histories.push(Self {
                account: row.try_get("account")?,
                first_day: row.try_get("first_day")?,
                last_day: row.try_get("last_day")?,
                last_entry: row.try_get("last_entry")?,
                deadline: Instant::now() + TIMEOUT,
            });
        }

        Ok(histories)
    }

    /// Returns `None` if the database has all entries of the account.
    pub(crate) async fn of(tx: &Transaction, account: &str) -> Result<Option<Self>, Failure> {
        Ok(Self::of_all(tx, &[account.to_owned()]).await?.pop())
    }

    /// Reads the first `limit` entries after the position `after`, a day and an entry number, through the day `to`.
    pub(crate) async fn entries(
        &self,
        tx: &Transaction,
        after: (Date, i64),
        to: Date,
        limit: usize,
    ) -> Result<Vec<ArchivedEntry>, Failure> {
        let after = after.max((self.first_day, 0));
        let to = to.min(self.last_day);
        let mut entries = Vec::new();
        if after.0 > to {
            return Ok(entries);
        }

        // A page reads only the files that it needs, so a damaged file of a later month does not fail it.
        let concurrency = if limit == usize::MAX { CONCURRENCY } else { 1 };
        let files = tx
            .query(FILES, &[&self.account, &after.0, &after.1, &to])
            .await?;
        for chunk in files.chunks(concurrency) {
            let mut rows = self.read(tx, chunk).await?;
            rows.retain(|row| (row.booking_day, row.entry) > after && row.booking_day <= to);
            entries.extend(rows);
            if entries.len() >= limit {
                break;
            }
        }

        entries.truncate(limit);
        Ok(entries)
    }

    /// Reads the `limit` entries with the highest numbers below `below` that were written by the time `at`.
    pub(crate) async fn latest(
        &self,
        tx: &Transaction,
        below: i64,
        at: Timestamp,
        limit: usize,
    ) -> Result<Vec<ArchivedEntry>, Failure> {
        let files = tx
            .query(
                FILES,
                &[&self.account, &self.first_day, &0_i64, &self.last_day],
            )
            .await?;
        let mut entries: Vec<ArchivedEntry> = Vec::new();
        for file in files.into_iter().rev() {
            let lowest_needed = entries.get(limit - 1).map_or(0, |row| row.entry);
            if file.try_get::<_, i64>("max_entry")? < lowest_needed
                || file.try_get::<_, i64>("min_entry")? >= below
                || file.try_get::<_, Timestamp>("min_created_at")? > at
            {
                continue;
            }

            entries.extend(self.read(tx, &[file]).await?);
            entries.retain(|row| row.entry < below && row.created_at <= at);
            entries.sort_unstable_by_key(|row| Reverse(row.entry));
            entries.truncate(limit);
        }

        Ok(entries)
    }

    /// The statement's balance at a position, in minor units. Returns `None` if the day is outside this history, so
    /// that the database has the answer.
    pub(crate) async fn balance_at(
        &self,
        tx: &Transaction,
        position: (Date, i64),
    ) -> Result<Option<i64>, Failure> {
        if !(self.first_day..=self.last_day).contains(&position.0) {
            return Ok(None);
        }

        let balance = if let Some(next) = self.entries(tx, position, self.last_day, 1).await?.pop()
        {
            next.balance_minor
                .and_then(|after| after.checked_sub(next.amount_minor))
        } else if position.0 == self.last_day && position.1 > 0 {
            let closing = "SELECT summed_balance($1, $2::date + 1)";
            tx.query_one(closing, &[&self.account, &self.last_day])
                .await?
                .try_get(0)?
        } else {
            None
        };

        let missing =
            || Failure::internal(format!("the archive lacks entries of {}", self.account));
        balance.ok_or_else(missing).map(Some)
    }

    /// Reads the account's rows in some files. The cause of a failure goes only to the log, because it names servers
    /// and paths that a customer must not see.
    async fn read(&self, tx: &Transaction, files: &[Row]) -> Result<Vec<ArchivedEntry>, Failure> {
        let mut reads = Vec::new();
        for row in files {
            let file = ArchiveFile::from_row(row)?;
            reads.push(async move { file.read(tx.files()).await.map(|(_, rows)| rows) });
        }

        let cause = match timeout_at(self.deadline, try_join_all(reads)).await {
            Ok(Ok(rows)) => {
                return Ok(rows
                    .into_iter()
                    .flatten()
                    .filter(|row| row.account == self.account)
                    .collect());
            }
            Ok(Err(failure)) => cause_of(&failure),
            Err(_) => "the files were not read in time".to_owned(),
        };

        tracing::error!(cause, "cannot read the archive");
        Err(Failure::rejected(
            Code::ArchiveUnavailable,
            "a file with the account's old entries is missing, damaged or unreachable; an operator can find the file with `dujiang-bank archive verify`",
        ))
    }
}

/// Reads an account's archived entries; see [`ArchivedHistory::entries`]. Reads no file if the database has the period.
pub(crate) async fn archived_entries(
    tx: &Transaction,
    account: &str,
    after: (Date, i64),
    to: Date,
    limit: usize,
) -> Result<Vec<ArchivedEntry>, Failure> {
    match ArchivedHistory::of(tx, account).await? {
        Some(history) => history.entries(tx, after, to, limit).await,
        None => Ok(Vec::new()),
    }
}

/// Fails with `posting.archived` if a posting that the database lacks may have existed, judging by the time in its ID.
/// A client that was told "not found" might send the payment again.
pub(crate) async fn require_not_archived(tx: &Transaction, posting: Uuid) -> Result<(), Failure> {
    let seconds = posting
        .get_timestamp()
        .map(|time| time.to_unix().0.cast_signed());
    if tx.query_one(IS_OLD, &[&seconds]).await?.try_get(0)? {
        let detail = format!(
            "the posting {posting} may have moved to the archive; look for it in the account's statement"
        );
        return Err(Failure::rejected(BankCode::PostingArchived, detail));
    }

    Ok(())
}
