//! Saves what an online import replaces, and restores it if the import is discarded.
//!
//! Logical replication cannot fill a database in one transaction. The earlier content is kept as a dump in the database itself,
//! where it survives a failover.

use std::path::{Path, PathBuf};

use dujiang_types::validation::join;
use serde::Deserialize;
use tokio::fs;

use super::Import;
use crate::dump::{COPIED_SETTINGS, TUNING_SETTINGS, restore_own};
use crate::error::{PostgresError, file_error};
use crate::logical::stream::{SETUP_TIMEOUT, relations_sql};
use crate::sql::{Session, UNLOGGED_STATEMENTS, literal};

/// The maximum size in MiB of the existing data that an online import may replace. The limit is small, because the dump
/// of that data passes through the agent's memory.
const REPLACED_MIB_MAX: u64 = 16;
const DUMP_FILE: &str = "replaced.sql";

fn check_size(bytes: u64) -> Result<(), PostgresError> {
    if bytes <= REPLACED_MIB_MAX << 20 {
        return Ok(());
    }

    Err(PostgresError::State(format!(
        "the database has more than {REPLACED_MIB_MAX} MiB, which a failed online import could not restore; import into a new application, import a dump, or drop the tables first"
    )))
}

/// Fails if the application's existing tables exceed 16 MiB, the most that an online import can save in order to put it
/// back after a failure.
pub(super) async fn check_replaceable(session: &Session) -> Result<(), PostgresError> {
    let sql = format!(
        "SELECT sum(pg_relation_size(c.oid) + coalesce(pg_relation_size(nullif(reltoastrelid, 0)), 0)) FROM {} WHERE relkind = 'r'",
        relations_sql()
    );
    let bytes: Option<u64> = session.row("measure the tables", &sql).await?;
    check_size(bytes.unwrap_or_default())
}

/// A directory for dumps, which is removed when a step ends or is cancelled.
pub(super) struct ScratchDir(PathBuf);

impl ScratchDir {
    pub(super) fn file(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

impl Import<'_> {
    /// Creates the temporary directory for the files of an import step. All steps use the same path, because they run
    /// one at a time.
    pub(super) fn scratch_dir(self) -> Result<ScratchDir, PostgresError> {
        let path = self.replica.files.dir().join("import");
        self.replica.settings.installation.create_dir(&path)?;
        Ok(ScratchDir(path))
    }

    /// Saves what an online import is about to replace in the table `dujiang.replaced_data`, so that a discarded import
    /// can be undone: the defaults of the application's role and, with `replace`, a dump of its objects and rows. The
    /// unit must be closed.
    pub(super) async fn save_replaced(self, replace: bool) -> Result<(), PostgresError> {
        let dump = if replace {
            let dir = self.scratch_dir()?;
            literal(&self.verified_dump(&dir.file(DUMP_FILE)).await?)
        } else {
            "NULL".to_owned()
        };

        let copied = join(COPIED_SETTINGS.map(literal));
        let save = format!(
            "DELETE FROM dujiang.replaced_data;
             INSERT INTO dujiang.replaced_data SELECT {}, {dump}, string_agg(
                format(CASE WHEN name IN ({copied}) THEN 'SELECT pg_catalog.set_config(%L, %L, true); ALTER ROLE CURRENT_USER SET %1$s FROM CURRENT;'
                    ELSE 'ALTER ROLE CURRENT_USER SET %s = %L;' END, name, substring(setting, '=(.*)')), '')
             FROM pg_db_role_setting JOIN pg_roles ON oid = setrole, unnest(setconfig) AS setting, split_part(setting, '=', 1) AS name
             WHERE rolname = current_database() AND setdatabase = 0 AND name IN ({copied}, {})",
            literal(&self.record.id),
            join(TUNING_SETTINGS.map(literal))
        );
        let admin = self.replica.new_session().await?;
        admin
            .rows("configure the session", UNLOGGED_STATEMENTS)
            .await?;
        admin
            .rows_within(SETUP_TIMEOUT, "save the existing data", &save)
            .await
            .map(drop)
    }

    /// Dumps the database, and proves in a transaction that is rolled back that the dump can be loaded.
    async fn verified_dump(self, file: &Path) -> Result<String, PostgresError> {
        Box::pin(self.dump().write(file, Vec::new(), "")).await?;
        check_size(
            fs::metadata(file)
                .await
                .map_err(file_error("read", file))?
                .len(),
        )?;

        let session = self.dump().begin_replacement(true).await?;
        Box::pin(restore_own(&session, file)).await.map_err(|error| {
            PostgresError::State(format!(
                "a failed import could not restore the unit's existing objects, so drop them first: {}",
                error.chain()
            ))
        })?;
        session.rows("end the test restore", "ROLLBACK").await?;

        fs::read_to_string(file)
            .await
            .map_err(file_error("read", file))
    }

    /// Ends the import's replication. If this import has changed the unit's database, restores the content that the
    /// database had before.
    pub async fn discard(self) -> Result<(), PostgresError> {
        #[derive(Deserialize)]
        struct Saved {
            dump: Option<String>,
            settings: Option<String>,
        }

        self.stop_subscription().await?;
        if !self.dump().has_loaded(&self.record.id).await? {
            return Ok(());
        }

        let read = format!(
            "SELECT dump, settings FROM (SELECT) AS one_row LEFT JOIN dujiang.replaced_data ON import = {}",
            literal(&self.record.id)
        );
        let session = self.dump().begin_replacement(true).await?;
        let saved: Saved = session.row("read the replaced data", &read).await?;
        if let Some(dump) = saved.dump {
            let dir = self.scratch_dir()?;
            let file = dir.file(DUMP_FILE);
            self.replica
                .settings
                .installation
                .write_private(&file, &dump)?;
            Box::pin(restore_own(&session, &file)).await?;
        }

        let reset = [&COPIED_SETTINGS[..], &TUNING_SETTINGS[..]].concat();
        let reset: Vec<String> = reset
            .iter()
            .map(|name| format!("ALTER ROLE CURRENT_USER RESET {name};"))
            .collect();
        let reset = reset.concat();
        let settings = saved.settings.unwrap_or_default();
        session
            .commit_replicated(
                "restore the replaced data",
                &format!("{} {reset} {settings}", self.dump().outbox_sql()),
            )
            .await
    }
}
