//! Archives a primary's WAL and takes its backups.
//!
//! Archiving must continue without a gap after a failover, so the position to resume from is read from the repository.
//! A new primary therefore archives whatever its predecessor left, and a replication slot retains the WAL meanwhile. If
//! PostgreSQL has removed the WAL nevertheless, the gap is recorded in the repository before archiving continues.
//!
//! For example, the primary of unit-1 in chengdu-1 has archived up to segment 40, and fails while it writes segment 42.
//! chengdu-2 is promoted, finds that the archive ends with segment 40, and continues with segment 41 from its own WAL.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use dujiang_database::report::BackupStatus;
use dujiang_database::series::{BackupSet, BackupType, RecoveryTarget, Series};
use dujiang_service::lock;
use dujiang_types::validation::join;
use dujiang_types::versioned_secret::FIRST_VERSION;
use dujiang_types::{Lsn, Position};
use jiff::Timestamp;
use tokio::sync::Notify;

use super::info::{GAP, SUPERSEDES, VERIFIED};
use super::pgbackrest::{Repository, display};
use super::segment_end::{Replication, current_segment, fill_segment, switch_segment, write_probe};
use super::segment_files::SegmentFiles;
use super::slot::advance_slot;
use super::stanzas::{parse_stanza_name, stanza_name};
use super::verification::Findings;
use crate::error::{PostgresError, file_error};
use crate::sql::{FLUSH_LSN, Session};
use crate::wal::{self, History, SEGMENT_BYTES};

/// The maximum number of WAL segments in one batch. The archive's replication slot advances after each batch.
const BATCH_MAX: u64 = 16;
/// The minimum number of WAL segments for which a batch is used. A single segment is cheaper to push without a worker
/// process.
const BATCH_MIN: usize = 2;
/// The number of complete WAL segments at which archiving starts. Fewer segments wait for a flush, or for
/// [`BATCH_DELAY_MAX`].
const BATCH_TARGET: u64 = 4;
const BATCH_DELAY_MAX: Duration = Duration::from_secs(10);
/// The longest wait for a backup's recorded end time to pass. That time is rounded up, because pgBackRest records whole
/// seconds.
const ROUNDING_MAX: Duration = Duration::from_secs(1);
/// How long scheduled backups are postponed after the standbys were found to be slow.
const POSTPONEMENT: Duration = Duration::from_secs(300);

/// Archives the WAL and takes the backups of one database history (a series). An archiver is valid for one epoch of one
/// primary.
#[derive(Debug)]
pub struct Archiver {
    repository: Repository,
    /// The archiver's database session and its position in each stanza. `None` before the first round of archiving, and
    /// after a failed round.
    cursor: tokio::sync::Mutex<Option<Cursor>>,
    /// The lock that allows only one backup at a time. It is held from the start of a backup until that backup is
    /// restorable.
    backup: tokio::sync::Mutex<()>,
    /// The lock held during every command that rewrites pgBackRest's list of backups.
    catalog: tokio::sync::Mutex<()>,
    /// The lock held during a verification of the repository. The value is the start time of the last completed
    /// verification.
    verification: tokio::sync::Mutex<Option<Instant>>,
    progress: Mutex<ArchiveProgress>,
    segments: SegmentFiles,
    key_changed: Notify,
    /// Interrupts paced flushes, so that a requested flush does not wait for slow standbys.
    flush_requested: Notify,
}

/// Whether and how a round of archiving ends the current WAL segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Flush {
    No,
    Now,
    Paced,
}

#[derive(Debug)]
struct Cursor {
    session: Session,
    series: String,
    /// The version of the platform secret under which backups are taken.
    secret_version: u32,
    history: History,
    /// The stanzas to which WAL is pushed, oldest first. There are several from a key rotation until the next full
    /// backup.
    destinations: Vec<Destination>,
    /// The time at which complete segments are archived even if there are fewer than `BATCH_TARGET`.
    push_at: Instant,
}

#[derive(Debug)]
struct Destination {
    stanza: String,
    /// The number of the first WAL segment that this pgBackRest stanza lacks, with which archiving continues.
    next: u64,
    /// The last timeline whose history file this archiver has pushed to the stanza. The initial value is 1, a timeline
    /// without a history file.
    announced: u32,
}

#[derive(Debug, Default)]
struct ArchiveProgress {
    series: Option<Series>,
    /// The part of the series in the newest stanza, to which backups are added.
    newest_part: Option<Series>,
    /// The version of the platform secret that encrypts the oldest stanza that still receives WAL.
    secret_version: Option<u32>,
    /// The latest time to which the archive is known to be restorable, because a later commit is archived.
    until: Option<Timestamp>,
    /// When a flush last found that the synchronous standbys receive WAL slowly.
    slow_standbys_at: Option<Instant>,
    /// Whether a scheduled backup is due, and waits for faster standbys.
    is_backup_postponed: bool,
    archive_error: Option<String>,
    backup_error: Option<String>,
}

impl Archiver {
    /// Creates an archiver that writes to `repository`. Does not access the database or the repository yet.
    pub fn new(repository: Repository) -> Self {
        Self {
            repository,
            cursor: tokio::sync::Mutex::default(),
            backup: tokio::sync::Mutex::default(),
            catalog: tokio::sync::Mutex::default(),
            verification: tokio::sync::Mutex::default(),
            progress: Mutex::default(),
            segments: SegmentFiles::default(),
            key_changed: Notify::new(),
            flush_requested: Notify::new(),
        }
    }

    /// The backups, recovery windows and last error, as of the archiver's last command. Does no I/O.
    pub fn status(&self) -> BackupStatus {
        let progress = lock(&self.progress);
        let newest = progress
            .series
            .as_ref()
            .and_then(|series| series.backups.last());
        let damage = newest
            .filter(|backup| backup.has_checksum_errors)
            .map(|backup| {
                format!(
                    "backup {} contains damaged pages; move the unit, then rebuild this replica",
                    backup.label
                )
            });

        let postponement = progress.is_backup_postponed.then(|| {
            "the scheduled backup is postponed, because the standbys receive WAL slowly; check the network between the data centers".to_owned()
        });

        BackupStatus {
            series: progress.series.clone(),
            secret_version: progress.secret_version,
            windows: progress
                .series
                .as_ref()
                .map_or_default(|series| series.windows(progress.until)),
            error: progress
                .archive_error
                .clone()
                .or_else(|| progress.backup_error.clone())
                .or(damage)
                .or(postponement),
        }
    }

    /// Archives the complete WAL segments once a batch is due. With `flush`, also ends the current segment and archives
    /// everything, which makes the present time restorable.
    ///
    /// Returns the name of the stanza for new backups.
    pub async fn archive(&self, flush: bool) -> Result<String, PostgresError> {
        if !flush {
            return self.archive_round(Flush::No).await;
        }

        self.flush_requested.notify_waiters();
        self.archive_round(Flush::Now).await
    }

    /// Like [`Self::archive`] with `flush`, but does not delay commits, and can therefore take minutes on a slow link.
    /// Returns early if another caller requests a flush meanwhile.
    pub async fn flush_at_standby_pace(&self) -> Result<String, PostgresError> {
        self.archive_round(Flush::Paced).await
    }

    async fn archive_round(&self, flush: Flush) -> Result<String, PostgresError> {
        let flush_requested = self.flush_requested.notified();
        let mut slot = self.cursor.lock().await;
        let in_force = self.repository.replica.secret_version();
        let is_rotated = slot
            .take_if(|cursor| Some(cursor.secret_version) < in_force)
            .is_some();
        let flush = if is_rotated { Flush::Now } else { flush };

        let result = async {
            let mut cursor = match slot.take() {
                Some(cursor) => cursor,
                None => Box::pin(self.connect()).await?,
            };
            let until = match flush {
                Flush::No => None,
                Flush::Now => {
                    let until = write_probe(&cursor.session).await?;
                    switch_segment(&cursor.session).await?;
                    Some(until)
                }
                Flush::Paced => {
                    // Complete segments must not wait for the standbys.
                    Box::pin(self.push_segments(&mut cursor, true)).await?;
                    tokio::select! {
                        until = Box::pin(self.fill_segment(&cursor.session)) => Some(until?),
                        () = flush_requested => None,
                    }
                }
            };
            self.push_segments(&mut cursor, until.is_some()).await?;

            if until.is_some() {
                Box::pin(self.read_progress(&cursor, until)).await?;
            }

            let cursor = slot.insert(cursor);
            let oldest = cursor.destinations.first();
            lock(&self.progress).secret_version =
                oldest.map(|oldest| parse_stanza_name(&oldest.stanza).1);
            Ok(stanza_name(&cursor.series, cursor.secret_version))
        };

        let result: Result<_, PostgresError> = result.await;
        lock(&self.progress).archive_error = result
            .as_ref()
            .err()
            .map(|error| format!("cannot archive WAL: {}", error.chain()));
        result
    }

    /// Fills the current WAL segment, and notes slow standbys. Returns the time that the segment makes restorable.
    async fn fill_segment(&self, session: &Session) -> Result<Timestamp, PostgresError> {
        let until = write_probe(session).await?;
        if fill_segment(session).await? == Replication::Slow {
            lock(&self.progress).slow_standbys_at = Some(Instant::now());
        }

        Ok(until)
    }

    async fn read_progress(
        &self,
        cursor: &Cursor,
        until: Option<Timestamp>,
    ) -> Result<(), PostgresError> {
        let parts = self.repository.parts(&cursor.series).await?;
        if parts.0.is_empty() {
            return Err(PostgresError::State(format!(
                "the repository has no series {}",
                cursor.series
            )));
        }

        let mut progress = lock(&self.progress);
        progress.series = Some(parts.merge(&cursor.series));
        progress.newest_part = parts.0.into_iter().next().map(|part| part.series);
        progress.until = until;

        if cursor.destinations.len() > 1 {
            self.key_changed.notify_one();
        }
        Ok(())
    }

    /// Waits until a rotation of the platform secret may need a full backup under the new key, so that the caller can
    /// check the backup schedule at once.
    pub async fn key_changed(&self) {
        self.key_changed.notified().await;
    }

    /// Takes a backup of type `kind`, archives its WAL and then applies the retention. If there is no usable full
    /// backup, a full backup is taken instead.
    pub async fn back_up(&self, kind: BackupType) -> Result<BackupSet, PostgresError> {
        let _running = self.backup.lock().await;
        let stanza = self.archive(true).await?;
        self.take_reported_backup(&stanza, kind).await
    }

    /// Takes a backup, and shows a failure in the status.
    async fn take_reported_backup(
        &self,
        stanza: &str,
        kind: BackupType,
    ) -> Result<BackupSet, PostgresError> {
        lock(&self.progress).is_backup_postponed = false;
        let result = Box::pin(self.take_backup(stanza, kind)).await;
        lock(&self.progress).backup_error = result
            .as_ref()
            .err()
            .map(|error| format!("the last backup failed: {}", error.chain()));

        result
    }

    /// Takes the backup that the schedule calls for, if any. Returns `None` if no backup is due, another backup is
    /// running, WAL archiving is failing, or the backup is postponed because it would block commits.
    pub async fn back_up_if_due(&self) -> Result<Option<BackupSet>, PostgresError> {
        let due = {
            let progress = lock(&self.progress);
            if progress.archive_error.is_some() {
                return Ok(None);
            }

            progress.newest_part.as_ref().and_then(|series| {
                // A primary can fail between the first backup under a new key and the end of the overlap.
                let is_unfinished = progress
                    .secret_version
                    .is_some_and(|oldest| oldest < parse_stanza_name(&series.name).1)
                    && series
                        .backups
                        .last()
                        .is_some_and(|backup| !backup.has_checksum_errors);

                series
                    .due(&self.repository.spec.schedule, Timestamp::now())
                    .or(is_unfinished.then_some(BackupType::Full))
            })
        };
        let Some(kind) = due else {
            return Ok(None);
        };
        let Ok(_running) = self.backup.try_lock() else {
            return Ok(None);
        };

        if self.postpone_if_standbys_are_slow() {
            return Ok(None);
        }

        // The flush measures the standbys again.
        let stanza = self.flush_at_standby_pace().await?;
        if self.postpone_if_standbys_are_slow() {
            return Ok(None);
        }

        self.take_reported_backup(&stanza, kind).await.map(Some)
    }

    /// Returns whether a scheduled backup must wait, and then shows the reason in the status. PostgreSQL switches WAL
    /// segments at the start and the end of a backup, and commits wait until the standbys have received both segments.
    fn postpone_if_standbys_are_slow(&self) -> bool {
        let mut progress = lock(&self.progress);
        progress.is_backup_postponed = progress
            .slow_standbys_at
            .is_some_and(|found_at| found_at.elapsed() < POSTPONEMENT);
        progress.is_backup_postponed
    }

    async fn take_backup(
        &self,
        stanza: &str,
        kind: BackupType,
    ) -> Result<BackupSet, PostgresError> {
        let repository = &self.repository;
        let catalog = self.catalog.lock().await;
        let due = repository
            .part(stanza)
            .await?
            .series
            .due(&repository.spec.schedule, Timestamp::now());
        let kind = if [Some(kind), due].contains(&Some(BackupType::Full)) {
            "--type=full"
        } else {
            "--type=diff"
        };

        Box::pin(repository.replica.checkpoint_new_timeline()).await?;
        repository.run_long(stanza, &["backup", kind]).await?;

        let label = repository
            .stanza(stanza)
            .await?
            .newest_label()
            .map(str::to_owned);
        drop(catalog);
        self.archive(true).await?;

        let backups = self
            .status()
            .series
            .into_iter()
            .flat_map(|series| series.backups);
        let backup = backups
            .rev()
            .find(|backup| Some(&backup.label) == label.as_ref());
        let backup = backup.ok_or_else(|| {
            PostgresError::State("its WAL is missing from the archive".to_owned())
        })?;

        // A recovery window opens at the backup's end, which is rounded up, and needs an archived commit after that.
        let rounding = Duration::try_from(Timestamp::now().duration_until(backup.finished_at))
            .unwrap_or_default();
        tokio::time::sleep(rounding.min(ROUNDING_MAX)).await;

        self.archive(true).await?;

        // A damaged backup must not displace an intact one.
        if !backup.has_checksum_errors {
            self.supersede(stanza, &backup.label).await?;
        }
        Ok(backup)
    }

    /// Runs after the backup `label` in `stanza`: stops sending WAL to the stanzas under earlier keys, and applies the
    /// retention.
    async fn supersede(&self, stanza: &str, label: &str) -> Result<(), PostgresError> {
        let (_, version) = parse_stanza_name(stanza);
        if version > FIRST_VERSION {
            let _catalog = self.catalog.lock().await;
            self.repository
                .annotate(stanza, label, &format!("{SUPERSEDES}=true"))
                .await?;
        }

        if let Some(cursor) = self.cursor.lock().await.as_mut() {
            cursor
                .destinations
                .retain(|destination| parse_stanza_name(&destination.stanza).1 >= version);
        }

        let catalog = self.catalog.lock().await;
        self.repository.expire(stanza).await?;
        drop(catalog);

        self.archive(true).await.map(drop)
    }

    /// Reads every backup and WAL segment of the unit, and records in the repository which of them are damaged or
    /// missing. Archiving and backups continue meanwhile. Returns [`Series::damage`], and a description of the backups
    /// that were found to be deleted.
    ///
    /// # Errors
    /// If a part of the repository could not be read. The missing segments that were found until then are recorded.
    pub async fn verify(&self) -> Result<Vec<String>, PostgresError> {
        let requested_at = Instant::now();
        let mut last_start = self.verification.lock().await;

        // One verification serves all requests that were waiting when it started.
        let mut damage = Vec::new();
        if *last_start < Some(requested_at) {
            let started_at = Instant::now();
            let newest = self.archive(true).await?;
            let parts = self.repository.parts(parse_stanza_name(&newest).0).await?;
            for part in &parts.0 {
                let stanza = &part.series.name;
                damage.extend(Box::pin(self.report_deleted_backups(stanza)).await?);
                Box::pin(self.verify_stanza(stanza)).await?;
            }
            let current = parse_stanza_name(&newest).0;
            damage.extend(Box::pin(self.repository.verify_replaced(current)).await?);
            *last_start = Some(started_at);
        }

        damage.extend(self.status().series.unwrap_or_default().damage());
        Ok(damage)
    }

    /// Removes a stanza's deleted backups from the recovery window, and describes them. A backup that is no longer listed cannot
    /// have an annotation, so the description becomes the status's error until the next backup.
    async fn report_deleted_backups(&self, stanza: &str) -> Result<Option<String>, PostgresError> {
        let newest = self.archive(false).await?;
        let catalog = self.catalog.lock().await;
        let deleted = self.repository.unlist_deleted_backups(stanza).await?;
        drop(catalog);
        if deleted.labels.is_empty() {
            return Ok(None);
        }

        // Only a new backup rewrites a list that has no backup left.
        if deleted.are_listed && stanza == newest {
            Box::pin(self.back_up(BackupType::Full)).await?;
        }
        self.archive(true).await?;

        let description = format!(
            "these backups have been deleted from the repository: {}",
            join(&deleted.labels)
        );
        lock(&self.progress).backup_error = Some(description.clone());
        Ok(Some(description))
    }

    async fn verify_stanza(&self, stanza: &str) -> Result<(), PostgresError> {
        let Some(mut findings) = self.repository.find_missing_segments(stanza).await? else {
            return Ok(());
        };

        // Reading all files can take hours, so the missing segments are recorded first.
        self.record_findings(&findings).await?;
        let outcome = self.repository.find_damaged_files(&mut findings).await;
        self.record_findings(&findings).await?;
        outcome
    }

    async fn record_findings(&self, findings: &Findings) -> Result<(), PostgresError> {
        // This fails if the replica has stopped being the primary, and so the only writer of the repository.
        self.archive(false).await?;

        let catalog = self.catalog.lock().await;
        let has_changed = self.repository.record(findings).await?;
        drop(catalog);

        if has_changed {
            self.archive(true).await?;
        }
        Ok(())
    }

    /// Archives the remaining WAL of a primary that has shut down, including its incomplete last segment. Nothing else may be
    /// archiving for this replica. Does nothing if the database has never been archived.
    ///
    /// The incomplete segment can keep its name, because a stopped primary serves again only on a new timeline.
    ///
    /// # Errors
    /// If the shutdown was not clean, the repository fails, or no backup can be restored to the last commit afterwards.
    pub async fn archive_after_shutdown(&self) -> Result<(), PostgresError> {
        let repository = &self.repository;
        let control = repository.replica.control_data().await?;
        let name = repository.own_series(control.system_identifier.cast_signed())?;
        let parts = repository.parts(&name).await?;
        if parts.0.is_empty() {
            return Ok(());
        }

        // Every commit precedes the shutdown checkpoint.
        let checkpoint = control.sealed().ok_or_else(|| {
            PostgresError::State("the database did not shut down cleanly as a primary".to_owned())
        })?;
        let end = checkpoint.flushed.0 / SEGMENT_BYTES + 1;
        let pg_wal = repository.replica.pg_wal();
        let history =
            wal::read_history(&pg_wal, checkpoint.timeline).map_err(file_error("read", &pg_wal))?;

        for part in parts.0 {
            let mut destination = self
                .open_stanza(part.series.name, checkpoint, &history)
                .await?;
            while destination.next < end {
                Box::pin(self.push_next(&mut destination, &history, end)).await?;
            }
            if part.supersedes_earlier {
                break;
            }
        }

        let series = repository.series(&name).await?;
        match series.base_backup(&RecoveryTarget::Latest) {
            Err(error) if !series.backups.is_empty() => {
                Err(PostgresError::State(error.to_string()))
            }
            _ => Ok(()),
        }
    }

    /// Records that a test restore of a backup has just succeeded.
    pub async fn mark_verified(&self, label: &str) -> Result<(), PostgresError> {
        let newest = self.archive(false).await?;
        let parts = self.repository.parts(parse_stanza_name(&newest).0).await?;
        let stanza = parts.holding(label).map_or(&newest, |part| &part.name);

        let catalog = self.catalog.lock().await;
        self.repository
            .annotate(
                stanza,
                label,
                &format!("{VERIFIED}={:.0}", Timestamp::now()),
            )
            .await?;
        drop(catalog);

        self.archive(true).await.map(drop)
    }

    /// Prepares WAL archiving: opens a database session, ensures the replication slot that retains WAL, creates any
    /// missing pgBackRest stanza, and finds the segment at which each stanza that still needs WAL continues.
    async fn connect(&self) -> Result<Cursor, PostgresError> {
        let repository = &self.repository;
        let replica = &self.repository.replica;
        let session = replica.new_session().await?;
        let (system, current) = current_segment(&session).await?;
        advance_slot(&session, 0).await?;

        let series = repository.own_series(system)?;
        let pg_wal = replica.pg_wal();
        let history =
            wal::read_history(&pg_wal, current.timeline).map_err(file_error("read", &pg_wal))?;

        Box::pin(repository.complete_histories(&series, &history)).await?;
        let parts = repository.parts(&series).await?;
        let mut versions = BTreeSet::new();
        for part in &parts.0 {
            versions.insert(parse_stanza_name(&part.series.name).1);
            if part.supersedes_earlier {
                break;
            }
        }

        // An earlier primary may have learned of a rotation before this host.
        let secret_version = replica
            .due_secret_version()
            .max(versions.last().copied().unwrap_or_default());
        versions.insert(secret_version);

        let mut destinations = Vec::new();
        for version in versions {
            destinations.push(
                self.open_stanza(stanza_name(&series, version), current, &history)
                    .await?,
            );
        }

        Ok(Cursor {
            session,
            series,
            secret_version,
            history,
            destinations,
            push_at: Instant::now(),
        })
    }

    /// Creates a stanza if necessary, and finds the first segment that it lacks.
    async fn open_stanza(
        &self,
        stanza: String,
        current: Position,
        history: &History,
    ) -> Result<Destination, PostgresError> {
        let repository = &self.repository;
        let mut info = repository.stanza(&stanza).await?;
        if info.archived().is_none() {
            Box::pin(repository.create_stanza(&stanza)).await?;
            info = repository.stanza(&stanza).await?;
        }

        info.check()?;
        let resume_at = match info.archived() {
            None => current.flushed,
            Some(Position { timeline, .. }) if timeline > current.timeline => {
                return Err(PostgresError::State(format!(
                    "the archive already has the later timeline {timeline}"
                )));
            }
            Some(end) if history.contains(end.timeline) => {
                history.fork(end, history).unwrap_or(end.flushed)
            }
            Some(end) => history
                .fork(end, &repository.history(&info, end.timeline).await?)
                .unwrap_or(end.flushed),
        };

        Ok(Destination {
            stanza,
            next: resume_at.0 / SEGMENT_BYTES,
            announced: 1,
        })
    }

    async fn push_segments(&self, cursor: &mut Cursor, flush: bool) -> Result<(), PostgresError> {
        let flushed: Lsn = cursor
            .session
            .prepared_row("read the WAL position", FLUSH_LSN)
            .await?;
        let current = flushed.0 / SEGMENT_BYTES;
        let pg_wal = self.repository.replica.pg_wal();
        let file = pg_wal.join(cursor.history.segment_name(current));
        self.segments.observe(&file);

        let oldest = |cursor: &Cursor| {
            let segments = cursor
                .destinations
                .iter()
                .map(|destination| destination.next);
            segments.min().unwrap_or(current)
        };

        let mut next = oldest(cursor);
        if !flush && current < next + BATCH_TARGET && Instant::now() < cursor.push_at {
            return Ok(());
        }
        cursor.push_at = Instant::now() + BATCH_DELAY_MAX;

        while next < current {
            for destination in &mut cursor.destinations {
                if destination.next == next {
                    Box::pin(self.push_next(destination, &cursor.history, current)).await?;
                }
            }

            next = oldest(cursor);
            advance_slot(&cursor.session, next).await?;
        }

        Ok(())
    }

    /// Archives one or more of the next WAL segments to a stanza. If the first of them is removed or damaged, records a
    /// gap instead, and skips to the next segment that exists.
    async fn push_next(
        &self,
        destination: &mut Destination,
        history: &History,
        current: u64,
    ) -> Result<(), PostgresError> {
        let pg_wal = self.repository.replica.pg_wal();
        let timeline = history.timeline_of_segment(destination.next);
        let file = pg_wal.join(wal::file_name(timeline, destination.next));
        if !self.segments.is_intact(destination.next, &file)? {
            // A rewind may need the later segments, although no restore can cross the gap.
            let exists = |number: &u64| pg_wal.join(history.segment_name(*number)).exists();
            let resume = (destination.next + 1..current)
                .find(exists)
                .unwrap_or(current);

            self.record_gap(destination, resume).await?;
            destination.next = resume;
            return Ok(());
        }

        // A restore targets the timeline of the last segment, so it ignores a history without segments.
        let stanza = destination.stanza.as_str();
        if timeline > destination.announced {
            self.repository.push_history(stanza, timeline).await?;
            destination.announced = timeline;
        }

        let batch: Vec<String> = (destination.next..current.min(destination.next + BATCH_MAX))
            .take_while(|number| history.timeline_of_segment(*number) == timeline)
            .map(|number| (number, wal::file_name(timeline, number)))
            .map_while(|(number, name)| {
                let is_intact = self.segments.is_intact(number, &pg_wal.join(&name));
                is_intact.ok()?.then_some(name)
            })
            .collect();
        if batch.len() >= BATCH_MIN {
            // A batch needs local disk space, which archiving may first have to free.
            if let Ok(count @ 1..) = self.repository.push_batch(stanza, &batch).await {
                destination.next += count;
                return Ok(());
            }
        }

        let push = ["archive-push", "--compress-level=1", &display(&file)];
        self.repository.run(Some(stanza), &push).await?;
        destination.next += 1;
        Ok(())
    }

    /// Records that the WAL up to segment `resume` was lost before it was archived, as an annotation of the newest
    /// backup. That backup expires last, so the record outlives every backup that the gap affects.
    async fn record_gap(
        &self,
        destination: &Destination,
        resume: u64,
    ) -> Result<(), PostgresError> {
        let start = destination.next * SEGMENT_BYTES;
        let end = resume * SEGMENT_BYTES;
        let unit = &self.repository.replica.settings.unit;
        tracing::error!(%unit, start = %Lsn(start), end = %Lsn(end), "WAL was removed before it was archived");

        let _catalog = self.catalog.lock().await;
        if let Some(label) = self
            .repository
            .stanza(&destination.stanza)
            .await?
            .newest_label()
        {
            self.repository
                .annotate(&destination.stanza, label, &format!("{GAP}{start}={end}"))
                .await?;
            Box::pin(self.repository.date_gaps(&destination.stanza)).await;
        }

        Ok(())
    }
}
