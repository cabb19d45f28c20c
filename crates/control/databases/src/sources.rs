//! Checks that a series of backups reaches a recovery target, whether or not its database still runs.

use dujiang_api::DcId;
use dujiang_api::operation::Operation;
use dujiang_api::unit::{Phase, Unit};
use dujiang_apiserver::error::ApiResult;
use dujiang_apiserver::state::App;
use dujiang_database::command::Command;
use dujiang_database::kinds::{DatabaseSpec, DatabaseState};
use dujiang_database::lineage::BackupSource;
use dujiang_database::report::BackupStatus;
use dujiang_database::series::{BackupSet, RecoveryTarget, Series, describe_windows};
use jiff::Timestamp;

use crate::agents::{self, Poll, rejected};

/// The unit that still writes the series. After an upgrade, that is a shadow.
fn writer(app: &App, source: &BackupSource) -> Option<Unit> {
    let cache = app.cache();
    let status = &cache.get::<DatabaseSpec>(&source.database)?.status;
    let unit = cache.units.get(status.unit.as_ref()?)?;

    (status.state == DatabaseState::Current && unit.spec.repository() == source.repository)
        .then(|| unit.clone())
}

/// Makes the primary that writes `source` verify its repository, because a restore from `source` has failed. Damage that the
/// restore has met then shows in the recovery window. A long verification continues after this function has returned.
pub(crate) async fn request_verification(app: &App, source: &BackupSource) {
    // During a platform upgrade, the primary's agent may not know the command.
    let is_upgrading = app
        .cache()
        .platform_version
        .as_ref()
        .is_some_and(|version| version.target.is_some());
    let Some(unit) = writer(app, source) else {
        return;
    };
    if is_upgrading || unit.status.phase != Phase::Serving {
        return;
    }

    // If this request fails, the next test restore verifies the repository.
    let home = &unit.status.home;
    let _ = agents::try_call::<Vec<String>>(app, &unit, home, Command::VerifyRepository).await;
}

fn covers(status: &BackupStatus, time: Timestamp) -> bool {
    let mut windows = status.windows.iter();
    windows.any(|window| (window.from..=window.until).contains(&time))
}

/// Makes a primary archive its WAL up to `target`. `None` means that it has not finished.
async fn archive(
    app: &App,
    unit: &Unit,
    target: &RecoveryTarget,
) -> ApiResult<Option<BackupStatus>> {
    if let RecoveryTarget::Time(time) = target
        && let Some(status) = agents::current_report(app, unit).and_then(|report| report.backups)
        && covers(&status, *time)
    {
        return Ok(Some(status));
    }

    let outcome: Poll<(BackupStatus, Option<String>)> =
        agents::try_call(app, unit, &unit.status.home, Command::Archive).await?;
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

    let cause = error.map(|error| format!("; WAL cannot be archived: {error}"));
    let mut details = vec![describe_windows(&status.windows)];
    details.extend(status.series.iter().flat_map(Series::damage));
    Err(rejected(format!(
        "{target} cannot be reached; {}{}",
        details.join("; "),
        cause.unwrap_or_default()
    )))
}

/// The backup from which the replica of `unit` in `dc` would restore `source`. `None` means that the step must wait.
///
/// It leaves the operation's tasks alone. Without a primary, only recovery itself can tell where the archive ends.
pub(crate) async fn check_reachable(
    app: &App,
    operation: &mut Operation,
    (unit, dc): (&Unit, &DcId),
    source: &BackupSource,
    target: &RecoveryTarget,
) -> ApiResult<Option<BackupSet>> {
    let mut reported = None;
    if let Some(writer) = writer(app, source) {
        match writer.status.phase {
            Phase::Serving => match archive(app, &writer, target).await? {
                Some(status) => reported = status.series,
                None => return Ok(None),
            },
            Phase::Initializing | Phase::Electing => {
                let name = writer.name();
                let reason =
                    format!("{name} has no primary, so its last commits may not be archived");
                let events = &operation.status.events;
                if events.iter().all(|event| event.reason != reason) {
                    operation.status.log("warning", reason, app.now());
                }
            }
            _ => return Ok(None),
        }
    }

    let series: Series = if let Some(series) = reported.filter(|own| own.name == source.series) {
        series
    } else {
        let source = Box::new(source.clone());
        agents::call(app, unit, dc, Command::ReadSeries { source }).await?
    };

    let backup = series.base_backup(target).map_err(rejected)?;
    Ok(Some(backup.clone()))
}
