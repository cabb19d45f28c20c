//! Refreshes a subscriber's materialized views, whose rows logical replication does not copy.

use std::collections::BTreeSet;

use super::stream::SCAN_TIMEOUT;
use crate::database::materialized_views::{APPLICATION_SETTINGS, LIST, MaterializedView};
use crate::error::PostgresError;
use crate::sql::Session;

/// SQL that begins a transaction, deletes the refresh markers, and returns the materialized views that the publisher
/// has refreshed. See `ddl_lock.sql`.
const TAKE_MARKERS: &str = "BEGIN; DELETE FROM dujiang.markers WHERE token LIKE 'refresh %'
    RETURNING substring(token, '^refresh [^ ]+ (.*)')";

/// Refreshes the subscriber's materialized views that only the publisher has populated, or that the publisher has
/// refreshed since the last call. Afterwards no view is older than on the publisher.
///
/// The application's code runs in the subscriber's session, which must not be a superuser's.
pub(crate) async fn refresh_materialized_views(
    publisher: &Session,
    subscriber: &Session,
) -> Result<(), PostgresError> {
    let operation = "list the materialized views";
    let views: Vec<MaterializedView> = subscriber.rows(operation, LIST).await?.all()?;
    if views.is_empty() {
        return Ok(());
    }

    let originals: Vec<MaterializedView> = publisher.rows(operation, LIST).await?.all()?;
    let populated: BTreeSet<String> = originals
        .into_iter()
        .filter(|view| view.is_populated)
        .map(|view| view.key)
        .collect();
    let refreshed: Vec<String> = subscriber.column(operation, TAKE_MARKERS).await?;

    let mut statements = vec![APPLICATION_SETTINGS.to_owned()];
    for view in &views {
        let name = &view.name;
        let has_data = populated.contains(&view.key);
        if has_data != view.is_populated || refreshed.contains(&view.key) {
            let data = if has_data { "DATA" } else { "NO DATA" };
            statements.push(format!(
                "REFRESH MATERIALIZED VIEW {name} WITH {data}; ANALYZE {name}"
            ));
        }
    }
    statements.push("COMMIT".to_owned());

    subscriber
        .rows_within(
            SCAN_TIMEOUT,
            "refresh the materialized views",
            &statements.join("; "),
        )
        .await
        .map(drop)
}
