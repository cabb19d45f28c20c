//! Writes a plain dump that needs nothing of the platform.

use std::collections::BTreeMap;
use std::path::Path;

use dujiang_service::files;
use dujiang_service::process::Priority;
use tokio::fs::File;
use tokio::io::{AsyncWriteExt as _, BufWriter};

use super::Dump;
use super::error::{DumpError, TRAILER};
use super::input::CHUNK_BYTES;
use super::load::is_outbox_object_sql;
use super::reader::{DumpReader, END_OF_DATA, EXPORT_HEADER, EXPORT_LOCALE, is_copy};
use super::settings::{ROLE_SETTINGS, export_sql, is_copied_sql};
use super::statements::StatementFilter;
use crate::configuration::config::conninfo;
use crate::configuration::settings::ROLE_MAINTENANCE;
use crate::configuration::state::Upstream;
use crate::database::locale;
use crate::database::options::declared_roles_sql;
use crate::error::{PostgresError, file_error};
use crate::logical::stream::SCAN_TIMEOUT;
use crate::programs::installation::Invocation;
use crate::sql::Session;

/// The arguments of `pg_dump` for an export. Owners and privileges are included, because an import keeps them for the
/// application's declared roles.
const DUMP_ARGS: [&str; 6] = [
    "--no-password",
    "--no-sync",
    "--no-publications",
    "--no-subscriptions",
    "--exclude-schema=dujiang",
    "--exclude-schema=dujiang_altered_*",
];

/// Whether the schema `outbox` exists, and a dump can omit it: it has only the platform's objects, and no view, foreign
/// key or other object of the application needs them.
async fn is_outbox_separate(session: &Session) -> Result<bool, PostgresError> {
    let sql = format!(
        "WITH RECURSIVE members AS (
            SELECT classid, objid FROM pg_depend WHERE (refclassid, refobjid) = ('pg_namespace'::regclass, to_regnamespace('outbox'))
                AND classid <> 'pg_default_acl'::regclass
         ), parts (class, oid) AS (
            TABLE members UNION SELECT classid, objid FROM parts JOIN pg_depend ON (refclassid, refobjid) = (class, oid)
            WHERE deptype IN ('a', 'i')
         )
         SELECT WHERE to_regclass('outbox.pending') IS NOT NULL AND NOT EXISTS (SELECT FROM members WHERE NOT {})
            AND NOT EXISTS (SELECT FROM pg_depend WHERE (refclassid, refobjid) IN (TABLE parts) AND (classid, objid) NOT IN (TABLE parts))",
        is_outbox_object_sql()
    );
    session.exists("examine the outbox", &sql).await
}

impl Dump<'_> {
    /// Runs `pg_dump`, or a program that starts it, on all but the platform's schemas. PostgreSQL's user must be able to create `file`.
    pub(super) async fn run_pg_dump(
        self,
        program: &str,
        mut args: Vec<String>,
        connection: &str,
        file: &Path,
    ) -> Result<(), PostgresError> {
        args.extend(DUMP_ARGS.map(str::to_owned));
        args.push(format!("--dbname={connection}"));
        args.push(format!("--file={}", file.display()));

        let marker = self.replica.tool_marker();
        let dump = Invocation {
            program,
            args,
            env: BTreeMap::new(),
            input: String::new(),
            timeout: SCAN_TIMEOUT,
            marker: &marker,
            priority: Priority::Bulk,
        };
        self.replica.settings.installation.run(dump).await.map(drop)
    }

    /// Dumps the application's objects, rows and settings into `file`, and returns warnings. The file's directory must belong to
    /// PostgreSQL's user, and the caller removes it.
    ///
    /// The dump omits the sidecars' outbox, whose messages this unit still delivers. The outbox of the SDK is one of the
    /// application's migrations, and so is included.
    pub async fn export(self, file: &Path) -> Result<Vec<String>, PostgresError> {
        let session = self.replica.new_session().await?;
        let mut args = Vec::new();
        if self.replica.settings.connector.has_platform_outbox()
            && is_outbox_separate(&session).await?
        {
            args.push("--exclude-schema=outbox".to_owned());
        }

        let operation = "list the role's settings";
        let settings: Vec<String> = session.column(operation, &export_sql()).await?;
        let locale = locale::options(&session).await?;
        let preamble = format!("{EXPORT_LOCALE}{locale}\n{}", settings.concat());
        Box::pin(self.write(file, args, &preamble)).await?;

        // A value may be a secret, so only the names are shown.
        let warning = format!(
            "SELECT 'the dump lacks these settings of the application''s role: ' || left(string_agg(name, ', '), 500)
             FROM ({ROLE_SETTINGS}) AS settings WHERE NOT {}",
            is_copied_sql()
        );
        session.column(operation, &warning).await
    }

    /// Dumps all but the platform's schemas into `file`, with further `args` for `pg_dump`. The file begins with the
    /// statements of `preamble`.
    pub(crate) async fn write(
        self,
        file: &Path,
        args: Vec<String>,
        preamble: &str,
    ) -> Result<(), PostgresError> {
        let settings = &self.replica.settings;
        let session = self.replica.new_session().await?;

        // This role bypasses row-level security and reads large objects, and is no superuser.
        let password = settings
            .password(ROLE_MAINTENANCE, self.replica.secret_version())
            .0;
        let password_file = file.with_extension("pgpass");
        settings
            .installation
            .write_private(&password_file, &format!("*:*:*:*:{password}\n"))?;
        let server = Upstream {
            dc: settings.dc.clone(),
            address: settings.address,
        };
        let common = conninfo(
            &self.replica.files,
            &server,
            &password_file,
            "-export-",
            Some(settings.application.as_str()),
        );

        let original = file.with_extension("original");
        let connection =
            format!("{common} user={ROLE_MAINTENANCE} options='-c tcp_user_timeout=0'");
        self.run_pg_dump("pg_dump", args, &connection, &original)
            .await?;

        // Without the privilege, the first statement that needs the role fails with its name.
        let roles = format!(
            "SELECT format(E'DO %L;\\n', format('BEGIN CREATE ROLE %I; EXCEPTION WHEN duplicate_object OR insufficient_privilege THEN END', rolname))
             FROM pg_roles WHERE oid IN ({} UNION SELECT unnest(polroles) FROM pg_policy) AND rolname !~ '^pg_'",
            declared_roles_sql()
        );
        let roles: Vec<String> = session.column("list the roles", &roles).await?;
        let filter = StatementFilter::new(&session).await?;
        let preamble = format!("{preamble}{}", roles.concat());
        Box::pin(rewrite(&original, &preamble, filter, file)).await?;
        files::remove_file(&original).map_err(file_error("remove", &original))
    }
}

async fn rewrite(
    original: &Path,
    preamble: &str,
    mut filter: StatementFilter,
    target: &Path,
) -> Result<(), DumpError> {
    let mut reader = DumpReader::new(Box::new(File::open(original).await?));
    let mut output = BufWriter::with_capacity(CHUNK_BYTES, File::create(target).await?);
    output
        .write_all(format!("{EXPORT_HEADER}\n{preamble}").as_bytes())
        .await?;

    while let Some(statement) = reader.statement().await? {
        let Some(statement) = filter.adapt(statement) else {
            continue;
        };

        output
            .write_all(format!("\n{statement}\n").as_bytes())
            .await?;
        while let Some(chunk) = reader.data().await? {
            output.write_all(&chunk).await?;
        }
        if is_copy(&statement) {
            output.write_all(END_OF_DATA).await?;
        }
    }

    output
        .write_all(format!("\n{TRAILER}\n").as_bytes())
        .await?;
    Ok(output.flush().await?)
}
