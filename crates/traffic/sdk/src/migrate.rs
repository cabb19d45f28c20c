//! Creates the schema of an empty database from the SDK's and the application's migrations. For an existing schema,
//! only verifies the checksums: the `migrate` workflow alone changes an existing schema.

use dujiang_types::Epoch;
use sha2::{Digest as _, Sha256};

use crate::failure::Failure;
use crate::session::{BoundStatement, Ending, Session};
use crate::snapshot::Check;

/// A schema migration. Its SHA-256 checksum is stored when it is applied, so it must never be edited afterwards.
#[derive(Debug, Clone, Copy)]
pub struct Migration {
    /// The schema's owner: the application's name, or `sdk`.
    pub component: &'static str,
    /// The migration's sequence number among the migrations of its component, starting at 1.
    pub version: i32,
    /// The SQL statements that the migration runs. An empty database gets all migrations in one transaction, in
    /// which a migration with the line `-- dujiang: no-transaction` builds its index without `CONCURRENTLY`.
    pub sql: &'static str,
}

/// Why a unit's schema could not be created or verified: an applied migration was edited, or the database failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MigrationError {
    #[error(
        "migration {version} of {component} was edited after it was applied (checksum mismatch); \
         restore its original text and put the change in a new migration"
    )]
    Edited {
        component: &'static str,
        version: i32,
    },
    #[error(transparent)]
    Database(#[from] Failure),
}

impl From<tokio_postgres::Error> for MigrationError {
    fn from(error: tokio_postgres::Error) -> Self {
        Self::Database(error.into())
    }
}

const SDK: &[Migration] = &[
    Migration {
        component: "sdk",
        version: 1,
        sql: include_str!("sql/001_baseline.sql"),
    },
    Migration {
        component: "sdk",
        version: 2,
        sql: dujiang_outbox::SCHEMA,
    },
];

const TABLE: &str = "CREATE TABLE IF NOT EXISTS dujiang_migrations (
    component text NOT NULL,
    version integer NOT NULL,
    checksum bytea NOT NULL,
    applied_at timestamptz NOT NULL DEFAULT now(),
    PRIMARY KEY (component, version)
)";
const TABLE_EXISTS: &str = "SELECT WHERE to_regclass('dujiang_migrations') IS NOT NULL";
/// `dujiang db migrate` widens the column for a version such as a timestamp, which no migration of the SDK can have.
const APPLIED: &str = "SELECT component, version::integer, checksum FROM dujiang_migrations WHERE version <= 2147483647";
const RECORD: &str =
    "INSERT INTO dujiang_migrations (component, version, checksum) VALUES ($1, $2, $3)";

/// Creates the schema of an empty database by applying all migrations of the SDK and the application. For an existing
/// schema, only verifies the checksums and warns of pending migrations. An advisory lock serializes concurrent
/// instances. After an error, drop the session.
pub(crate) async fn migrate(
    session: &Session,
    epoch: Epoch,
    app: &[Migration],
) -> Result<(), MigrationError> {
    let has_table = !session
        .query(BoundStatement::new(TABLE_EXISTS, &[]))
        .await?
        .is_empty();
    if has_table {
        for Migration {
            component, version, ..
        } in pending(session, app).await?
        {
            tracing::warn!(
                component,
                version,
                "a migration is pending; run `dujiang db migrate`"
            );
        }
        return Ok(());
    }

    // A schema change may take longer than a request's statement.
    let begin = format!(
        "BEGIN; SELECT dujiang.enter({epoch}); SET LOCAL statement_timeout = 0; SET LOCAL lock_timeout = '30s'; \
         SELECT pg_advisory_xact_lock(1684826985, 1); {TABLE}"
    );
    session.batch(&begin).await?;

    // Read again under the lock.
    for Migration {
        component,
        version,
        sql,
    } in pending(session, app).await?
    {
        session.batch(&for_empty_database(sql)).await?;
        session
            .query(BoundStatement::new(
                RECORD,
                &[&component, &version, &checksum(sql)],
            ))
            .await?;
        tracing::info!(component, version, "migration applied");
    }

    let warnings = session.warnings();
    let (commit, replicated) = session
        .end(Ending::CommitWrite, &Check::from_scratch())
        .await;
    commit.map_err(Failure::at_commit)?;
    replicated.map_err(Failure::unreplicated)?;
    if session.warnings() != warnings {
        return Err(Failure::Unknown {
            reason: "the migration's commit is local only",
            source: None,
        }
        .into());
    }

    Ok(())
}

/// Verifies the checksums of the applied migrations, and returns the migrations that are not applied yet. Migrations
/// known only to a newer release are ignored.
async fn pending(session: &Session, app: &[Migration]) -> Result<Vec<Migration>, MigrationError> {
    let mut pending = [SDK, app].concat();
    for row in session.query(BoundStatement::new(APPLIED, &[])).await? {
        let applied: (&str, i32) = (row.try_get("component")?, row.try_get("version")?);
        if let Some(index) = pending
            .iter()
            .position(|migration| (migration.component, migration.version) == applied)
        {
            let Migration {
                component,
                version,
                sql,
            } = pending.remove(index);
            if !has_checksum(sql, row.try_get("checksum")?) {
                return Err(MigrationError::Edited { component, version });
            }
        }
    }

    Ok(pending)
}

/// Adapts a migration to the transaction that creates a schema. A transaction cannot build an index concurrently, and
/// an empty table does not need that.
fn for_empty_database(sql: &str) -> String {
    if sql.lines().any(|line| line == "-- dujiang: no-transaction") {
        sql.replace("INDEX CONCURRENTLY", "INDEX")
    } else {
        sql.to_owned()
    }
}

/// Whether `applied` is the checksum of the SQL, with the line ends of either Unix or Windows.
fn has_checksum(sql: &str, applied: &[u8]) -> bool {
    let unix = sql.replace("\r\n", "\n");
    let forms = [sql, &unix, &unix.replace('\n', "\r\n")];
    forms.iter().any(|form| checksum(form) == applied)
}

fn checksum(sql: &str) -> Vec<u8> {
    Sha256::digest(sql).to_vec()
}
