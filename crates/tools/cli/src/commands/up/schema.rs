//! During `dujiang up`, applies the schema migrations of a new application version to the databases that an earlier run
//! created, and waits until the application has created its schema in each new database.
//!
//! This applies to each SDK application in the manifest whose executable supports `COMMAND migrations DIR`, which
//! writes its migrations into `DIR`.

use std::collections::BTreeMap;
use std::process::Stdio;
use std::time::Duration;

use dujiang_api::operation::OperationState;
use dujiang_api::unit::migration::Migration;
use dujiang_client::{Client, Method};
use dujiang_commands::operations::{self, FollowOptions};
use dujiang_commands::output::Format;
use dujiang_database::schema::SchemaDrift;
use dujiang_install::Reporter as _;
use dujiang_install::readiness::SERVING_TIMEOUT;
use dujiang_install::supervisor::Started;
use dujiang_service::retry::Retry;
use dujiang_types::{AppId, Failure, UnitId};
use tokio::process::Command;

use super::report::Output;
use crate::commands::db::list::AGENT_TIMEOUT;
use crate::commands::db::migrate::{LOCK_TIMEOUT_MS, migration_job, read_migrations};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
/// The options for waiting for a migration operation. The JSON format is chosen because it prints nothing while
/// waiting.
const WAIT: FollowOptions = FollowOptions {
    timeout: Duration::from_secs(600),
    output: Format::Json,
};

/// Migrates the units whose schema is older than their application. Fails if a migration fails or awaits approval, or
/// if a new unit gets no schema.
pub(super) async fn migrate(platform: &Started, output: &Output) -> Result<(), Failure> {
    let client = &platform.client;
    let applications = platform.manifest.applications.iter();
    for (application, spec) in applications.filter(|(_, spec)| spec.workload().ships_migrations()) {
        let migrations = shipped_migrations(&spec.command).await?;
        let Some(latest) = migrations.last().map(|migration| migration.version) else {
            continue;
        };

        let path = format!("/v1/applications/{application}/schema");
        let read = async || {
            let request = client.request(Method::GET, &path).timeout(AGENT_TIMEOUT);
            Ok(request.json().await?)
        };

        output.progress(&format!("checking the schema of {application}"));
        let schemas = wait_until_created(read, SERVING_TIMEOUT).await?;
        for (unit, schema) in &schemas {
            if let Some(error) = &schema.error {
                output.note(&format!("cannot check the schema of {unit}: {error}"));
            }
        }

        let units = outdated_units(&schemas, latest);
        if !units.is_empty() {
            output.progress(&format!("migrating the schema of {application}"));
            apply(client, application, migrations, &units).await?;
            output.note(&format!(
                "{application}: migrated to schema version {latest}"
            ));
        }
    }

    Ok(())
}

/// Reads the units' schemas until no database is empty. An instance reports that it is ready before it has created the
/// schema of a new unit. A unit whose schema cannot be read is not awaited, because the unit may await a restore.
async fn wait_until_created(
    mut read: impl AsyncFnMut() -> Result<BTreeMap<UnitId, SchemaDrift>, Failure>,
    timeout: Duration,
) -> Result<BTreeMap<UnitId, SchemaDrift>, Failure> {
    let mut retry = Retry::every(POLL_INTERVAL).within(timeout);
    loop {
        let schemas = read().await?;
        let Some((unit, _)) = schemas.iter().find(|(_, schema)| schema.uninitialized) else {
            return Ok(schemas);
        };

        if !retry.pause().await {
            return Err(Failure::failed(format!(
                "the application has not created its schema in {unit}; see `dujiang logs`"
            )));
        }
    }
}

/// Asks an application's executable for its schema migrations, by running `COMMAND migrations DIR`. The list is empty
/// if the executable cannot be started, fails or times out, as when it lacks that subcommand.
async fn shipped_migrations(command: &str) -> Result<Vec<Migration>, Failure> {
    let dir = tempfile::tempdir()
        .map_err(|error| Failure::because("cannot create a temporary directory", &error))?;

    // Like an agent, prefer the directory of `dujiang` to PATH.
    let sibling = std::env::current_exe().map(|exe| exe.with_file_name(command));
    let program = sibling.ok().filter(|path| path.is_file());
    let status = Command::new(program.unwrap_or_else(|| command.into()))
        .arg("migrations")
        .arg(dir.path())
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .status();

    match tokio::time::timeout(COMMAND_TIMEOUT, status).await {
        Ok(Ok(status)) if status.success() => read_migrations(dir.path()),
        outcome => {
            tracing::info!(command, ?outcome, "the application lists no migrations");
            Ok(Vec::new())
        }
    }
}

/// The units whose schema precedes the version `latest`.
fn outdated_units(schemas: &BTreeMap<UnitId, SchemaDrift>, latest: i64) -> Vec<&UnitId> {
    schemas
        .iter()
        .filter(|(_, schema)| schema.version.is_some_and(|version| version < latest))
        .map(|(unit, _)| unit)
        .collect()
}

/// Stores `migrations` as the application's migration set, and applies them to `units` one at a time, as `dujiang db
/// migrate --dir` does. Waits for each unit, and fails if a migration fails or awaits approval.
async fn apply(
    client: &Client,
    application: &AppId,
    migrations: Vec<Migration>,
    units: &[&UnitId],
) -> Result<(), Failure> {
    let job = migration_job(client, application, Some(migrations), LOCK_TIMEOUT_MS).await?;

    let mut awaiting = Vec::new();
    for unit in units {
        let operation = client.submit_spec(&job.for_unit(unit)).await?;
        if operation.status.state == OperationState::Awaiting {
            awaiting.push(operation.name().to_owned());
        } else {
            operations::outcome(&operations::wait(client, operation, &WAIT).await?)?;
        }
    }

    if awaiting.is_empty() {
        return Ok(());
    }

    Err(Failure::rejected(format!(
        "another user must run `dujiang approve` for each of {}",
        awaiting.join(", ")
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selects_only_units_with_an_older_schema() {
        let versions = [
            ("new", None),
            ("old", Some(12)),
            ("current", Some(15)),
            ("later", Some(16)),
        ];
        let schemas = versions.map(|(unit, version)| {
            let schema = SchemaDrift {
                version,
                ..SchemaDrift::default()
            };
            (unit.parse().unwrap(), schema)
        });

        let schemas = BTreeMap::from(schemas);
        let old: UnitId = "old".parse().unwrap();
        assert_eq!(outdated_units(&schemas, 15), [&old]);
    }

    #[tokio::test]
    async fn waits_for_an_empty_database_but_not_for_an_unreadable_one() {
        let new: UnitId = "new".parse().unwrap();
        let schemas = |uninitialized| {
            let readable = SchemaDrift {
                uninitialized,
                ..SchemaDrift::default()
            };
            let unreadable = SchemaDrift {
                error: Some("no database".to_owned()),
                ..SchemaDrift::default()
            };
            Ok([
                (new.clone(), readable),
                ("lost".parse().unwrap(), unreadable),
            ]
            .into())
        };

        let mut answers = [true, false].into_iter();
        let read = async || schemas(answers.next().unwrap());
        let created = wait_until_created(read, SERVING_TIMEOUT).await.unwrap();
        assert!(!created[&new].uninitialized);

        let never = wait_until_created(async || schemas(true), Duration::ZERO).await;
        assert!(never.unwrap_err().to_string().contains("schema in new"));
    }

    #[tokio::test]
    async fn executable_without_the_subcommand_has_no_migrations() {
        assert_eq!(shipped_migrations("false").await.unwrap(), []);
    }
}
