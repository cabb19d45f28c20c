//! Lets a server write the queries that list the application's objects in its own system catalogs.

use serde::Deserialize;

use crate::error::PostgresError;
use crate::sql::Session;

/// The queries that a server has written for its own catalogs. No other server may run them.
pub(super) struct CatalogQueries {
    /// The start of an SQL `WITH` clause that defines the relation `objects`, which lists the application's objects in
    /// the server's system catalogs.
    pub(super) with_objects: String,
    pub(super) definitions: String,
}

impl CatalogQueries {
    pub(super) async fn of(session: &Session) -> Result<Self, PostgresError> {
        #[derive(Deserialize)]
        struct Generated {
            created: String,
            definitions: String,
        }

        let Generated {
            created,
            definitions,
        } = session
            .row("list the system catalogs", include_str!("catalogs.sql"))
            .await?;

        Ok(Self {
            with_objects: format!(
                "WITH RECURSIVE created (class, oid) AS ({created}),\n{}",
                include_str!("objects.sql")
            ),
            definitions,
        })
    }
}
