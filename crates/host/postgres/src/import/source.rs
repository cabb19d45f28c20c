//! Connects to the source of an import, seals it, and removes what the import has created there.

use std::time::Duration;

use dujiang_api::unit::import::{DatabaseImportSource, DatabaseImportStage};
use dujiang_service::files;
use dujiang_types::error::chain;
use serde::Deserialize;
use tokio::time::timeout;
use tokio_postgres::Config;

use super::Import;
use super::connection::{Purpose, connect};
use crate::configuration::config::quote_conninfo;
use crate::error::{PostgresError, file_error};
use crate::logical::publisher::unpublish;
use crate::logical::stream::SETUP_TIMEOUT;
use crate::logical::subscriber::PASSWORD_FILE;
use crate::replica::Replica;
use crate::sql::{Session, identifier, literal};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(2);
const CA_FILE: &str = "import-ca.pem";

/// SQL that configures a session for writing to an import's source, without timeouts. With `session_replication_role =
/// replica`, the session fires neither triggers nor the event triggers that forbid schema changes.
pub(super) const WRITER_SETTINGS: &str = "SET search_path = pg_catalog, pg_temp; SET session_replication_role = replica;
    SET default_transaction_read_only = off; SET default_transaction_isolation = 'read committed'; SET synchronous_commit = on;
    SET standard_conforming_strings = on; SET jit = off; SET tcp_keepalives_idle = 10;
    SELECT set_config(name, '0', false) FROM pg_settings WHERE name ~ '^(statement|lock|transaction|idle.*session)_timeout$'";
/// SQL that fixes the output formats of a session, so that the source and the unit print equal values identically.
pub(super) const OUTPUT_SETTINGS: &str =
    "SET DateStyle = ISO; SET TimeZone = UTC; SET IntervalStyle = postgres;
    SET extra_float_digits = 3; SET bytea_output = hex; SET lc_monetary = 'C'";

/// SQL that terminates all other client sessions of the current database. It also looks in `pg_locks`, because a
/// starting session locks its database before `pg_stat_activity` shows that session.
const TERMINATE_CLIENTS: &str = "
    SELECT pid, pg_terminate_backend(pid) FROM pg_locks JOIN pg_database AS d ON (d.tableoid, d.oid) = (classid, objid)
    WHERE locktype = 'object' AND datname = current_database() AND pid <> pg_backend_pid();
    SELECT pid, pg_terminate_backend(pid) FROM pg_stat_activity
    WHERE datname = current_database() AND backend_type = 'client backend' AND pid <> pg_backend_pid()";

/// A query that finds the import's table. The database's owner could create a view of that name, which must not be read.
const HAS_IMPORT_TABLE: &str = "SELECT FROM pg_namespace AS n JOIN pg_roles AS r ON r.oid = nspowner JOIN pg_class ON relnamespace = n.oid
    WHERE nspname = 'dujiang' AND rolsuper AND relname = 'import' AND relkind = 'r' AND relowner = nspowner";
/// SQL that keeps a session from running a view's code. The names of tables come from the unit, and could name views on
/// the source.
const RESTRICT_VIEWS: &str = "SELECT set_config(name, 'view, foreign-table', false) FROM pg_settings WHERE name = 'restrict_nonsystem_relation_kind'";

/// Whether the import `id` has already created its bookkeeping schema `dujiang` on the source. False if the source has
/// no such schema, or the schema belongs to another import.
pub(super) async fn is_claimed(remote: &Session, id: &str) -> Result<bool, PostgresError> {
    let operation = "find the import on the source";
    let own = format!("SELECT FROM dujiang.import WHERE id = {}", literal(id));
    Ok(remote.exists(operation, HAS_IMPORT_TABLE).await? && remote.exists(operation, &own).await?)
}

/// Seals the source of an import, and ends its sessions. Afterwards only superusers can open new sessions, which are
/// read-only by default. Fails if the source has a prepared transaction.
pub(super) async fn seal(remote: &Session, id: &str) -> Result<(), PostgresError> {
    remote
        .rows(
            "seal the source",
            &format!("CALL dujiang.seal({})", literal(id)),
        )
        .await?;

    // Clients keep reconnecting, so only the sessions that were found are awaited.
    let operation = "end the source's sessions";
    let pids = remote.terminate(operation, TERMINATE_CLIENTS).await?;
    let remaining = format!(
        "SELECT pid FROM (SELECT pid FROM pg_locks UNION SELECT pid FROM pg_stat_activity) AS sessions WHERE pid = ANY (ARRAY{pids:?}::int[])"
    );
    remote
        .repeat_until_empty(POLL, operation, &remaining)
        .await?;

    let prepared = "SELECT FROM pg_prepared_xacts WHERE database = current_database()";
    if remote
        .exists("find prepared transactions", prepared)
        .await?
    {
        return Err(PostgresError::State(
            "the source has a prepared transaction; finish it, and run the import again".to_owned(),
        ));
    }
    Ok(())
}

/// Ends the other sessions that the import `id` has on its source, and drops the import's replication slot there, which
/// releases the source's WAL.
pub(super) async fn drop_source_slot(remote: &Session, id: &str) -> Result<(), PostgresError> {
    let id = literal(id);
    let sql = format!(
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = {id} AND pid <> pg_backend_pid();
         SELECT CASE WHEN active THEN pg_terminate_backend(active_pid)::text ELSE pg_drop_replication_slot(slot_name)::text END
         FROM pg_replication_slots WHERE database = current_database() AND slot_name = {id}"
    );
    remote
        .repeat_until_empty(POLL, "drop the source's replication slot", &sql)
        .await
}

fn source_password(
    replica: &Replica,
    source: &DatabaseImportSource,
) -> Result<String, PostgresError> {
    let keys = replica
        .settings
        .keyring()
        .import_keys(&replica.settings.unit);
    keys.decrypt(
        &source.database.password_context(),
        &source.encrypted_password,
    )
    .ok_or_else(|| PostgresError::State("the host cannot decrypt the source's password".to_owned()))
}

/// Opens a session with the source's own defaults. `name` is its `application_name`.
pub(super) async fn connect_source(
    replica: &Replica,
    source: &DatabaseImportSource,
    name: &str,
    purpose: Purpose,
) -> Result<Session, PostgresError> {
    let database = &source.database;
    let mut config = Config::new();
    config
        .dbname(&database.name)
        .user(&database.user)
        .password(source_password(replica, source)?)
        .application_name(name);

    let connecting = Box::pin(connect(database, &config, purpose));
    let cause = match timeout(CONNECT_TIMEOUT, connecting).await {
        Ok(Ok(session)) => return Ok(session),
        Ok(Err(error)) => chain(&error),
        Err(_) => "timed out".to_owned(),
    };
    Err(PostgresError::State(format!(
        "cannot connect to the source {database}: {cause}; check the password, and that its firewall and pg_hba.conf admit the unit's hosts"
    )))
}

impl Import<'_> {
    /// Opens a session on this import's source, with `name` as its `application_name`. See [`connect_source`].
    pub(super) async fn connect(
        self,
        name: &str,
        purpose: Purpose,
    ) -> Result<Session, PostgresError> {
        connect_source(self.replica, &self.record.source, name, purpose).await
    }

    /// Opens a session that can write to the import's source even while the source is sealed.
    pub(super) async fn source_session(self) -> Result<Session, PostgresError> {
        let session = self.connect(&self.record.id, Purpose::Import).await?;
        session
            .rows(
                "configure the session",
                &format!("{WRITER_SETTINGS}; {OUTPUT_SETTINGS}; {RESTRICT_VIEWS}"),
            )
            .await?;
        Ok(session)
    }

    /// Writes the source's password and CA into files, and returns a connection string that refers to those files. The
    /// connection offers the source none of the host's own credentials.
    pub(super) fn source_conninfo(self) -> Result<String, PostgresError> {
        let database = &self.record.source.database;
        let write = |name: &str, text: &str| {
            let file = self.replica.files.dir().join(name);
            self.replica
                .settings
                .installation
                .write_private(&file, text)
                .map(|()| quote_conninfo(&file.display().to_string()))
        };

        let password = source_password(self.replica, &self.record.source)?
            .replace('\\', "\\\\")
            .replace(':', "\\:");
        let password_file = write(PASSWORD_FILE, &format!("*:*:*:*:{password}\n"))?;
        let tls = match &database.tls {
            Some(tls) => format!(
                "verify-full sslrootcert={}",
                write(CA_FILE, &tls.ca_certificate)?
            ),
            None => "disable".to_owned(),
        };

        Ok(format!(
            "host={} hostaddr={} port={} dbname={} user={} application_name={} passfile={password_file} sslmode={tls} \
             sslcert=/nonexistent gssencmode=disable connect_timeout=5 keepalives_idle=10 keepalives_interval=10 \
             options='-c lc_monetary=C -c statement_timeout=0 -c idle_in_transaction_session_timeout=0'",
            quote_conninfo(&hostname(&self.record.source)),
            database.address.ip(),
            database.address.port(),
            quote_conninfo(&database.name),
            quote_conninfo(&database.user),
            quote_conninfo(&self.record.id),
        ))
    }

    /// Ends the unit's logical replication from the import's source, and deletes the file with the source's password.
    pub(super) async fn stop_subscription(self) -> Result<(), PostgresError> {
        self.logical().end().await?;
        let file = self.replica.files.dir().join(PASSWORD_FILE);
        files::remove_file(&file).map_err(file_error("remove", &file))
    }

    /// Creates the import's slot. Returns a snapshot with exactly the commits that the slot omits, and the session that keeps it
    /// valid (PostgreSQL manual, "Logical Decoding Concepts", "Exported Snapshots").
    pub(super) async fn create_source_slot(self) -> Result<(String, Session), PostgresError> {
        #[derive(Deserialize)]
        struct CreatedSlot {
            snapshot_name: Option<String>,
        }

        let session = self.connect(&self.record.id, Purpose::Replication).await?;
        session
            .rows("configure the session", WRITER_SETTINGS)
            .await?;

        let create = format!(
            "CREATE_REPLICATION_SLOT {} LOGICAL pgoutput EXPORT_SNAPSHOT",
            identifier(&self.record.id)
        );
        let created = session
            .rows_within(
                SETUP_TIMEOUT,
                "create the source's replication slot",
                &create,
            )
            .await;

        // After a timeout the session is still waiting, so the source can say for what.
        if let Err(error @ PostgresError::Timeout(_)) = &created
            && let Ok(Some(blockers)) = Box::pin(self.blockers()).await
        {
            return Err(PostgresError::State(format!("{error}: {blockers}")));
        }

        let snapshot = created?
            .first::<CreatedSlot>()?
            .and_then(|slot| slot.snapshot_name)
            .ok_or_else(|| {
                PostgresError::State("the source has exported no snapshot".to_owned())
            })?;

        Ok((snapshot, session))
    }

    /// Removes the import's slot, publication and schema from the source. Also unseals the source, unless the import
    /// has switched and the unit now serves.
    pub async fn release_source(self) -> Result<(), PostgresError> {
        let remote = self.source_session().await?;
        let keeps_seal = self.record.stage == DatabaseImportStage::Switched;
        let unseal = if keeps_seal {
            ""
        } else {
            "CALL dujiang.unseal();"
        };

        // Clients may be waiting, so this comes first. It is repeated once no cancelled step can seal the source anymore.
        if is_claimed(&remote, &self.record.id).await? {
            remote.rows("unseal the source", unseal).await?;
        }

        self.stop_subscription().await?;
        drop_source_slot(&remote, &self.record.id).await?;
        if is_claimed(&remote, &self.record.id).await? {
            unpublish(&remote).await?;
            remote
                .rows(
                    "clean up the source",
                    &format!("{unseal} DROP SCHEMA dujiang CASCADE"),
                )
                .await?;
        }
        Ok(())
    }
}

fn hostname(source: &DatabaseImportSource) -> String {
    let database = &source.database;
    database.tls.as_ref().map_or_else(
        || database.address.ip().to_string(),
        |tls| tls.hostname.clone(),
    )
}
