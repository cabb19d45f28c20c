//! Creates the schema and the roles of change feeds. A database without a feed has neither.

use crate::configuration::settings::ROLE_FEEDS;
use crate::error::PostgresError;
use crate::sql::{Session, identifier, literal};

/// A connector has up to four sessions, and its sidecar adds one.
const CONNECTIONS_MAX: u32 = 8;

/// A query for the names of the feeds' roles.
pub(super) const ROLES: &str =
    "SELECT rolname FROM pg_roles WHERE starts_with(rolname, 'dujiang_feed_')";

pub(super) async fn is_installed(session: &Session) -> Result<bool, PostgresError> {
    let query = "SELECT FROM pg_namespace WHERE nspname = 'pg_dujiang_feed'";
    session.exists("find the change feeds", query).await
}

fn create_role_sql(role: &str, options: &str) -> String {
    let block = format!(
        "BEGIN CREATE ROLE {} {options}; EXCEPTION WHEN duplicate_object THEN END",
        identifier(role)
    );
    format!("DO {};", literal(&block))
}

/// SQL that creates a feed's role unless it exists. The stream has all rows, so the snapshot bypasses row security too.
pub(super) fn role_sql(role: &str) -> String {
    let options =
        format!("LOGIN BYPASSRLS CONNECTION LIMIT {CONNECTIONS_MAX} IN ROLE {ROLE_FEEDS}");
    create_role_sql(role, &options)
}

/// Creates the empty schema. `session` must be a superuser's.
pub(super) async fn install(session: &Session) -> Result<(), PostgresError> {
    let group = create_role_sql(ROLE_FEEDS, "NOLOGIN");
    let sql = [
        group.as_str(),
        "DO $$ BEGIN EXECUTE format('GRANT CONNECT ON DATABASE %I TO dujiang_feed', current_database()); END $$;",
        include_str!("tables.sql"),
        include_str!("capture.sql"),
        include_str!("gaps.sql"),
        include_str!("agent.sql"),
        include_str!("consumer.sql"),
    ];
    let installed = session.rows("set up the change feeds", &sql.concat()).await;
    installed.map(drop)
}
