//! Moves old months to the archive, and checks the archive's files. `functions/archive.sql` describes the steps.
//!
//! All progress is in the database, so the job continues at the unit's next home.

use std::time::Duration;

use dujiang_bank_archive::{ArchivedEntry, control_totals, encode};
use dujiang_sdk::{Failure, UnitContext};
use jiff::civil::Date;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use serde_json::json;
use tokio::time::{Instant, sleep};
use tokio_postgres::Row;
use tokio_postgres::types::Json;
use uuid::Uuid;

use super::failing::FailingJobs;
use crate::archive::file::{ArchiveFile, Query, cause_of};
use crate::common::errors::internal_error;

/// The fewest days that a month stays in the database. A posting can be reversed for 92 days after its value date,
/// which can be 31 days after its booking day.
pub const ARCHIVE_AFTER_DAYS_MIN: u16 = 125;

/// The most rows of a file, which then has about 200 kB. A statement reads at least one whole file for each month.
const FILE_ROWS: i32 = 4_096;
/// The most text in a file before compression, which keeps the file below the platform's size limit.
const FILE_TEXT_BYTES_MAX: usize = 8 << 20;
/// The number of postings that one transaction deletes.
const DELETION_BATCH: usize = 512;
const POLL: Duration = Duration::from_secs(5);
/// The poll interval of a bank that archives nothing new, and only checks its files.
const CHECK_POLL: Duration = Duration::from_secs(60);

const BEGIN: &str = "SELECT begin_archive_month($1)";
/// Selects the oldest month whose next step can run. End-of-day processing has priority.
const NEXT_MONTH: &str = "
    SELECT last_day, state, secret, deleted_through, error,
        (SELECT coalesce(max(number), 0) FROM archive_files WHERE month = months.last_day) AS files
    FROM archive_months AS months
    WHERE CASE WHEN state IN ('written', 'deleting') THEN deletion_obstacle(months) IS NULL ELSE state <> 'archived' END
        AND (SELECT closing IS NULL FROM business_day)
    ORDER BY last_day LIMIT 1";
const SORT: &str = "SELECT sort_archive_month($1)";
const NEXT_ROWS: &str = "SELECT to_json(archived) FROM next_archive_rows($1, $2) AS archived";
/// Records a file, unless its month was begun again while the file was written.
const RECORD_FILE: &str = "
    INSERT INTO archive_files
    SELECT file.* FROM jsonb_populate_record(NULL::archive_files, $1::jsonb || jsonb_build_object('key', $2::bytea, 'checked_at', now())) AS file
    WHERE month IN (SELECT last_day FROM archive_months WHERE state = 'writing')";
const FINISH_WRITING: &str = "SELECT finish_archive_month($1)";
const FILE: &str = "SELECT * FROM archive_files WHERE month = $1 AND number = $2";
const DELETE: &str = "SELECT delete_archived_postings($1, $2)";
const ADVANCE_DELETION: &str = "UPDATE archive_months SET deleted_through = $2 WHERE last_day = $1";
const FINISH_DELETION: &str = "UPDATE archive_months SET state = 'archived' WHERE last_day = $1";
const RECORD_ERROR: &str = "UPDATE archive_months SET error = $2 WHERE last_day = $1";
/// Selects a file whose check is due: before its postings are deleted, every 30 days, after any file has lost a copy, and a
/// minute after a failure. One file is checked each minute in any case, which reveals the loss of a whole repository.
const NEXT_CHECK: &str = "
    SELECT file.* FROM archive_months AS months, LATERAL (
        SELECT * FROM archive_files WHERE month = months.last_day
            AND checked_at < greatest(
                now() - interval '30 days', CASE WHEN delete_after <= now() THEN delete_after END, copy_lost_at, (
                    SELECT now() WHERE NOT EXISTS (
                        SELECT FROM archive_months AS other
                        WHERE (SELECT max(checked_at) FROM archive_files WHERE month = other.last_day) > now() - interval '1 minute')))
        ORDER BY checked_at LIMIT 1
    ) AS file
    UNION ALL (
        SELECT * FROM archive_files WHERE error IS NOT NULL AND checked_at < now() - interval '1 minute' ORDER BY checked_at LIMIT 1
    )
    ORDER BY checked_at LIMIT 1";
const FAILED_FILE: &str = "SELECT FROM archive_files WHERE error IS NOT NULL LIMIT 1";

type UnitCounters = Family<[(&'static str, String); 1], Counter>;

/// The archive job of all local units, with its metrics. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct Archiver {
    /// The days after its end at which a month is archived; `None` if no further month is archived.
    after_days: Option<u16>,
    written_bytes: UnitCounters,
    checked_files: UnitCounters,
}

fn count(counters: &UnitCounters, unit: &UnitContext, amount: usize) {
    let labels = [("unit", unit.unit().name().to_string())];
    counters.get_or_create(&labels).inc_by(amount as u64);
}

impl Archiver {
    pub(crate) fn new(after_days: Option<u16>) -> Self {
        Self {
            after_days: after_days.map(|days| days.max(ARCHIVE_AFTER_DAYS_MIN)),
            ..Self::default()
        }
    }

    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register(
            "archive_written_bytes",
            "Bytes of new archive files",
            self.written_bytes.clone(),
        );
        registry.register(
            "archive_checked_files",
            "Archive files that passed a check",
            self.checked_files.clone(),
        );
    }

    /// Archives a unit's months and checks its files, until the future is dropped.
    pub(crate) async fn run(&self, unit: &UnitContext, failing_jobs: &FailingJobs) {
        let failing = failing_jobs.track(unit.unit().name(), "archive");
        let poll = self.after_days.map_or(CHECK_POLL, |_| POLL);
        let mut pause = poll;

        loop {
            sleep(pause).await;
            let started = Instant::now();

            // A file that cannot be repaired must not stop later months, nor the reverse.
            let results = [self.advance(unit).await, self.check_next_file(unit).await];
            let failed_files = unit.read(&Query(FAILED_FILE, &[])).await;
            failing.set(
                results.iter().any(Result::is_err)
                    || failed_files.is_ok_and(|rows| !rows.is_empty()),
            );

            pause = poll;
            for result in results {
                match result {
                    // Leaves at least half of the time to payments.
                    Ok(true) => pause = started.elapsed(),
                    Ok(false) => {}
                    Err(failure) => {
                        let cause = cause_of(&failure);
                        tracing::error!(unit = %unit.unit().name(), cause, "archiving failed");
                    }
                }
            }
        }
    }

    /// Runs one step of a month. Returns false if no step is due.
    async fn advance(&self, unit: &UnitContext) -> Result<bool, Failure> {
        let Some(after_days) = self.after_days else {
            return Ok(false);
        };

        // A rollback cannot undo a deletion, so the archive waits until an upgrade is final.
        if !unit.units().is_version_final() {
            return Ok(false);
        }

        unit.write(&Query(BEGIN, &[&i32::from(after_days)])).await?;
        let Some(progress) = unit.read(&Query(NEXT_MONTH, &[])).await?.pop() else {
            return Ok(false);
        };

        let month: Date = progress.try_get("last_day")?;
        let next = |column: &str| progress.try_get(column).map(|number: i32| number + 1);
        let result = match progress.try_get("state")? {
            "sorting" => unit.write(&Query(SORT, &[&month])).await.map(drop),
            "writing" => {
                self.write_file(unit, month, next("files")?, progress.try_get("secret")?)
                    .await
            }
            _ => delete_postings(unit, month, next("deleted_through")?).await,
        };

        let error = result.as_ref().err().map(cause_of);
        if error != progress.try_get::<_, Option<String>>("error")? {
            unit.write(&Query(RECORD_ERROR, &[&month, &error])).await?;
        }
        result.map(|()| true)
    }

    /// Stores the month's next file, reads the file back, and records it. Ends the writing if no row is left.
    async fn write_file(
        &self,
        unit: &UnitContext,
        month: Date,
        number: i32,
        secret: Uuid,
    ) -> Result<(), Failure> {
        let selected = unit.read(&Query(NEXT_ROWS, &[&month, &FILE_ROWS])).await?;
        let (content, rows) = tokio::task::spawn_blocking(move || encode_rows(&selected))
            .await
            .map_err(|error| internal_error(&error))??;
        let (Some(first), Some(last)) = (rows.first(), rows.last()) else {
            return unit
                .write(&Query(FINISH_WRITING, &[&month]))
                .await
                .map(drop);
        };

        let files = unit.unit().files();
        let bytes = content.len();
        let file = ArchiveFile {
            month,
            number,
            stored: files
                .put(secret.as_bytes(), content)
                .await
                .map_err(|error| Failure::internal(error.to_string()))?,
            totals: control_totals(&rows),
        };
        if file.read(files).await?.1 != rows {
            return Err(Failure::internal(
                "a new archive file differs from the database",
            ));
        }

        let record = json!({
            "month": month, "number": number, "sha256": file.stored.sha256, "bytes": bytes, "totals": file.totals,
            "first_account": first.account, "first_day": first.booking_day,
            "last_account": last.account, "last_day": last.booking_day,
            "last_entry": last.entry, "last_balance_minor": last.balance_minor,
            "min_entry": rows.iter().map(|row| row.entry).min(),
            "max_entry": rows.iter().map(|row| row.entry).max(),
            "min_created_at": rows.iter().map(|row| row.created_at).min(),
        });
        unit.write(&Query(RECORD_FILE, &[&record, &file.stored.key]))
            .await?;

        count(&self.written_bytes, unit, bytes);
        Ok(())
    }

    /// Checks one file. Returns false if no check is due.
    async fn check_next_file(&self, unit: &UnitContext) -> Result<bool, Failure> {
        let Some(row) = unit.read(&Query(NEXT_CHECK, &[])).await?.pop() else {
            return Ok(false);
        };

        ArchiveFile::from_row(&row)?.check(unit).await?;
        count(&self.checked_files, unit, 1);
        Ok(true)
    }
}

/// Encodes as many of the selected rows as fit into one file. Returns the file and those rows.
fn encode_rows(selected: &[Row]) -> Result<(Vec<u8>, Vec<ArchivedEntry>), Failure> {
    let mut rows = Vec::with_capacity(selected.len());
    let mut text_bytes = 0;
    for row in selected {
        let Json(row): Json<ArchivedEntry> = row.try_get(0)?;
        let texts = row.details.iter().chain(&row.interbank).chain([&row.text]);
        text_bytes += texts.map(String::len).sum::<usize>();

        rows.push(row);
        if text_bytes > FILE_TEXT_BYTES_MAX {
            break;
        }
    }

    Ok((encode(&rows).map_err(|error| internal_error(&error))?, rows))
}

/// Deletes the postings of the month's file `number`. Their IDs come from the file, so a posting that is in no file is
/// never deleted.
async fn delete_postings(unit: &UnitContext, month: Date, number: i32) -> Result<(), Failure> {
    let Some(row) = unit.read(&Query(FILE, &[&month, &number])).await?.pop() else {
        return unit
            .write(&Query(FINISH_DELETION, &[&month]))
            .await
            .map(drop);
    };

    let rows = ArchiveFile::from_row(&row)?.check(unit).await?;
    for batch in rows.chunks(DELETION_BATCH) {
        let postings: Vec<_> = batch.iter().map(|row| row.posting).collect();
        unit.write(&Query(DELETE, &[&month, &postings])).await?;
    }

    unit.write(&Query(ADVANCE_DELETION, &[&month, &number]))
        .await
        .map(drop)
}
