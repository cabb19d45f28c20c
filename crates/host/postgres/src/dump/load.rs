//! Replaces the application's objects by those of a dump, in one transaction and with the application's privileges.

use std::collections::BTreeSet;
use std::io::Cursor;
use std::mem;
use std::path::Path;
use std::pin::pin;

use dujiang_api::postgres::options::DatabaseOptions;
use futures_util::SinkExt as _;
use tokio_postgres::error::SqlState;
use uuid::Uuid;

use super::Dump;
use super::error::DumpError;
use super::public_grants::PublicGrants;
use super::reader::{DumpReader, is_copy};
use super::row_security::restrict_application;
use super::settings::{ROLE_SETTINGS, SettingsFilter};
use super::statements::{StatementFilter, new_owner};
use crate::configuration::settings::ROLE_MAINTENANCE;
use crate::database::locale::{self, LocaleError};
use crate::database::options::extensions_sql;
use crate::database::schema::IS_APPLICATION_SCHEMA;
use crate::error::PostgresError;
use crate::logical::stream::{SCAN_TIMEOUT, SETUP_TIMEOUT, marker_sql, relations_sql, tables};
use crate::sql::{Session, WRITE_PROBE, identifier, literal};

/// SQL that takes the advisory lock which a dump's load holds until its transaction ends.
const LOAD_LOCK: &str = "SELECT pg_advisory_xact_lock(1684826985, 100)";
/// The maximum total size of the `OWNER TO` statements that a load keeps in memory to run them last.
const DEFERRED_BYTES_MAX: usize = 16 << 20;
const ERROR_CHARACTERS_MAX: usize = 300;
/// SQL that ends the application's sessions if its role has defaults, because a session reads them only when it starts.
const END_SESSIONS: &str = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity
    WHERE usename = current_database() AND usesysid IN (SELECT setrole FROM pg_db_role_setting)";

/// How [`Dump::load`] treats the database and the dump.
#[derive(Debug, Clone, Default)]
pub struct LoadOptions {
    /// Whether the load drops what the database contains.
    pub replace: bool,
    /// Whether the dump's row security stays as it is, and so does not restrict the application's own role.
    pub as_owner: bool,
    /// Whether the dump is loaded whatever locale it states, and even if it states none.
    pub accept_locale: bool,
    /// What the application declares. Only these extensions exist afterwards, besides those of the dump.
    pub declared: DatabaseOptions,
}

impl From<DumpError> for PostgresError {
    fn from(error: DumpError) -> Self {
        Self::State(error.to_string())
    }
}

/// An SQL condition: the object `classid`, `objid` in the schema `outbox` is one of the platform's.
pub(super) fn is_outbox_object_sql() -> String {
    format!(
        "substring((pg_identify_object(classid, objid, 0)).identity FROM '[^(]*') IN ({})",
        dujiang_outbox::OBJECTS.map(literal).join(", ")
    )
}

/// Fails if the application has created anything but extensions, or has a message in its outbox.
pub(crate) async fn check_empty(session: &Session) -> Result<(), PostgresError> {
    let operation = "look for existing objects";
    let is_outbox = is_outbox_object_sql();
    let sql = format!(
        "SELECT pg_describe_object(classid, objid, 0) FROM pg_depend JOIN pg_namespace AS n ON (n.tableoid, n.oid) = (refclassid, refobjid)
         WHERE {IS_APPLICATION_SCHEMA} AND classid NOT IN ('pg_extension'::regclass, 'pg_default_acl'::regclass)
            AND (classid, objid) NOT IN (SELECT classid, objid FROM pg_depend WHERE deptype = 'e')
            AND NOT (nspname = 'outbox' AND {is_outbox})
         UNION ALL SELECT 'a large object' FROM pg_largeobject_metadata LIMIT 1"
    );
    let mut found: Vec<String> = session.column(operation, &sql).await?;

    // An imported database may have a table of its own with this name.
    let relation = "SELECT name FROM coalesce(to_regclass('outbox.pending'), to_regclass('outbox.messages')) AS name WHERE name IS NOT NULL";
    let relations: Vec<String> = session.column(operation, relation).await?;
    if let Some(name) = relations.first()
        && session
            .exists(operation, &format!("SELECT FROM {name} LIMIT 1"))
            .await?
    {
        found.push("a message in its outbox".to_owned());
    }

    match found.first() {
        None => Ok(()),
        Some(object) => Err(PostgresError::State(format!(
            "the database is not empty: it has {object}; --replace drops all of it"
        ))),
    }
}

/// Describes the first of the application's objects that the query `objects` finds, if the SQL `condition` holds.
async fn first_object(
    session: &Session,
    operation: &'static str,
    objects: &str,
    condition: &str,
) -> Result<Option<String>, PostgresError> {
    let sql = format!(
        "SELECT pg_describe_object(classid, objid, objsubid) FROM ({objects}) AS objects
         WHERE {IS_APPLICATION_SCHEMA} AND NOT {} AND {condition} ORDER BY 1 LIMIT 1",
        is_outbox_object_sql()
    );
    let found: Option<String> = session
        .rows_within(SETUP_TIMEOUT, operation, &sql)
        .await?
        .first()?;
    Ok(found.map(|object| object.replace(char::is_control, " ")))
}

/// Fails if the dump has stated no locale so far, and a loaded object can depend on the locale. The unit's own locale
/// would only be a guess.
async fn check_locale(session: &Session, filter: &StatementFilter) -> Result<(), PostgresError> {
    if !filter.awaits_locale {
        return Ok(());
    }

    let objects = include_str!("locale.sql");
    match first_object(session, "check the locale", objects, "true").await? {
        None => Ok(()),
        Some(object) => {
            let own = locale::options(session).await?;
            Err(LocaleError::Unstated { object, own }.into())
        }
    }
}

/// Fails if a loaded object can depend on the time zone, and neither the dump nor the user has given the application's
/// role a zone. The unit's own zone, UTC, would only be a guess.
async fn check_time_zone(session: &Session) -> Result<(), PostgresError> {
    let lacks_zone =
        format!("NOT EXISTS (SELECT FROM ({ROLE_SETTINGS}) AS settings WHERE name = 'TimeZone')");
    let objects = include_str!("time_zone.sql");
    let found = first_object(session, "check the time zone", objects, &lacks_zone).await?;

    match found {
        None => Ok(()),
        Some(object) => Err(PostgresError::State(format!(
            "the dump states no time zone, but {object} can depend on it; get write access with `dujiang db request-write`, and in `dujiang db psql --write` run ALTER ROLE CURRENT_USER SET timezone = 'ZONE' with the source's zone, such as Asia/Shanghai or UTC, and import again"
        ))),
    }
}

/// Runs the SQL of a dump that this database has written itself, in the open transaction of a maintenance session.
pub(crate) async fn restore_own(session: &Session, file: &Path) -> Result<(), PostgresError> {
    let mut reader = DumpReader::open(file).await?;
    let mut filter = StatementFilter::new(session).await?;
    Box::pin(restore_from(session, &mut reader, &mut filter)).await
}

/// Runs the SQL of the plain dump in `file` in the open transaction of a maintenance session, without committing.
/// Returns warnings about what the loaded database lacks, such as roles and publications.
async fn restore(
    session: &Session,
    file: &Path,
    options: &LoadOptions,
) -> Result<Vec<String>, PostgresError> {
    let mut reader = DumpReader::open(file).await?;
    let mut filter = StatementFilter::new(session).await?;
    filter.awaits_locale = !options.accept_locale;
    Box::pin(restore_from(session, &mut reader, &mut filter)).await?;
    check_locale(session, &filter).await?;

    // The application of an export has already worked as the owner.
    let mut warnings = filter.warnings();
    if !options.as_owner && !reader.is_export {
        warnings.extend(restrict_application(session, &filter.omitted_grants).await?);
    }
    Ok(warnings)
}

/// Runs the statements of any input, and leaves row security as the dump has it. The transaction must have created
/// every table of the application.
pub(super) async fn restore_from(
    session: &Session,
    reader: &mut DumpReader,
    filter: &mut StatementFilter,
) -> Result<(), PostgresError> {
    let mut plain_tables = BTreeSet::new();
    let mut owners = String::new();
    let mut settings = SettingsFilter::default();
    let mut public_grants = PublicGrants::new(&filter.declared_roles);

    while let Some(statement) = reader.statement().await? {
        // A dump has a transaction of its own around its large objects.
        if matches!(statement.as_str(), "BEGIN;" | "COMMIT;") {
            continue;
        }

        if let Some(locale) = reader.locale.take()
            && mem::take(&mut filter.awaits_locale)
        {
            filter.locale_warning = locale.require(session).await?;
        }

        let line = reader.line;
        let failed = |error: tokio_postgres::Error| statement_error(line, error);
        let statement = match &reader.encoding {
            Some(encoding) if !statement.is_ascii() => to_utf8(session, &statement, encoding)
                .await
                .map_err(failed)?,
            _ => statement,
        };
        let statement = settings.adapt(statement, line)?;
        let Some(statement) = statement.and_then(|statement| filter.adapt(statement)) else {
            continue;
        };

        if is_copy(&statement) {
            // A dump creates all tables before it fills the first, so a refusal need not wait for the rows.
            if plain_tables.is_empty() {
                check_locale(session, filter).await?;
                plain_tables = list_plain_tables(session).await?;
            }

            // A dump has an empty COPY for a table of an extension, such as `utl_file_dir`, which the application
            // may not write.
            let Some(first_chunk) = reader.data().await? else {
                continue;
            };

            let statement = with_options(&statement, &plain_tables, reader.encoding.as_deref());
            let mut rows = pin!(
                session
                    .client()
                    .copy_in::<_, Cursor<Vec<u8>>>(&statement)
                    .await
                    .map_err(failed)?
            );
            rows.send(Cursor::new(first_chunk)).await.map_err(failed)?;
            while let Some(chunk) = reader.data().await? {
                rows.send(Cursor::new(chunk)).await.map_err(failed)?;
            }
            rows.finish().await.map_err(failed)?;
        } else if new_owner(&statement).is_some() && owners.len() < DEFERRED_BYTES_MAX {
            // A new owner needs privileges on the schema, which a dump grants last.
            owners.push_str(&atomic_sql(&statement));
        } else {
            let client = session.client();
            client
                .batch_execute(&atomic_sql(&statement))
                .await
                .map_err(failed)?;

            for grant in public_grants.after(session, &statement).await? {
                client
                    .batch_execute(&atomic_sql(&grant))
                    .await
                    .map_err(failed)?;
            }
        }
    }

    session
        .rows_within(
            SETUP_TIMEOUT,
            "assign the objects to the declared roles",
            &owners,
        )
        .await
        .map(drop)
}

/// The tables that are not partitioned, named as in a dump.
async fn list_plain_tables(session: &Session) -> Result<BTreeSet<String>, PostgresError> {
    let sql = format!(
        "SELECT format('%I.%I', nspname, relname) FROM {} WHERE relkind = 'r'",
        relations_sql()
    );
    let names: Vec<String> = session.column("list the tables", &sql).await?;
    Ok(names.into_iter().collect())
}

/// Converts a statement in which each character stands for one byte of `encoding`. The server converts it, so that names
/// and rows get the same mapping.
async fn to_utf8(
    session: &Session,
    statement: &str,
    encoding: &str,
) -> Result<String, tokio_postgres::Error> {
    let convert = "SELECT pg_catalog.convert_from(pg_catalog.convert_to($1, 'LATIN1'), $2)";
    session
        .client()
        .query_one(convert, &[&statement, &encoding])
        .await?
        .try_get(0)
}

/// Adds to a `COPY` statement the encoding of its rows and, unless the table is partitioned, the option `FREEZE`. Without
/// `FREEZE`, the first reader and the first vacuum would write every page again.
fn with_options(copy: &str, plain_tables: &BTreeSet<String>, encoding: Option<&str>) -> String {
    let target = copy
        .strip_prefix("COPY ")
        .and_then(|rest| rest.split_once(" ("));
    let may_freeze = target.is_some_and(|(table, _)| plain_tables.contains(table));

    format!(
        "{} (FREEZE {may_freeze}, ENCODING '{}')",
        copy.trim_end_matches(';'),
        encoding.unwrap_or("UTF8")
    )
}

/// Wraps a statement of a dump in a `DO` block, so that PostgreSQL itself rejects a statement that would end the
/// transaction. The wrapper uses dollar quotes, which unlike string literals do not depend on settings that the dump
/// can change.
fn atomic_sql(statement: &str) -> String {
    let tag = Uuid::new_v4().simple();
    format!("DO $a{tag}$ BEGIN EXECUTE $b{tag}${statement}\n$b{tag}$; END $a{tag}$;")
}

/// Converts the failure of the statement at `line` of a dump into an error for the user, with a remedy if one is known.
/// The server's details are omitted, because they can contain rows and paths of the host.
fn statement_error(line: u64, source: tokio_postgres::Error) -> PostgresError {
    let Some(error) = source.as_db_error() else {
        return PostgresError::Sql {
            operation: "load the dump",
            source,
        };
    };

    let message: String = error
        .message()
        .chars()
        .filter(|character| !character.is_control())
        .take(ERROR_CHARACTERS_MAX)
        .collect();
    let remedy = if message.contains("extension") {
        "; an application can create only trusted extensions, and the extensions in its zone's `database_extensions`"
    } else if *error.code() == SqlState::UNDEFINED_OBJECT && message.starts_with("role ") {
        "; declare it in `database.roles`"
    } else {
        ""
    };
    PostgresError::State(format!("line {line} of the dump: {message}{remedy}"))
}

impl Dump<'_> {
    /// Begins a transaction with the application's privileges, drops all of the application's objects, and returns the
    /// session. Without `replace`, fails instead if the database has any such objects.
    pub(crate) async fn begin_replacement(self, replace: bool) -> Result<Session, PostgresError> {
        let session = self.replica.maintenance_session().await?;
        let begin = format!(
            "BEGIN; SET idle_in_transaction_session_timeout = 0; SET lock_timeout = '30s'; {LOAD_LOCK}"
        );
        session.rows("begin the import", &begin).await?;
        if !replace {
            check_empty(&session).await?;
        }

        let clear = format!(
            "DELETE FROM dujiang.markers;
             DO $$ DECLARE name text; BEGIN
                FOR name IN SELECT nspname FROM pg_namespace WHERE {IS_APPLICATION_SCHEMA} LOOP
                    EXECUTE format('DROP SCHEMA %I CASCADE', name);
                END LOOP;
                PERFORM lo_unlink(oid) FROM pg_largeobject_metadata;
             END $$;
             SET ROLE {}; CREATE SCHEMA public; GRANT USAGE ON SCHEMA public TO PUBLIC;
             COMMENT ON SCHEMA public IS 'standard public schema'",
            identifier(self.replica.settings.application.as_str())
        );
        session
            .rows_within(SCAN_TIMEOUT, "drop the existing objects", &clear)
            .await?;
        Ok(session)
    }

    /// Commits the transaction of [`Self::begin_replacement`], which has replaced the application's objects. The
    /// transaction also stores `token` as a marker row, by which a later call can tell that the load has committed.
    /// Does not prove that the commit is replicated.
    pub(crate) async fn commit_replacement(
        self,
        session: &Session,
        token: &str,
    ) -> Result<(), PostgresError> {
        let commit = format!(
            "RESET ROLE; RESET ALL; REASSIGN OWNED BY {ROLE_MAINTENANCE} TO {}; INSERT INTO dujiang.markers VALUES ({}); COMMIT",
            identifier(self.replica.settings.application.as_str()),
            literal(token)
        );
        session
            .rows_within(SETUP_TIMEOUT, "commit the import", &commit)
            .await
            .map(drop)
    }

    /// SQL, to be run as the application's role, that creates the outbox tables unless the loaded dump already
    /// contained them. Empty for an application without sidecars.
    pub(crate) fn outbox_sql(self) -> String {
        if !self.replica.settings.connector.has_platform_outbox() {
            return String::new();
        }

        let block = format!(
            "BEGIN IF to_regclass('outbox.messages') IS NULL THEN\n{}\nEND IF; END",
            dujiang_outbox::SCHEMA
        );
        format!("DO {}; {}", literal(&block), dujiang_outbox::HEAD_LIMIT)
    }

    /// Loads a plain dump, and gathers statistics. Returns warnings. [`Self::has_loaded`] makes the commit durable.
    ///
    /// # Errors
    /// If the dump is truncated, a statement fails, the time zone or the locale is needed but unknown, the dump states
    /// another locale, or the database is not empty and may not be replaced. Nothing has changed then.
    pub async fn load(
        self,
        file: &Path,
        token: &str,
        options: &LoadOptions,
    ) -> Result<Vec<String>, PostgresError> {
        let session = self.begin_replacement(options.replace).await?;

        // The rows of a materialized view can depend on the time zone.
        let zone = format!(
            "SELECT set_config(name, value, true) FROM ({ROLE_SETTINGS} ORDER BY setdatabase) AS settings WHERE name = 'TimeZone'"
        );
        session.rows("configure the session", &zone).await?;
        let warnings = Box::pin(restore(&session, file, options)).await?;
        check_time_zone(&session).await?;

        // The application may rely on a declared extension that the dump lacks.
        let mut complete = vec![
            extensions_sql(&options.declared),
            self.outbox_sql(),
            "SET search_path = public;".to_owned(),
        ];
        for table in tables(&session).await? {
            complete.push(format!("ANALYZE {};", table.name));
        }
        session
            .rows_within(SCAN_TIMEOUT, "complete the import", &complete.concat())
            .await?;

        // A waiting statement would run right after the commit, and a new session can start until the commit.
        let operation = "end the application's sessions";
        session.rows(operation, END_SESSIONS).await?;
        self.commit_replacement(&session, token).await?;
        session.rows(operation, END_SESSIONS).await?;

        Ok(warnings)
    }

    /// Whether the dump load that was started with `token` has committed, for example before a crash or a failover.
    /// Waits for a running load, and makes a replicated commit, so the call succeeds only on a primary whose sync set
    /// has all of its commits.
    pub async fn has_loaded(self, token: &str) -> Result<bool, PostgresError> {
        let session = self.replica.new_session().await?;
        session.rows("wait for the import", LOAD_LOCK).await?;
        session
            .commit_replicated("replicate the import", WRITE_PROBE)
            .await?;
        session
            .exists("find the import's marker", &marker_sql(token))
            .await
    }
}
