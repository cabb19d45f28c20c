//! Reads the versions of the collations, extensions and build options that a database depends on.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use dujiang_api::postgres::dependency::{DataDependency, DependencyKind, MISSING};
use dujiang_service::files::FileVersion;
use dujiang_service::process::Priority;
use dujiang_service::{files, lock};
use serde::Deserialize;

use crate::error::{PostgresError, file_error};
use crate::programs::installation::{Installation, Invocation};
use crate::replica::Replica;
use crate::sql::{Session, literal};

/// The `WITH` clause that defines the relations `collations` and `mismatched` for the statement that follows.
pub(crate) const WITH_COLLATIONS: &str = include_str!("collations.sql");
/// The maximum number of collations in a report, because an application can create any number of them. Mismatched
/// collations are reported first.
const COLLATIONS_MAX: usize = 16;

/// SQL expression: the build options on which the format of the files depends. PostgreSQL does not start if they differ.
const BUILD_OPTIONS: &str = "(SELECT concat_ws('/', database_block_size, blocks_per_segment, wal_block_size,
    max_identifier_length, max_index_columns, max_toast_chunk_size, max_data_alignment) FROM pg_control_init())";
/// A query for the database's extensions, with the recorded and the installed version of each. `plpgsql` and
/// `pg_stat_statements` are left out, because they store no data.
///
/// An extension without its library counts as not installed. Debian ships the scripts of some extensions in a separate
/// package.
const EXTENSIONS: &str = "SELECT extname, extversion, CASE WHEN NOT EXISTS (
        SELECT FROM (
            SELECT DISTINCT probin FROM pg_depend JOIN pg_proc AS p ON (p.tableoid, p.oid) = (classid, objid)
            WHERE (refclassid, refobjid, deptype) = (e.tableoid, e.oid, 'e') AND probin ~ '^[$]libdir/[^.]+$') AS libraries, pg_config
        WHERE pg_config.name = 'PKGLIBDIR' AND (pg_stat_file(replace(probin, '$libdir', setting) || '.so', true)).size IS NULL
    ) THEN default_version END AS installed FROM pg_extension AS e
    LEFT JOIN pg_available_extensions ON name = extname WHERE extname NOT IN ('plpgsql', 'pg_stat_statements') ORDER BY extname";

const PROBE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a [`PassedProbe`] is used. If a library changes meanwhile, the rules of a move still notice the change.
const PROBE_AGE_MAX: Duration = Duration::from_secs(1800);
/// Lets a host run only one dependency probe at a time, because a replica has one directory for probes and each probe
/// runs `initdb`.
static PROBING: tokio::sync::Mutex<Option<PassedProbe>> = tokio::sync::Mutex::const_new(None);

/// The host's last probe that found no change. An upgrade of a fleet asks the same question twice for each unit.
struct PassedProbe {
    /// The candidate's server program, the version of that file, and the database's dependencies.
    question: (PathBuf, Option<FileVersion>, Vec<Found>),
    answer: Vec<DataDependency>,
    at: Instant,
}

/// A dependency of the database, with the details that a probe needs to find the version that another PostgreSQL
/// installation would provide.
#[derive(Clone, PartialEq)]
struct Found {
    dependency: DataDependency,
    /// The locale, if the dependency is an ICU collation. Other collations need no probe, because all installations on
    /// a host share the C library.
    icu_locale: Option<String>,
}

impl Replica {
    /// Reads the database's dependencies, which [`Replica::health`] reports from then on.
    ///
    /// A primary also records a mismatched collation in the catalog, as `OLD+NEW`. Its indexes may now have entries in both
    /// orders, so the mismatch must outlast a return to a replica with the old library.
    pub async fn inspect_dependencies(&self) -> Result<Vec<DataDependency>, PostgresError> {
        let session = self.new_session().await?;
        self.inspect_dependencies_in(&session).await
    }

    /// Inspects the dependencies in `session`. Returns true if a version does not match, or if the inspection fails.
    pub(crate) async fn may_have_mismatch(&self, session: &Session) -> bool {
        match self.inspect_dependencies_in(session).await {
            Ok(dependencies) => dependencies.iter().any(DataDependency::is_mismatched),
            Err(error) => {
                tracing::warn!(unit = %self.settings.unit, error = error.chain(), "cannot inspect the database's dependencies");
                true
            }
        }
    }

    /// `session` must be new, because an older session still uses the libraries that it has loaded.
    async fn inspect_dependencies_in(
        &self,
        session: &Session,
    ) -> Result<Vec<DataDependency>, PostgresError> {
        let found = read(session).await?;
        let dependencies: Vec<DataDependency> =
            found.into_iter().map(|found| found.dependency).collect();
        lock(&self.dependencies).clone_from(&dependencies);

        if dependencies.iter().any(DataDependency::is_mismatched)
            && !session.is_in_recovery().await?
        {
            record_mismatches(session).await?;
        }

        Ok(dependencies)
    }

    /// Inspects the dependencies once after each start of the server, unless the database is known to use no library's
    /// collation. A server loads ICU when it starts, so that is the moment at which a package update takes effect.
    pub(crate) async fn inspect_after_start(&self, session: &Session) {
        let token = self.current_run().map(|run| run.token);
        if *lock(&self.inspected_run) == token {
            return;
        }

        let may_sort_differently = {
            let known = lock(&self.dependencies);
            known.is_empty()
                || known
                    .iter()
                    .any(|entry| matches!(entry.kind, DependencyKind::Collation))
        };
        if may_sort_differently {
            Box::pin(self.may_have_mismatch(session)).await;
        }
        *lock(&self.inspected_run) = token;
    }

    /// Inspects the dependencies again if an extension was created since the last inspection. A standby whose host lacks
    /// the extension's package thus stops being a target for moves within seconds.
    pub(crate) async fn inspect_new_extensions(
        &self,
        session: &Session,
    ) -> Result<(), PostgresError> {
        let list = "SELECT extname FROM pg_extension WHERE extname NOT IN ('plpgsql', 'pg_stat_statements')";
        let names: Vec<String> = session
            .prepared_rows("list the extensions", list)
            .await?
            .all()?;
        let is_known = |name: &str| {
            lock(&self.dependencies)
                .iter()
                .any(|known| known.name == name)
        };

        let are_all_known = names.iter().map(String::as_str).all(is_known);
        if !are_all_known {
            Box::pin(self.inspect_dependencies()).await?;
        }
        Ok(())
    }

    /// The database's dependencies, with the versions that `candidate` would provide. The replica is not changed.
    ///
    /// Only a server knows the versions of its collations, so this creates an empty, temporary cluster. That takes seconds.
    pub async fn probe_dependencies(
        &self,
        candidate: &Installation,
    ) -> Result<Vec<DataDependency>, PostgresError> {
        // One slow login on a busy host must not fail the upgrade of a fleet.
        let session = match self.new_session().await {
            Err(PostgresError::Timeout(_)) => self.new_session().await?,
            result => result?,
        };
        let found = read(&session).await?;
        drop(session);

        let program = candidate.path("postgres");
        let file = FileVersion::of(&program);
        let question = (program, file, found.clone());

        let mut last_passed = PROBING.lock().await;
        if let Some(passed) = last_passed.as_ref()
            && passed.question == question
            && passed.at.elapsed() < PROBE_AGE_MAX
        {
            return Ok(passed.answer.clone());
        }

        let dir = self.settings.dir.join("probe");
        files::remove_dir(&dir).map_err(file_error("remove", &dir))?;
        let output = self.run_probe(candidate, &dir, &found).await;
        files::remove_dir(&dir).map_err(file_error("remove", &dir))?;

        let output = output?;
        let versions: BTreeMap<&str, &str> = output
            .lines()
            .filter_map(|line| line.split_once('\t'))
            .collect();

        let current: Vec<DataDependency> =
            found.iter().map(|found| found.dependency.clone()).collect();
        let mut dependencies = Vec::new();
        for (index, found) in found.into_iter().enumerate() {
            let mut dependency = found.dependency;
            let version = |key: &str| versions.get(key).copied();
            dependency.provided = match dependency.kind {
                DependencyKind::Collation if found.icu_locale.is_none() => dependency.provided,
                DependencyKind::Collation => version(&format!("probe {index}"))
                    .unwrap_or(MISSING)
                    .to_owned(),
                DependencyKind::Extension => {
                    provided_extension(&dependency.recorded, version(&dependency.name))
                }
                DependencyKind::Build => version("build options").unwrap_or(MISSING).to_owned(),
            };
            dependencies.push(dependency);
        }

        // After a refusal, the operator may install a package and try again at once.
        if DataDependency::changes(&current, &dependencies).is_empty() {
            *last_passed = Some(PassedProbe {
                question,
                answer: dependencies.clone(),
                at: Instant::now(),
            });
        }

        Ok(dependencies)
    }

    /// Creates a temporary cluster in `dir` with the installation `candidate`, and asks it for the versions that it
    /// provides. Returns one line for each ICU collation, each available extension and the build options: a key, a tab
    /// and the version.
    async fn run_probe(
        &self,
        candidate: &Installation,
        dir: &Path,
        found: &[Found],
    ) -> Result<String, PostgresError> {
        let marker = self.tool_marker();
        let invocation = |program, args: &[&str], input| Invocation {
            program,
            args: args.iter().map(|&arg| arg.to_owned()).collect(),
            env: BTreeMap::new(),
            input,
            timeout: PROBE_TIMEOUT,
            marker: &marker,
            priority: Priority::Serving,
        };

        let data = dir.display().to_string();
        candidate.create_dir(dir)?;
        let args = ["-D", &data, "--no-sync", "--encoding=UTF8", "--locale=C"];
        candidate
            .run(invocation("initdb", &args, String::new()))
            .await?;

        let mut sql = String::new();
        for (index, found) in found.iter().enumerate() {
            if let Some(locale) = &found.icu_locale {
                // The application chooses the locale, and in single-user mode an empty line would end the statement.
                let locale = literal(&locale.replace(char::is_control, ""));
                let _ = write!(
                    sql,
                    "CREATE COLLATION \"probe {index}\" (provider = icu, locale = {locale}); "
                );
            }
        }

        let output = dir.join("versions");
        let _ = write!(
            sql,
            "COPY (SELECT collname::text, collversion FROM pg_collation WHERE collname LIKE 'probe %'
                UNION ALL SELECT name::text, default_version FROM pg_available_extensions
                UNION ALL SELECT 'build options', {BUILD_OPTIONS}) TO {};\n\n",
            literal(&output.display().to_string())
        );
        let args = [
            "--single",
            "-j",
            "-D",
            &data,
            "-c",
            "exit_on_error=on",
            "postgres",
        ];
        candidate.run(invocation("postgres", &args, sql)).await?;

        fs::read_to_string(&output).map_err(file_error("read", &output))
    }
}

/// Reads the database's collations, extensions and build options, each with its recorded and its provided version.
///
/// The last entry is always the build options, so an empty list in a report means that the server was not inspected.
async fn read(session: &Session) -> Result<Vec<Found>, PostgresError> {
    #[derive(Deserialize)]
    struct Collation {
        name: String,
        recorded: String,
        provided: String,
        icu_locale: Option<String>,
    }

    #[derive(Deserialize)]
    struct Extension {
        extname: String,
        extversion: String,
        installed: Option<String>,
    }

    let mut found = Vec::new();
    let mut add = |kind, name: String, (recorded, provided): (String, String), icu_locale| {
        let dependency = DataDependency {
            kind,
            name,
            recorded,
            provided,
        };
        found.push(Found {
            dependency,
            icu_locale,
        });
    };

    // An application can record any text as the version of its own collation.
    let collations = format!(
        "{WITH_COLLATIONS} SELECT name, left(recorded, 64) AS recorded, provided, CASE WHEN provider = 'i' THEN icu_locale END AS icu_locale
         FROM collations ORDER BY recorded = provided, oid LIMIT {COLLATIONS_MAX}"
    );
    let collations: Vec<Collation> = session
        .rows("list the collations", &collations)
        .await?
        .all()?;
    for row in collations {
        add(
            DependencyKind::Collation,
            row.name,
            (row.recorded, row.provided),
            row.icu_locale,
        );
    }

    let extensions: Vec<Extension> = session
        .rows("list the extensions", EXTENSIONS)
        .await?
        .all()?;
    for row in extensions {
        let provided = provided_extension(&row.extversion, row.installed.as_deref());
        add(
            DependencyKind::Extension,
            row.extname,
            (row.extversion, provided),
            None,
        );
    }

    let options: String = session
        .row("read the build options", &format!("SELECT {BUILD_OPTIONS}"))
        .await?;
    add(
        DependencyKind::Build,
        "options".to_owned(),
        (options.clone(), options),
        None,
    );

    Ok(found)
}

/// Changes the recorded version of each collation that differs from the host's library to `OLD+NEW` in the catalog,
/// unless that was done before. The mismatch then stays visible on a replica with either library, because indexes may
/// have entries in both orders.
pub(crate) async fn record_mismatches(session: &Session) -> Result<(), PostgresError> {
    // The comparison with `recorded` skips a row that a concurrent repair has just refreshed.
    let sql = format!(
        "{WITH_COLLATIONS} UPDATE pg_database SET datcollversion = recorded || '+' || provided FROM collations
         WHERE datname = current_database() AND collations.oid = 100
            AND datcollversion = recorded AND recorded <> provided AND recorded NOT LIKE '%+%';
         {WITH_COLLATIONS} UPDATE pg_collation SET collversion = recorded || '+' || provided FROM collations
         WHERE collations.oid = pg_collation.oid
            AND collversion = recorded AND recorded <> provided AND recorded NOT LIKE '%+%'"
    );
    session
        .rows("record the mismatched collations", &sql)
        .await
        .map(drop)
}

/// The version of an extension that a server provides to data of the version `recorded`. The result equals `recorded`
/// if the server is compatible.
///
/// `installed` is the version of the extension's files. Their library also serves every earlier version, such as 1.9 if
/// 1.10 is installed.
fn provided_extension(recorded: &str, installed: Option<&str>) -> String {
    let numbers = |version: &str| -> Option<Vec<u32>> {
        version.split('.').map(|part| part.parse().ok()).collect()
    };
    let installed = installed.unwrap_or(MISSING);

    match (numbers(recorded), numbers(installed)) {
        (Some(needed), Some(available)) if available >= needed => recorded.to_owned(),
        _ => installed.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_extension_serves_earlier_data() {
        for (installed, provided) in [
            (Some("1.9"), "1.9"),
            (Some("1.10"), "1.9"),
            (Some("1.8"), "1.8"),
            (Some("dev"), "dev"),
            (None, "none"),
        ] {
            assert_eq!(provided_extension("1.9", installed), provided);
        }
    }
}
