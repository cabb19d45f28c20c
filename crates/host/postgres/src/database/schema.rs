//! Reads the application's schema, and applies its migrations.

use std::time::Duration;

use dujiang_api::unit::migration::Migration;
use dujiang_database::schema::{Definitions, SchemaObjects, SchemaState, checksum};
use dujiang_service::retry::Retry;
use serde::Deserialize;

use crate::error::PostgresError;
use crate::replica::Replica;
use crate::sql::{Session, identifier, literal};

/// The time limit of a schema migration, which is long because a migration may rewrite a table.
const MIGRATION_TIMEOUT: Duration = Duration::from_secs(6 * 3600);
const CATALOG_TIMEOUT: Duration = Duration::from_secs(15);
const LOCK_ATTEMPTS: u32 = 5;
/// The pause between two attempts of a migration to get its locks, so that the sessions that queued behind the last
/// attempt can proceed.
const LOCK_RETRY: Duration = Duration::from_secs(1);

/// SQL that takes the advisory lock for migrations, and creates the table of applied migrations if it is missing. The
/// SDK uses the same table, checksums and lock.
const MIGRATIONS_TABLE: &str = "SELECT pg_advisory_xact_lock(1684826985, 1);
    CREATE TABLE IF NOT EXISTS public.dujiang_migrations (component text NOT NULL, version integer NOT NULL,
        checksum bytea NOT NULL, applied_at timestamptz NOT NULL DEFAULT now(), PRIMARY KEY (component, version))";

/// SQL condition: the row of `pg_namespace` is one of the application's schemas. A schema that an extension's script
/// has created, such as `oracle`, is not.
pub(crate) const IS_APPLICATION_SCHEMA: &str =
    "(nspname !~ '^(pg_|information_schema$|dujiang$|dujiang_altered_)' AND nspname NOT IN (
        SELECT member.nspname FROM pg_catalog.pg_namespace AS member
        JOIN pg_catalog.pg_depend ON (classid, objid, deptype) = (member.tableoid, member.oid, 'e')
        JOIN pg_catalog.pg_roles ON pg_roles.oid = member.nspowner AND rolsuper))";

/// The application's objects, without partitions. A definition omits whatever PostgreSQL versions print differently, such as expressions.
async fn objects(session: &Session) -> Result<SchemaObjects, PostgresError> {
    let query = "
        SELECT 'relation ' || name AS object, relkind::text AS definition FROM tables
        UNION ALL SELECT concat('column ', name, '.', attname), concat_ws(' ', format_type(atttypid, atttypmod), attnotnull, atthasdef)
            FROM tables JOIN pg_attribute ON attrelid = tables.oid AND attnum > 0 AND NOT attisdropped
        UNION ALL SELECT 'index ' || indexrelid::regclass, concat_ws(' ', name, indisunique, indnatts)
            FROM tables JOIN pg_index ON indrelid = tables.oid AND indisvalid
        UNION ALL SELECT concat('constraint ', conname, ' on ', name), contype::text
            FROM tables JOIN pg_constraint ON conrelid = tables.oid AND contype <> 'n' AND conparentid = 0
        UNION ALL SELECT concat('trigger ', tgname, ' on ', name), concat_ws(' ', tgfoid::regproc, tgtype, tgenabled)
            FROM tables JOIN pg_trigger ON tgrelid = tables.oid AND NOT tgisinternal
        UNION ALL SELECT 'function ' || oid::regprocedure, encode(sha256(textsend(prosrc)), 'hex') FROM pg_proc AS p
            WHERE pronamespace IN (TABLE schemas)
            AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_proc'::regclass AND objid = p.oid AND deptype = 'e')";
    read_objects(session, query).await
}

/// The complete definitions of the application's objects, which only servers of one major version print alike.
async fn definitions(session: &Session) -> Result<Definitions, PostgresError> {
    Ok(Definitions {
        major_version: session.major_version().await?,
        objects: read_objects(session, concat!(",", include_str!("definitions.sql"))).await?,
    })
}

/// Runs a `query` for names and definitions, after a `WITH` clause that defines the application's `schemas` and `tables`.
async fn read_objects(session: &Session, query: &str) -> Result<SchemaObjects, PostgresError> {
    #[derive(Deserialize)]
    struct Object {
        object: Option<String>,
        /// `None` if the object was dropped during the query.
        definition: Option<String>,
    }

    let sql = format!(
        "WITH schemas AS (SELECT oid FROM pg_namespace WHERE {IS_APPLICATION_SCHEMA}),
        tables AS (SELECT oid, oid::regclass AS name, relkind FROM pg_class
            WHERE relnamespace IN (TABLE schemas) AND relkind NOT IN ('i', 'I') AND NOT relispartition)
        {query}"
    );

    let rows: Vec<Object> = session
        .rows_within(CATALOG_TIMEOUT, "read the schema", &sql)
        .await?
        .all()?;
    Ok(rows
        .into_iter()
        .filter_map(|row| row.object.zip(row.definition))
        .collect())
}

impl Replica {
    /// SQL that makes a maintenance session act as the application does, until the transaction ends.
    pub(crate) fn as_application_sql(&self) -> String {
        format!(
            "SET LOCAL ROLE {}; SET LOCAL search_path = public",
            identifier(self.settings.application.as_str())
        )
    }

    /// The applied migrations and the objects of the application.
    pub async fn schema_state(&self) -> Result<SchemaState, PostgresError> {
        // The application can alter the table.
        #[derive(Deserialize)]
        struct Applied {
            version: Option<i64>,
            checksum: Option<String>,
        }

        let session = self.maintenance_session().await?;
        let mut state = SchemaState {
            objects: objects(&session).await?,
            definitions: Some(definitions(&session).await?),
            ..SchemaState::default()
        };
        if state.has_migration_table() {
            let rows: Vec<Applied> = session
                .rows("list the applied migrations", &self.applied_sql())
                .await?
                .all()?;
            state.applied = rows
                .into_iter()
                .filter_map(|row| row.version.zip(row.checksum))
                .collect();
        }

        Ok(state)
    }

    fn applied_sql(&self) -> String {
        let component = literal(self.settings.application.as_str());
        format!(
            "SELECT version, encode(checksum, 'hex') AS checksum FROM public.dujiang_migrations WHERE component = {component}"
        )
    }

    /// Applies a migration in one replicated transaction, unless its version is recorded.
    ///
    /// # Errors
    /// If a statement fails, or five attempts each wait longer than `lock_timeout_ms` for a lock. Nothing is changed then.
    pub async fn migrate(
        &self,
        migration: &Migration,
        lock_timeout_ms: u32,
    ) -> Result<(), PostgresError> {
        // A migration is the application's own SQL, and could go on growing the database.
        let space = self.space();
        if space.is_closed {
            return Err(PostgresError::State(
                space.restriction().unwrap_or_default(),
            ));
        }

        let attempt = || self.try_migrate(migration, lock_timeout_ms);
        let retry = Retry::every(LOCK_RETRY).attempts(LOCK_ATTEMPTS);
        match retry.run(attempt, PostgresError::is_lock_timeout).await {
            Err(error) if error.is_lock_timeout() => Err(PostgresError::State(format!(
                "migration {} waited {lock_timeout_ms} ms for a lock {LOCK_ATTEMPTS} times; `dujiang db sessions {}` shows what holds it",
                migration.version, self.settings.unit
            ))),
            result => result,
        }
    }

    async fn try_migrate(
        &self,
        migration: &Migration,
        lock_timeout_ms: u32,
    ) -> Result<(), PostgresError> {
        let session = self.maintenance_session().await?;
        let version = migration.version;
        let begin = format!(
            "BEGIN; {}; SET LOCAL lock_timeout = {lock_timeout_ms}; {MIGRATIONS_TABLE}",
            self.as_application_sql()
        );
        session
            .rows_within(MIGRATION_TIMEOUT, "begin the migration", &begin)
            .await?;

        if session
            .exists(
                "find the migration",
                &format!("{} AND version = {version}", self.applied_sql()),
            )
            .await?
        {
            // The earlier commit may not have been replicated.
            return session
                .commit_replicated(
                    "confirm the migration",
                    "SELECT pg_logical_emit_message(true, 'dujiang', '')",
                )
                .await;
        }

        if migration.is_transactional() {
            // A DO block rejects transaction control, which would apply the migration in part.
            let block = literal(&format!("BEGIN EXECUTE {}; END", literal(&migration.sql)));
            session
                .rows_within(
                    MIGRATION_TIMEOUT,
                    "apply the migration",
                    &format!("DO {block}; SET CONSTRAINTS ALL IMMEDIATE"),
                )
                .await?;
        } else {
            self.run_without_transaction(&session, &migration.sql)
                .await?;
            session
                .rows_within(MIGRATION_TIMEOUT, "record the migration", &begin)
                .await?;
        }

        // Programs on the SDK of version 0.2 read the column as an integer, so only a timestamp widens the column.
        let widening = if i32::try_from(version).is_ok() {
            ""
        } else {
            "ALTER TABLE public.dujiang_migrations ALTER version TYPE bigint; "
        };
        let record = format!(
            "{widening}INSERT INTO public.dujiang_migrations (component, version, checksum) VALUES ({}, {version}, decode('{}', 'hex'))",
            literal(self.settings.application.as_str()),
            checksum(migration)
        );
        session
            .commit_replicated("commit the migration", &record)
            .await
    }

    /// Rolls the open transaction back, and runs a migration that cannot run in a transaction.
    ///
    /// Invalid indexes are dropped first. An interrupted `CREATE INDEX CONCURRENTLY` leaves such an index, which `IF
    /// NOT EXISTS` would accept as complete.
    async fn run_without_transaction(
        &self,
        session: &Session,
        sql: &str,
    ) -> Result<(), PostgresError> {
        let role = self.as_application_sql().replace("SET LOCAL", "SET");
        session
            .rows("leave the transaction", &format!("ROLLBACK; {role}"))
            .await?;

        let invalid = "SELECT indexrelid::regclass FROM pg_index JOIN pg_class ON oid = indexrelid
            WHERE NOT indisvalid AND relkind = 'i' AND pg_has_role(relowner, 'USAGE')";
        let indexes: Vec<String> = session.column("list invalid indexes", invalid).await?;
        let drops: Vec<String> = indexes
            .iter()
            .map(|index| format!("DROP INDEX CONCURRENTLY {index}"))
            .collect();

        for statement in drops.iter().map(String::as_str).chain([sql]) {
            session
                .execute_within(MIGRATION_TIMEOUT, "apply the migration", statement)
                .await?;
        }

        session
            .rows("reset the session", "RESET ROLE; RESET search_path")
            .await
            .map(drop)
    }
}
