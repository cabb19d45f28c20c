//! Lists and refreshes the application's materialized views.

use std::time::Duration;

use serde::Deserialize;

use crate::error::PostgresError;
use crate::sql::Session;

/// A query for each materialized view, after the views that it reads.
pub(crate) const LIST: &str = include_str!("materialized_views.sql");

/// A row of [`LIST`].
#[derive(Deserialize)]
pub(crate) struct MaterializedView {
    /// The view's name in markers.
    pub(crate) key: String,
    /// The view's name in SQL.
    pub(crate) name: String,
    pub(crate) is_populated: bool,
    has_unique_index: bool,
}

const REFRESH_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// Gives the transaction the settings of the application's sessions, because a view's rows can depend on the time zone.
pub(crate) const APPLICATION_SETTINGS: &str = "
    SELECT set_config(name, value, true) FROM (
        SELECT 'search_path', 'public', NULL
        UNION ALL SELECT split_part(setting, '=', 1), substring(setting, '=(.*)'), setdatabase
        FROM pg_db_role_setting JOIN pg_roles ON oid = setrole AND rolname = current_database(), unnest(setconfig) AS setting
        ORDER BY 3 NULLS FIRST
    ) AS settings (name, value)
    WHERE name !~ 'timeout$|^transaction_|^(role|client_encoding|synchronous_commit)$'
        AND name NOT IN (SELECT name FROM pg_settings WHERE context <> 'user')";

/// Refreshes every populated materialized view, in the open transaction of a maintenance session.
pub(crate) async fn refresh_populated(session: &Session) -> Result<(), PostgresError> {
    let list = format!("SET LOCAL search_path = pg_catalog, pg_temp; {LIST}");
    let views: Vec<MaterializedView> = session
        .rows("list the materialized views", &list)
        .await?
        .all()?;

    let mut statements = vec![APPLICATION_SETTINGS.to_owned()];
    for view in views.iter().filter(|view| view.is_populated) {
        let name = &view.name;
        // Without this word, the view's readers wait for the refresh.
        let concurrently = if view.has_unique_index {
            "CONCURRENTLY"
        } else {
            ""
        };
        statements.push(format!("REFRESH MATERIALIZED VIEW {concurrently} {name}"));
    }

    let sql = statements.join("; ");
    session
        .execute_within(REFRESH_TIMEOUT, "refresh the materialized views", &sql)
        .await
}
