//! Finds the damaged and missing files of a stanza, and records them as annotations.
//!
//! 1. Deleted backups are removed from pgBackRest's list. The archive is listed, and compared with the segments that lead from
//!    the oldest backup to the archive's end.
//! 2. `pgbackrest verify` reads every segment and every file of every backup, and compares their checksums.
//!
//! For example, backup A ends in segment 3, backup B starts in segment 9, and segment 5 is deleted. Step 1 records a gap at
//! segment 5, so the times between that segment and B are not restorable. If segment 5 is put back, the next complete verification removes the gap.

use std::collections::BTreeSet;
use std::ops::Range;

use dujiang_service::process::Priority;
use dujiang_types::Lsn;

use super::info::{DAMAGED, GAP, Stanza};
use super::pgbackrest::{LONG_TIMEOUT, Repository};
use super::verify_output::{DAMAGE_CODES, VerifyOutput, segment_of};
use crate::error::PostgresError;
use crate::wal::{History, SEGMENT_BYTES};

/// The maximum number of WAL gaps that a verification records in one stanza. The last gap is extended to span any
/// further gaps.
const GAPS_MAX: usize = 20;

/// The backups that pgBackRest lists, although they or their full backups have lost their manifests.
#[derive(Debug)]
pub(super) struct DeletedBackups {
    pub(super) labels: Vec<String>,
    /// Whether pgBackRest still lists the deleted backups. They cannot be removed from the list if the stanza has no
    /// other backup.
    pub(super) are_listed: bool,
}

/// The damaged or missing WAL segments and the intact backups that a verification of the repository has found in one
/// stanza so far.
#[derive(Debug)]
pub(super) struct Findings {
    /// The stanza at the start of the verification. Later backups and segments are not judged.
    stanza: Stanza,
    history: History,
    /// The range of the numbers of the WAL segments that are needed to restore the stanza's backups.
    needed: Range<u64>,
    /// The name of the oldest segment in the archive.
    first_segment: String,
    /// The numbers of the needed segments that are damaged or missing.
    unusable: BTreeSet<u64>,
    /// The labels of the intact backups. `None` until all files have been read.
    valid_backups: Option<BTreeSet<String>>,
}

impl Findings {
    /// Records as damaged or missing each WAL segment that restores need, and whose file name `is_unusable` selects.
    /// Files of abandoned timelines are never needed.
    fn add_segments(&mut self, is_unusable: impl Fn(&str) -> bool) {
        for number in self.needed.clone() {
            if is_unusable(&self.history.segment_name(number)) {
                self.unusable.insert(number);
            }
        }
    }

    /// The annotations to set so that the stanza reflects the findings, each as a backup's label and `KEY=VALUE`.
    ///
    /// `current` is the stanza as it is now, so files that have expired during the verification do not count as damage.
    /// Only a complete verification removes annotations.
    fn annotations(&self, current: &Stanza) -> Vec<(String, String)> {
        let Some((newest, needed)) = current.newest_label().zip(current.needed_segments()) else {
            return Vec::new();
        };
        let found = to_gaps(self.unusable.range(needed.start..).copied());
        let recorded = current.gaps();
        let is_complete = self.valid_backups.is_some();
        let mut changes = Vec::new();

        // The newest backup expires last, so its annotation outlives every backup that the gap affects.
        for gap in &found {
            let is_recorded = recorded.iter().any(|(_, known)| {
                known == gap || !is_complete && known.start <= gap.start && gap.end <= known.end
            });
            if !is_recorded {
                let pair = format!("{GAP}{}={}", gap.start.0, gap.end.0);
                changes.push((newest.to_owned(), pair));
            }
        }

        let Some(valid_backups) = &self.valid_backups else {
            return changes;
        };

        for (label, known) in &recorded {
            let key = format!("{GAP}{}=", known.start.0);
            let is_examined = known.end.0 <= self.needed.end * SEGMENT_BYTES;
            let is_overwritten = changes
                .iter()
                .any(|(changed, pair)| changed == label && pair.starts_with(&key));
            if is_examined && !is_overwritten && !found.contains(known) {
                changes.push(((*label).to_owned(), key));
            }
        }

        for label in current.labels() {
            let is_examined = self.stanza.labels().any(|known| known == label);
            let is_damaged = !valid_backups.contains(label);
            if is_examined && is_damaged != current.is_marked_damaged(label) {
                let value = if is_damaged { "true" } else { "" };
                changes.push((label.to_owned(), format!("{DAMAGED}={value}")));
            }
        }

        changes
    }
}

/// Joins ascending segment numbers into at most [`GAPS_MAX`] ranges of WAL.
fn to_gaps(segments: impl Iterator<Item = u64>) -> Vec<Range<Lsn>> {
    let mut gaps: Vec<Range<Lsn>> = Vec::new();
    for number in segments {
        let start = Lsn(number * SEGMENT_BYTES);
        let end = Lsn(start.0 + SEGMENT_BYTES);
        let is_full = gaps.len() == GAPS_MAX;
        match gaps.last_mut() {
            Some(last) if last.end == start || is_full => last.end = end,
            _ => gaps.push(start..end),
        }
    }

    gaps
}

impl Repository {
    /// Lists a stanza's WAL archive without reading any segment, and returns findings with the segments that restores
    /// need but the archive lacks. `None` if the stanza has no backup or no WAL.
    pub(super) async fn find_missing_segments(
        &self,
        name: &str,
    ) -> Result<Option<Findings>, PostgresError> {
        let stanza = self.stanza(name).await?;
        stanza.check()?;
        let Some((needed, end)) = stanza.needed_segments().zip(stanza.archived()) else {
            return Ok(None);
        };
        let history = self.history(&stanza, end.timeline).await?;

        let args = ["repo-ls", "--recurse", &stanza.archive_path()];
        let listing = self
            .run_with(self.environment(None)?, &args, LONG_TIMEOUT, Priority::Bulk)
            .await?;
        let present: BTreeSet<&str> = listing.lines().filter_map(segment_of).collect();

        let mut findings = Findings {
            stanza,
            history,
            needed,
            first_segment: present.first().copied().unwrap_or_default().to_owned(),
            unusable: BTreeSet::new(),
            valid_backups: None,
        };
        findings.add_segments(|segment| !present.contains(segment));
        Ok(Some(findings))
    }

    /// Reads all files of the stanza, and completes `findings`.
    ///
    /// # Errors
    /// If a file could not be read. `findings` then stays incomplete, but may have gained a damaged segment.
    pub(super) async fn find_damaged_files(
        &self,
        findings: &mut Findings,
    ) -> Result<(), PostgresError> {
        let mut env = self.environment(Some(&findings.stanza.name))?;
        env.insert("PGBACKREST_LOG_LEVEL_CONSOLE", "info".to_owned());

        // The first retry is immediate. A second retry would cost 15 seconds for each damaged file.
        let args = ["verify", "--verbose", "--job-retry=1"];
        let log = match self
            .run_with(env, &args, LONG_TIMEOUT, Priority::Bulk)
            .await
        {
            Ok(log) => log,
            // pgBackRest takes the segment size from the first segment, and aborts if it cannot decode that file.
            Err(PostgresError::Tool { excerpt, .. }) if is_damage_status(&excerpt) => {
                let first = findings.first_segment.clone();
                findings.add_segments(|segment| segment == first);
                return Err(PostgresError::State(format!(
                    "the archive cannot be verified, because its first WAL segment {first} is damaged; replace or delete that file"
                )));
            }
            Err(error) => return Err(error),
        };

        let output = VerifyOutput::parse(&log)?;
        findings.add_segments(|segment| output.damaged_segments.contains(segment));
        findings.valid_backups = Some(output.valid_backups);
        Ok(())
    }

    /// Finds the deleted backups of a stanza, and makes pgBackRest stop listing them. Fails while a backup is running.
    pub(super) async fn unlist_deleted_backups(
        &self,
        name: &str,
    ) -> Result<DeletedBackups, PostgresError> {
        let stanza = self.stanza(name).await?;
        let mut labels: Vec<String> = Vec::new();
        let mut survivor = None;

        for label in stanza.labels() {
            // The label of a differential backup starts with the label of its full backup.
            let lacks_base = labels.iter().any(|deleted| label.starts_with(deleted));
            let files = self
                .run(None, &["repo-ls", &format!("backup/{name}/{label}")])
                .await?;
            if lacks_base || !files.lines().any(|file| file == "backup.manifest") {
                labels.push(label.to_owned());
            } else {
                survivor = Some(label);
            }
        }

        // pgBackRest drops the deleted backups whenever it rewrites its list, even to remove an annotation that does not exist.
        if let Some(label) = survivor
            && !labels.is_empty()
        {
            self.annotate(name, label, "unused=").await?;
        }

        let are_listed = survivor.is_none() && !labels.is_empty();
        Ok(DeletedBackups { labels, are_listed })
    }

    /// Stores the WAL gaps and damaged backups that a verification has found as pgBackRest annotations, and removes the
    /// annotations that a complete verification has disproved. Returns whether an annotation has changed. Fails while a
    /// backup is running.
    pub(super) async fn record(&self, findings: &Findings) -> Result<bool, PostgresError> {
        let name = &findings.stanza.name;
        let changes = findings.annotations(&self.stanza(name).await?);
        for (label, pair) in &changes {
            self.annotate(name, label, pair).await?;
        }

        let has_new_times = Box::pin(self.date_gaps(name)).await;
        Ok(has_new_times || !changes.is_empty())
    }

    /// Verifies each series of the unit other than `current`, because restores to earlier times read those series.
    /// Records the damage in the repository, and returns a description of each damage and each failure.
    pub(super) async fn verify_replaced(
        &self,
        current: &str,
    ) -> Result<Vec<String>, PostgresError> {
        let mut damage = Vec::new();
        for name in self.secret_versions().await?.into_keys() {
            if name == current {
                continue;
            }

            let outcome = Box::pin(self.verify_series(&name)).await;
            let causes = outcome.unwrap_or_else(|error| vec![error.chain()]);

            // The series may have expired meanwhile.
            if !causes.is_empty() && self.secret_versions().await?.contains_key(&name) {
                let describe =
                    |cause| format!("in the series {name} of a replaced database, {cause}");
                damage.extend(causes.into_iter().map(describe));
            }
        }

        Ok(damage)
    }

    /// Verifies a series to which nothing is archived, and returns its damage.
    async fn verify_series(&self, name: &str) -> Result<Vec<String>, PostgresError> {
        for part in self.parts(name).await?.0 {
            if let Some(mut findings) = self.find_missing_segments(&part.series.name).await? {
                let outcome = self.find_damaged_files(&mut findings).await;
                self.record(&findings).await?;
                outcome?;
            }
        }

        Ok(self.series(name).await?.damage())
    }
}

/// Whether the error text of a failed pgBackRest run starts with one of the [`DAMAGE_CODES`], which mean that a file
/// cannot be decompressed or decrypted.
fn is_damage_status(excerpt: &str) -> bool {
    DAMAGE_CODES
        .iter()
        .any(|code| excerpt.starts_with(&format!("exit status: {code}:")))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::wal::file_name;

    fn gap(start: u64, end: u64) -> String {
        format!("{GAP}{}={}", start * SEGMENT_BYTES, end * SEGMENT_BYTES)
    }

    /// A stanza with 30 segments. Each backup is given by its segment, which is also its label, and by its annotations.
    fn stanza(backups: &[(u64, &[String])]) -> Stanza {
        let backup = |(segment, pairs): &(u64, &[String])| {
            let annotation: Value = pairs
                .iter()
                .filter_map(|pair| pair.split_once('='))
                .collect();
            let name = file_name(1, *segment);
            let at = Lsn(segment * SEGMENT_BYTES);
            json!({"label": segment.to_string(), "type": "full", "annotation": annotation, "archive": {"start": name, "stop": name},
                "lsn": {"start": at, "stop": at}, "timestamp": {"start": 1, "stop": 2}, "info": {"size": 9, "repository": {"delta": 3}}})
        };
        let backups: Vec<Value> = backups.iter().map(backup).collect();
        let archive = json!({"id": "15-1", "min": file_name(1, 0), "max": file_name(1, 29)});

        let stanza =
            json!({"name": "s", "archive": [archive], "backup": backups, "db": [], "repo": []});
        serde_json::from_value(stanza).unwrap()
    }

    /// Backups 1 and 10 were examined, with the segments before 20.
    fn findings(unusable: &[u64], valid_backups: Option<&[&str]>) -> Findings {
        Findings {
            stanza: stanza(&[(1, &[]), (10, &[])]),
            history: History::parse(1, "").unwrap(),
            needed: 1..20,
            first_segment: file_name(1, 0),
            unusable: unusable.iter().copied().collect(),
            valid_backups: valid_backups
                .map(|labels| labels.iter().map(ToString::to_string).collect()),
        }
    }

    #[test]
    fn expiry_and_new_backups_during_a_verification_are_no_damage() {
        let current = stanza(&[(10, &[]), (25, &[gap(22, 23)])]);
        assert_eq!(findings(&[2, 3], Some(&["10"])).annotations(&current), []);
    }

    #[test]
    fn only_a_complete_verification_shortens_or_removes_a_gap() {
        let current = stanza(&[(1, &[]), (10, &[gap(3, 6), gap(12, 13)])]);
        assert_eq!(findings(&[3], None).annotations(&current), []);

        let removal = format!("{GAP}{}=", 12 * SEGMENT_BYTES);
        assert_eq!(
            findings(&[3], Some(&["1", "10"])).annotations(&current),
            [("10".to_owned(), gap(3, 4)), ("10".to_owned(), removal)]
        );
    }

    #[test]
    fn surplus_gaps_are_joined_and_not_dropped() {
        let gaps = to_gaps((0..100).step_by(2));
        assert_eq!(gaps.len(), GAPS_MAX);
        assert_eq!(gaps[GAPS_MAX - 1].end, Lsn(99 * SEGMENT_BYTES));
    }
}
