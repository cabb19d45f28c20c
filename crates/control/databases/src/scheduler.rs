//! Starts a test restore for each unit whose last one is older than its repository's interval, one unit at a time.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use dujiang_api::UnitId;
use dujiang_api::backup::BackupRepositorySpec;
use dujiang_api::operation::OperationSpec;
use dujiang_apiserver::error::ApiResult;
use dujiang_apiserver::operations::controller_operation;
use dujiang_apiserver::state::App;
use dujiang_database::operation::VerifyBackup;
use dujiang_database::report::DatabaseView;
use jiff::{SignedDuration, Timestamp};
use tokio::time::{Instant, sleep};

use crate::agents;

const INTERVAL: Duration = Duration::from_secs(300);
/// Time before a unit's failed test restore is repeated.
const RETRY: Duration = Duration::from_secs(6 * 3600);

pub(crate) async fn run(app: App) -> ApiResult<Infallible> {
    let mut attempts = BTreeMap::<UnitId, Instant>::new();
    loop {
        sleep(INTERVAL).await;
        let repositories = app.resources.list::<BackupRepositorySpec>().await?;
        let cache = app.cache();
        if repositories.is_empty()
            || cache
                .operations
                .values()
                .any(|operation| operation.spec.is::<VerifyBackup>())
        {
            continue;
        }

        attempts.retain(|_, at| at.elapsed() < RETRY);
        let due_at = |view: &DatabaseView| {
            let repository = repositories
                .iter()
                .find(|repository| Some(repository.name()) == view.repository.as_deref())?;
            let interval =
                SignedDuration::from_hours(repository.spec.schedule.verification_hours.into());
            let status = view
                .backups()
                .filter(|status| status.backed_up_at().is_some())?;

            Some(
                status
                    .verified_at()
                    .map_or(Timestamp::MIN, |at| at + interval),
            )
        };

        let units: Vec<_> = cache.units.values().cloned().collect();
        let views = agents::views(&app, &units)
            .await?
            .into_iter()
            .filter(|(id, _)| !attempts.contains_key(id));
        let earliest = views
            .filter_map(|(id, view)| Some((due_at(&view)?, id)))
            .min();

        if let Some((_, database)) = earliest.filter(|(at, _)| *at <= Timestamp::now()) {
            let summary = format!("scheduled test restore of {database}");
            attempts.insert(database.clone(), Instant::now());
            app.save(controller_operation(
                OperationSpec::new(&VerifyBackup { database }),
                &summary,
            ))
            .await?;
        }
    }
}
