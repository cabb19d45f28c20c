//! Copies the schema and the masked rows from one local server to another.

use std::collections::BTreeMap;
use std::io::Cursor;
use std::pin::pin;
use std::sync::Arc;

use dujiang_database::masking::{MaskingPolicySpec, MaskingRule, TablePlan};
use dujiang_service::process::Priority;
use dujiang_types::Secret;
use dujiang_types::validation::join;
use futures_util::{SinkExt as _, TryStreamExt as _};
use serde::Deserialize;
use tokio::task::spawn_blocking;
use tokio_postgres::error::SqlState;

use super::catalog::plan;
use super::rows::RowMasker;
use super::scramble::Scrambler;
use crate::configuration::config::conninfo;
use crate::configuration::settings::ROLE_MAINTENANCE;
use crate::configuration::state::Upstream;
use crate::error::PostgresError;
use crate::logical::dump::{DUMP_ARGS, executable_sql};
use crate::logical::privileges::copy_privileges;
use crate::logical::stream::SCAN_TIMEOUT;
use crate::logical::subscriber::copy_sequences;
use crate::programs::installation::Invocation;
use crate::replica::Replica;
use crate::sql::{Session, identifier, literal};

/// The amount of rows that is masked in one piece, on a thread that may block.
const BATCH_BYTES: usize = 256 << 10;
/// Settings under which `COPY` writes every value exactly, and in the format that the rules expect. The reader may pause
/// for any time while the masked database is busy.
const READER_SETTINGS: &str = "SET bytea_output = hex; SET extra_float_digits = 3; SET IntervalStyle = postgres; SET tcp_user_timeout = 0";
/// Removes custom settings of roles, such as `app.signing_key`, because applications keep secrets in them.
const REMOVE_CUSTOM_SETTINGS: &str = "UPDATE pg_db_role_setting
    SET setconfig = ARRAY(SELECT setting FROM unnest(setconfig) AS setting WHERE setting !~ '^[^=]*[.]');
    DELETE FROM pg_db_role_setting WHERE setconfig = '{}'";
/// A query for the statements that give the masked database the original's slots, and the time of its last commit.
const FENCE: &str = "SELECT format('INSERT INTO dujiang.slots (generation, admitted, owned, released, needs_cleanup)
        VALUES (0, %L, %L, %L, %L);', admitted, owned, released, needs_cleanup) FROM dujiang.slots
    UNION ALL SELECT format('UPDATE dujiang.probe SET written_at = %L;', written_at) FROM dujiang.probe";

/// Fills a new database with the masked content of another. Both servers must be writable, and have no other clients.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MaskedTransfer<'a> {
    /// The unmasked database. The transfer changes it, so it must be discarded afterwards.
    pub(crate) original: &'a Replica,
    pub(crate) masked: &'a Replica,
}

impl MaskedTransfer<'_> {
    /// Copies the database. No error contains an original value of a masked column.
    pub(crate) async fn run(
        self,
        policy: &MaskingPolicySpec,
        key: &Secret,
    ) -> Result<(), PostgresError> {
        let plans = plan(self.original, policy).await?;
        let original = self.original.new_session().await?;
        let masked = self.masked.new_session().await?;
        let version = masked.major_version().await?;

        // The application may have revoked its own privileges.
        let prepare =
            format!("GRANT pg_read_all_data TO {ROLE_MAINTENANCE}; {REMOVE_CUSTOM_SETTINGS}");
        original.rows("prepare the masking", &prepare).await?;
        let advance_sequences = restart_masked_sequences(&original, &plans).await?;

        let clear = self.masked.copy_roles_sql(&original).await? + &self.masked.drop_objects_sql();
        masked.rows("drop the old schema", &clear).await?;
        let tables = self.dump("pre-data", version).await?;
        self.run_as_application(&format!("CREATE SCHEMA IF NOT EXISTS public; {tables}"))
            .await?;

        Box::pin(self.copy_tables(plans, key)).await?;

        let indexes = self.dump("post-data", version).await?;
        self.run_as_application(&indexes).await?;
        let session = self.masked.maintenance_session().await?;
        let complete = format!("SET search_path = public; {advance_sequences} ANALYZE");
        session
            .execute_within(SCAN_TIMEOUT, "gather statistics", &complete)
            .await?;

        copy_privileges(&original, &masked).await?;
        let fence: Vec<String> = original.column("read the fence", FENCE).await?;
        masked.rows("write the fence", &fence.concat()).await?;
        self.masked.checkpoint().await
    }

    /// Dumps the definitions in one section of the original, as SQL that the application's role can run.
    async fn dump(self, section: &str, version: u32) -> Result<String, PostgresError> {
        let Replica {
            settings, files, ..
        } = self.original;
        let server = Upstream {
            dc: settings.dc.clone(),
            address: settings.address,
        };
        files.write_tool_password(settings, &server)?;
        let database = Some(settings.application.as_str());
        let connection = conninfo(
            files,
            &server,
            &files.tool_password(),
            "-masking-",
            database,
        );

        // Neither section has rows. `--schema-only` would omit the refreshes of materialized views.
        let mut args = DUMP_ARGS.map(str::to_owned).to_vec();
        args.retain(|arg| arg != "--schema-only");
        args.extend(["--no-blobs", "--no-privileges"].map(str::to_owned));
        args.push(format!("--section={section}"));
        args.push(format!("--dbname={connection}"));

        let dump = Invocation {
            program: "pg_dump",
            args,
            env: BTreeMap::new(),
            input: String::new(),
            timeout: SCAN_TIMEOUT,
            marker: &self.original.tool_marker(),
            priority: Priority::Bulk,
        };
        let sql = executable_sql(&settings.installation.run(dump).await?, version);

        // Indexes and materialized views are computed under the application's usual settings.
        let sql = sql.replacen("SET row_security = off;", "", 1);
        Ok(sql.replacen("'search_path', ''", "'search_path', 'public'", 1))
    }

    async fn run_as_application(self, sql: &str) -> Result<(), PostgresError> {
        let role = identifier(self.masked.settings.application.as_str());
        let session = self.masked.maintenance_session().await?;
        let sql = format!("SET ROLE {role}; {sql}");

        session
            .client()
            .batch_execute(&sql)
            .await
            .map_err(|error| load_error(&error))
    }

    async fn copy_tables(self, plans: Vec<TablePlan>, key: &Secret) -> Result<(), PostgresError> {
        let reader = self.original.maintenance_session().await?;
        let writer = self.masked.maintenance_session().await?;
        reader
            .rows("configure the session", READER_SETTINGS)
            .await?;
        writer
            .rows("configure the session", "SET search_path = public")
            .await?;

        for plan in plans {
            let scrambler = Scrambler::new(key.0.as_bytes());
            let masker = Arc::new(RowMasker { plan, scrambler });
            for storage in &masker.plan.table.storage {
                copy_rows(&reader, &writer, storage, &masker).await?;
            }
        }

        copy_sequences(&reader, &writer).await
    }
}

/// Copies the rows of the table or partition `storage`. The rows are written through the partitioned table, because a
/// masked key can belong to another hash partition.
async fn copy_rows(
    reader: &Session,
    writer: &Session,
    storage: &str,
    masker: &Arc<RowMasker>,
) -> Result<(), PostgresError> {
    let table = &masker.plan.table;
    let mut columns = join(table.columns.iter().map(|column| identifier(&column.name)));
    if !columns.is_empty() {
        columns = format!("({columns})");
    }

    // The message of the original's server could quote a value.
    let unreadable = |error: tokio_postgres::Error| {
        let code = error.code().unwrap_or(&SqlState::CONNECTION_FAILURE).code();
        PostgresError::State(format!(
            "the restored table {storage} cannot be read: SQLSTATE {code}"
        ))
    };
    let refused = |error: tokio_postgres::Error| load_error(&error);

    let read = format!("COPY {storage} {columns} TO STDOUT");
    let write = format!("COPY {} {columns} FROM STDIN", table.name);
    let mut rows = pin!(reader.client().copy_out(&read).await.map_err(unreadable)?);
    let mut sink = pin!(writer.client().copy_in(&write).await.map_err(refused)?);

    // The server sends each row as one message.
    let mut has_more = true;
    while has_more {
        let mut batch = Vec::new();
        while has_more && batch.len() < BATCH_BYTES {
            match rows.try_next().await.map_err(unreadable)? {
                Some(row) => batch.extend_from_slice(&row),
                None => has_more = false,
            }
        }

        let masker = Arc::clone(masker);
        let outcome = spawn_blocking(move || masker.mask(&batch)).await;
        let text =
            outcome.map_err(|_| PostgresError::State("masking was interrupted".to_owned()))??;
        sink.send(Cursor::new(text.into_bytes()))
            .await
            .map_err(refused)?;
    }

    sink.finish().await.map(drop).map_err(refused)
}

/// Describes an error of the masked database. The server's details are omitted, because they quote whole rows.
fn load_error(error: &tokio_postgres::Error) -> PostgresError {
    let cause = match error.as_db_error() {
        None => error.to_string(),
        Some(error) => {
            // The context of a COPY names the table, the line and the column, and quotes the data after a colon.
            let context = error.where_().and_then(|text| text.strip_prefix("COPY "));
            match context.and_then(|text| text.split(':').next()) {
                Some(place) => [place, error.message()].join(": "),
                None => error.message().to_owned(),
            }
        }
    };
    let cause: String = cause
        .replace(char::is_control, " ")
        .chars()
        .take(300)
        .collect();

    PostgresError::State(format!(
        "the masked data cannot be loaded: {cause}; check that the masking rules suit the types and constraints"
    ))
}

/// Restarts the original's sequences of masked columns, because such a sequence shows the column's last value. Returns the
/// SQL that advances these sequences beyond the masked values.
async fn restart_masked_sequences(
    original: &Session,
    plans: &[TablePlan],
) -> Result<String, PostgresError> {
    #[derive(Deserialize)]
    struct Restarted {
        advance: Option<String>,
    }

    let mut columns = Vec::new();
    for TablePlan { table, rules } in plans {
        for (column, rule) in table.columns.iter().zip(rules) {
            if *rule != MaskingRule::Keep {
                columns.push(format!(
                    "({}, {})",
                    literal(&table.name),
                    literal(&column.name)
                ));
            }
        }
    }
    if columns.is_empty() {
        return Ok(String::new());
    }

    let sql = format!(
        "WITH masked (relation, name) AS (VALUES {}),\n{}",
        columns.join(", "),
        include_str!("sequences.sql")
    );
    let sequences: Vec<Restarted> = original.rows("set the sequences", &sql).await?.all()?;
    Ok(sequences
        .into_iter()
        .filter_map(|sequence| sequence.advance)
        .collect())
}
