//! Checks that a series of backups reaches a recovery target, whether or not its database still runs.

use dujiang_api::operation::Operation;
use dujiang_api::unit::{Phase, Unit};
use dujiang_control_core::Cluster;
use dujiang_control_core::error::{ApiError, ApiResult, rejected};
use dujiang_database::command::Command;
use dujiang_database::kinds::{DatabaseSpec, DatabaseState};
use dujiang_database::lineage::BackupSource;
use dujiang_database::report::BackupStatus;
use dujiang_database::series::{BackupSet, RecoveryTarget, Series, describe_windows};
use dujiang_types::DcId;
use jiff::Timestamp;

use crate::agents::{self, Poll};

/// Returns the unit whose current database still writes the backup series `source`, if any. After a major upgrade, the
/// old series is written by the shadow unit.
fn writer(cluster: &Cluster, source: &BackupSource) -> Option<Unit> {
    let cache = cluster.unguarded_snapshot();
    let status = &cache.get::<DatabaseSpec>(&source.database)?.status;
    let unit = cache.units.get(status.unit.as_ref()?)?;

    (status.state == DatabaseState::Current && unit.spec.repository() == source.repository)
        .then(|| unit.clone())
}

/// Asks the primary that writes `source` to verify its repository, after a restore from `source` has failed. Any damage
/// that the restore met then shows in the recovery window. A long verification continues after this function has
/// returned.
pub(crate) async fn request_verification(cluster: &Cluster, source: &BackupSource) {
    let Some(unit) = writer(cluster, source) else {
        return;
    };
    if unit.status.phase != Phase::Serving {
        return;
    }

    // If this request fails, the next test restore verifies the repository.
    let home = &unit.status.home;
    let _ = agents::try_call::<Vec<String>>(cluster, &unit, home, Command::VerifyRepository).await;
}

fn covers(status: &BackupStatus, time: Timestamp) -> bool {
    let mut windows = status.windows.iter();
    windows.any(|window| (window.from..=window.until).contains(&time))
}

/// Returns an explanation for the user if `target` is a time after a backup that is followed by a gap in the archive,
/// and the time of the last commit before that gap is unknown. Returns `None` for any other target.
fn explain_period_end(series: &Series, target: &RecoveryTarget) -> Option<&'static str> {
    let RecoveryTarget::Time(time) = target else {
        return None;
    };

    let mut backups = series.backups.iter();
    let previous = backups.rfind(|backup| backup.started_at < *time)?;
    (previous.later_gaps > 0 && previous.reaches_until.is_none()).then_some(
        "a period before a gap ends at its last backup, because the time at which the gap begins is unknown",
    )
}

/// Builds the error for a restore whose `target` lies outside the restorable periods that the primary has reported. The
/// message lists those periods, any damage to the backups, and `archive_error` if archiving WAL fails.
fn refusal(
    status: &BackupStatus,
    target: &RecoveryTarget,
    archive_error: Option<&str>,
) -> ApiError {
    let mut details = vec![describe_windows(&status.windows)];
    if let Some(series) = &status.series {
        details.extend(series.damage());
        details.extend(explain_period_end(series, target).map(str::to_owned));
    }

    let cause = archive_error.map(|error| format!("; WAL cannot be archived: {error}"));
    rejected(format!(
        "{target} cannot be reached; {}{}",
        details.join("; "),
        cause.unwrap_or_default()
    ))
}

/// Chooses the backup in `series` from which a restore to `target` must start. Fails with an explanation if no backup
/// and its archived WAL reach the target.
fn base_backup(series: &Series, target: &RecoveryTarget) -> ApiResult<BackupSet> {
    series.base_backup(target).cloned().map_err(|error| {
        let mut details = vec![error.to_string()];
        details.extend(explain_period_end(series, target).map(str::to_owned));
        rejected(details.join("; "))
    })
}

/// Fails if the primary that writes `source` has reported damage, and no backup can be restored to `target`.
///
/// This check contacts no host, so the admission of a request can call it. The errors are the same as from
/// [`check_reachable`].
pub(crate) fn check_reported_damage(
    cluster: &Cluster,
    source: &BackupSource,
    target: &RecoveryTarget,
) -> ApiResult<()> {
    let Some(unit) = writer(cluster, source) else {
        return Ok(());
    };
    let view = agents::view(cluster, &unit);
    let Some(status) = view.backups() else {
        return Ok(());
    };
    let Some(series) = &status.series else {
        return Ok(());
    };
    if series.name != source.series || series.error.is_some() || series.damage().is_empty() {
        return Ok(());
    }

    match (base_backup(series, target), target) {
        (Ok(_), _) => Ok(()),
        (Err(_), RecoveryTarget::Time(_)) => Err(refusal(status, target, None)),
        (Err(error), _) => Err(error),
    }
}

/// Reads the repository through the unit's replica in `dc`, and returns the backup from which `target` would be
/// restored. This is the part of [`check_reachable`] that a dry run performs: no WAL is archived.
pub(crate) async fn check_repository(
    cluster: &Cluster,
    (unit, dc): (&Unit, &DcId),
    source: &BackupSource,
    target: &RecoveryTarget,
) -> ApiResult<BackupSet> {
    let source = Box::new(source.clone());
    let series: Series = agents::call(cluster, unit, dc, Command::ReadSeries { source }).await?;

    base_backup(&series, target)
}

/// Makes the unit's primary archive its WAL up to `target`, and returns the resulting backup status. Returns `None`
/// while archiving is in progress, and fails if `target` is still unreachable afterwards.
async fn archive(
    cluster: &Cluster,
    unit: &Unit,
    target: &RecoveryTarget,
) -> ApiResult<Option<BackupStatus>> {
    if let RecoveryTarget::Time(time) = target
        && let Some(status) =
            agents::current_report(cluster, unit).and_then(|report| report.backups)
        && covers(&status, *time)
    {
        return Ok(Some(status));
    }

    let outcome: Poll<(BackupStatus, Option<String>)> =
        agents::try_call(cluster, unit, &unit.status.home, Command::Archive).await?;
    let Poll::Done((status, error)) = outcome else {
        return Ok(None);
    };

    let is_reachable = match target {
        RecoveryTarget::Latest => error.is_none(),
        RecoveryTarget::Time(time) => status.series.is_none() || covers(&status, *time),
        RecoveryTarget::Backup(_) => true,
    };
    if is_reachable {
        return Ok(Some(status));
    }

    Err(refusal(&status, target, error.as_deref()))
}

/// Checks that the backups in `source` reach `target`, and returns the backup from which the unit's replica in `dc`
/// would start. A primary that still writes `source` first archives its WAL. `None` means that the step must wait.
///
/// The operation's own tasks are not touched. Without a primary, the end of the archive is known only once PostgreSQL
/// has replayed the WAL.
pub(crate) async fn check_reachable(
    cluster: &Cluster,
    operation: &mut Operation,
    (unit, dc): (&Unit, &DcId),
    source: &BackupSource,
    target: &RecoveryTarget,
) -> ApiResult<Option<BackupSet>> {
    let mut reported = None;
    if let Some(writer) = writer(cluster, source) {
        match writer.status.phase {
            Phase::Serving => match archive(cluster, &writer, target).await? {
                Some(status) => reported = status.series,
                None => return Ok(None),
            },
            Phase::Initializing | Phase::Electing => {
                let name = writer.name();
                let reason =
                    format!("{name} has no primary, so its last commits may not be archived");
                let events = &operation.status.events;
                if events.iter().all(|event| event.reason != reason) {
                    operation.status.log("warning", reason, cluster.now());
                }
            }
            _ => return Ok(None),
        }
    }

    let backup = match reported.filter(|own| own.name == source.series) {
        Some(series) => base_backup(&series, target)?,
        None => check_repository(cluster, (unit, dc), source, target).await?,
    };
    Ok(Some(backup))
}
