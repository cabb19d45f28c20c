//! Checks the tables and B-tree indexes of a restored copy with `pg_amcheck`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dujiang_service::process::Priority;

use crate::configuration::config::conninfo;
use crate::configuration::settings::ROLE_REPLICATION;
use crate::configuration::state::Upstream;
use crate::error::PostgresError;
use crate::programs::installation::{Invocation, excerpt};
use crate::programs::tool_progress::ToolProgress;
use crate::replica::Replica;

const PROGRAM: &str = "pg_amcheck";
/// The time limit of `pg_amcheck`, which is long because the check reads every table and every index.
const CHECK_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// The exit status with which `pg_amcheck` reports corruption. The program exits with 1 if it could not check.
const CORRUPT: i32 = 2;
/// The maximum number of corrupt relations that a check returns. Together with `NAME_CHARS_MAX`, this keeps the result
/// small enough for a condition in the unit's status.
const RELATIONS_MAX: usize = 10;
const NAME_CHARS_MAX: usize = 200;

impl Replica {
    /// Checks the database with `pg_amcheck`, and returns the names of up to ten corrupt tables and indexes as
    /// `DATABASE.SCHEMA.NAME`.
    ///
    /// The check reads every page, which verifies the page's checksum. It also checks the order of each B-tree index,
    /// and looks up every row in that index. The check installs the extension `amcheck`, so call it only on a writable
    /// copy that is discarded afterwards.
    ///
    /// # Errors
    /// If the check could not run, for example because the host lacks `pg_amcheck`.
    pub async fn check_integrity(&self) -> Result<Vec<String>, PostgresError> {
        // The tools log in as the replication role, whose certificate is the one that exists as a file.
        let install = format!(
            "CREATE EXTENSION IF NOT EXISTS amcheck SCHEMA pg_catalog;
             DO $$ DECLARE routine regprocedure; BEGIN
                FOR routine IN SELECT oid FROM pg_proc
                    WHERE pronamespace = 'pg_catalog'::regnamespace AND proname IN ('bt_index_check', 'verify_heapam')
                LOOP EXECUTE format('GRANT EXECUTE ON FUNCTION %s TO {ROLE_REPLICATION}', routine); END LOOP;
             END $$"
        );
        self.new_session()
            .await?
            .rows("install the extension amcheck", &install)
            .await?;

        let settings = &self.settings;
        let own = Upstream {
            dc: settings.dc.clone(),
            address: settings.address,
        };
        self.files.write_tool_password(settings, &own)?;
        let connection = conninfo(
            &self.files,
            &own,
            &self.files.tool_password(),
            PROGRAM,
            Some(settings.application.as_str()),
        );

        // `--on-error-stop` ends a table's check at its first corrupt page, which bounds the output.
        let args = [
            "--no-password",
            "--heapallindexed",
            "--on-error-stop",
            &connection,
        ];
        let invocation = Invocation {
            program: PROGRAM,
            args: args.map(str::to_owned).into(),
            env: BTreeMap::new(),
            input: String::new(),
            timeout: CHECK_TIMEOUT,
            marker: &self.tool_marker(),
            priority: Priority::Bulk,
        };
        let output = settings
            .installation
            .output(invocation, &ToolProgress::default())
            .await?;

        let corrupt = corrupt_relations(&String::from_utf8_lossy(&output.stdout));
        match output.status.code() {
            // The program skips a database without the extension, with only a warning.
            Some(0) if !String::from_utf8_lossy(&output.stderr).contains("skipping database") => {
                Ok(Vec::new())
            }
            Some(CORRUPT) if !corrupt.is_empty() => {
                // The details can quote rows, so they stay on the host.
                let details = excerpt(&output.stdout);
                tracing::warn!(unit = %settings.unit, details, "pg_amcheck has found corruption");
                Ok(corrupt)
            }
            _ => Err(PostgresError::Tool {
                program: PROGRAM.to_owned(),
                excerpt: format!("{}: {}", output.status, excerpt(&output.stderr)),
            }),
        }
    }
}

/// Extracts the names of the corrupt relations from the output of `pg_amcheck`, in which each finding begins like `heap
/// table "app.public.payee", block 0, offset 1:`.
fn corrupt_relations(report: &str) -> Vec<String> {
    let names: BTreeSet<String> = report
        .lines()
        .filter_map(|line| {
            let rest = line
                .strip_prefix("heap table \"")
                .or_else(|| line.strip_prefix("btree index \""))?;
            let name = rest.rsplit_once('"').map_or(rest, |(name, _)| name);
            Some(name.chars().take(NAME_CHARS_MAX).collect())
        })
        .collect();

    names.into_iter().take(RELATIONS_MAX).collect()
}
