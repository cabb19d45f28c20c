//! One file of the archive, as the table `archive_files` records it.

use std::fmt::Display;

use dujiang_bank_archive::{ArchivedEntry, ControlTotals, decode};
use dujiang_sdk::{Code, Failure, Files, StoredFile, Transaction, TransactionBody, UnitContext};
use jiff::civil::Date;
use tokio_postgres::Row;
use tokio_postgres::types::{Json, ToSql};

/// Selects a page of the files of completely written months, after the file `$2` of the month `$1`.
const PAGE: &str = "
    SELECT * FROM archive_files
    WHERE (month, number) > (coalesce($1::date, '-infinity'), $2::integer)
        AND month <= (SELECT max(last_day) FROM archive_months WHERE delete_after IS NOT NULL)
    ORDER BY month, number LIMIT 5000";
/// Makes all files due for a check, because the file `$2` of the month `$1` has lost a copy. Does nothing if that loss was
/// suspected already, so that the checks do not start over with each file.
const SUSPECT_ALL: &str = "
    UPDATE archive_months SET copy_lost_at = now() WHERE EXISTS (
        SELECT FROM archive_files JOIN archive_months AS own ON own.last_day = month
        WHERE month = $1 AND number = $2 AND coalesce(checked_at >= own.copy_lost_at, true))";
const RECORD_CHECK: &str = "UPDATE archive_files SET checked_at = now(), error = $4 WHERE month = $1 AND number = $2 AND sha256 = $3";

/// A transaction of one statement with its parameters.
pub(crate) struct Query<'a>(
    pub(crate) &'static str,
    pub(crate) &'a [&'a (dyn ToSql + Sync)],
);

impl TransactionBody for Query<'_> {
    type Output = Vec<Row>;
    async fn run(&self, tx: &Transaction) -> Result<Vec<Row>, Failure> {
        tx.query(self.0, self.1).await
    }
}

/// A Parquet file with a part of a month's entries.
#[derive(Clone)]
pub struct ArchiveFile {
    /// The last day of the month.
    pub month: Date,
    /// The file's position in its month, from 1.
    pub number: i32,
    /// The file's name in the repositories, and its key.
    pub stored: StoredFile,
    /// The totals that the file's entries must have.
    pub totals: ControlTotals,
}

impl ArchiveFile {
    pub(crate) fn from_row(row: &Row) -> Result<Self, Failure> {
        Ok(Self {
            month: row.try_get("month")?,
            number: row.try_get("number")?,
            stored: StoredFile {
                sha256: row.try_get("sha256")?,
                key: row.try_get("key")?,
            },
            totals: row.try_get::<_, Json<_>>("totals")?.0,
        })
    }

    /// Lists the files of a unit's completely written months, oldest first.
    pub async fn list(unit: &UnitContext) -> Result<Vec<Self>, Failure> {
        let mut files: Vec<Self> = Vec::new();
        loop {
            let month = files.last().map(|file| file.month);
            let number = files.last().map_or(0, |file| file.number);
            let rows = unit.read(&Query(PAGE, &[&month, &number])).await?;
            if rows.is_empty() {
                return Ok(files);
            }

            for row in &rows {
                files.push(Self::from_row(row)?);
            }
        }
    }

    /// Returns the Parquet content and its rows. Fails with `archive.unavailable` if the file is missing or damaged,
    /// or does not match its control totals.
    pub async fn read(&self, files: &Files) -> Result<(Vec<u8>, Vec<ArchivedEntry>), Failure> {
        let content = files
            .get(&self.stored)
            .await
            .map_err(|error| self.unavailable(&error))?;

        // Decoding takes milliseconds, for which payments must not wait.
        let copy = content.clone();
        let totals = self.totals.clone();
        let rows = tokio::task::spawn_blocking(move || decode(copy, &totals))
            .await
            .map_err(|error| self.unavailable(&error))?
            .map_err(|error| self.unavailable(&error))?;

        Ok((content, rows))
    }

    /// Reads the file, repairs its copies, and records the result. Returns the rows if two regions have the file.
    pub async fn check(&self, unit: &UnitContext) -> Result<Vec<ArchivedEntry>, Failure> {
        let files = unit.unit().files();
        let repaired = files.repair(&self.stored).await;
        if matches!(repaired, Ok(true)) {
            unit.write(&Query(SUSPECT_ALL, &[&self.month, &self.number]))
                .await?;
        }

        let result = match repaired {
            Ok(_) => self.read(files).await.map(|(_, rows)| rows),
            Err(error) => Err(self.unavailable(&error)),
        };

        let error = result.as_ref().err().map(cause_of);
        unit.write(&Query(
            RECORD_CHECK,
            &[&self.month, &self.number, &self.stored.sha256, &error],
        ))
        .await?;
        result
    }

    fn unavailable(&self, cause: &dyn Display) -> Failure {
        let month = self.month.strftime("%Y-%m");
        let detail = format!(
            "the archive file {} of {month}: {cause}",
            self.stored.sha256
        );
        Failure::rejected(Code::ArchiveUnavailable, detail)
    }
}

/// The text of a failure for an operator, with its root cause.
pub(crate) fn cause_of(failure: &Failure) -> String {
    match failure {
        Failure::Rejected(problem) => problem.detail.clone(),
        other => crate::common::errors::internal_error(other).to_string(),
    }
}
