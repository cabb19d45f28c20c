//! `dujiang db migrate` and `dujiang db drift`: applies schema migrations to a fleet, and compares its schemas.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use dujiang_api::unit::migration::{Migration, MigrationSetSpec, keep_line_ends, select_files};
use dujiang_client::Client;
use dujiang_commands::context::Context;
use dujiang_commands::edit::edit;
use dujiang_commands::output::{self, Format};
use dujiang_commands::scopes;
use dujiang_commands::table::{Cell, Table, Tone};
use dujiang_database::operation::{FleetJob, MigrationPlan};
use dujiang_database::schema::SchemaDrift;
use dujiang_service::text_file;
use dujiang_types::scope::name_of;
use dujiang_types::validation::join;
use dujiang_types::{AppId, Failure, UnitId};

use super::list::{get, or_dash};
use super::selection::Selection;

/// How long a schema migration waits for a database lock in each attempt, in milliseconds, unless the user says
/// otherwise. Requests queue behind the migration while it waits.
pub(crate) const LOCK_TIMEOUT_MS: u32 = 500;

/// Apply an application's pending schema migrations
///
/// Each runs in one transaction. All selected units are checked first: a migration that was edited after a unit applied it
/// stops the run before any change.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  dujiang db migrate --all --application bank --dir migrations")]
pub(super) struct MigrateArgs {
    /// The application
    #[arg(long, value_name = "NAME")]
    application: AppId,
    /// Upload these files, named like `001_tables.sql`, as the application's `MigrationSet` [default: use the stored one]
    #[arg(long, conflicts_with = "dry_run")]
    dir: Option<PathBuf>,
    /// How long each of five attempts may wait for a lock; requests queue behind the migration meanwhile
    #[arg(long, value_name = "MS", default_value_t = LOCK_TIMEOUT_MS)]
    lock_timeout_ms: u32,
    #[command(flatten)]
    selection: Selection,
}

/// Show each unit's pending and edited migrations, and the objects in which it differs from the others
///
/// Exits with 1 if there are any.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  dujiang db drift bank")]
pub(super) struct DriftArgs {
    /// The application
    application: AppId,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

/// Reads the schema migrations in a directory, which are `.sql` files named like `001_tables.sql`, in the order of
/// their versions. Fails if there is no such file, or if a file that looks like a migration would be skipped.
pub(crate) fn read_migrations(dir: &Path) -> Result<Vec<Migration>, Failure> {
    let mut names = Vec::new();
    for entry in dir.read_dir().map_err(Failure::file("list", dir))? {
        let name = entry.map_err(Failure::file("list", dir))?.file_name();
        names.push(name.display().to_string());
    }
    let names = select_files(names)
        .map_err(|error| Failure::rejected(format!("{}: {error}", dir.display())))?;

    let mut migrations = Vec::new();
    for name in names {
        let path = dir.join(&name);
        let sql = text_file::read(&path).map_err(Failure::file("read", &path))?;
        migrations.extend(Migration::from_file(&name, sql));
    }

    if migrations.is_empty() {
        return Err(Failure::rejected(format!(
            "{} contains no .sql file",
            dir.display()
        )));
    }

    Ok(migrations)
}

pub(super) fn migrate(args: &MigrateArgs, context: &Context) -> Result<(), Failure> {
    let client = context.client()?;
    let migrations = args.dir.as_deref().map(read_migrations).transpose()?;
    let job = context.block_on(migration_job(
        &client,
        &args.application,
        migrations,
        args.lock_timeout_ms,
    ))?;

    args.selection.start(job, context)
}

/// Returns the job that applies an application's stored schema migrations to its units, without starting the job. If
/// `migrations` is given, first stores them as the application's `MigrationSet`, replacing the stored ones.
pub(crate) async fn migration_job(
    client: &Client,
    name: &AppId,
    migrations: Option<Vec<Migration>>,
    lock_timeout_ms: u32,
) -> Result<FleetJob, Failure> {
    let application = scopes::qualify(client.scope(), name)?;
    if let Some(migrations) = migrations {
        edit::<MigrationSetSpec>(client, name.as_str(), |stored| {
            let mut migrations = migrations.clone();
            if let Some(stored) = stored {
                keep_line_ends(&mut migrations, &stored.spec.migrations);
            }
            Ok(MigrationSetSpec { migrations })
        })
        .await?;
    }

    let stored = client
        .resources::<MigrationSetSpec>()
        .get(application.as_str())
        .await?;
    Ok(FleetJob::Migrate(MigrationPlan {
        application,
        revision: stored.metadata.revision,
        lock_timeout_ms,
    }))
}

pub(super) fn drift(args: &DriftArgs, context: &Context) -> Result<(), Failure> {
    let all: BTreeMap<UnitId, SchemaDrift> = get(
        &format!("/v1/applications/{}/schema", args.application),
        context,
    )?;
    if args.output == Format::Json {
        output::json(&all)?;
    } else {
        let mut table = Table::new(&["UNIT", "VERSION", "PENDING", "EDITED", "OBJECTS"]);
        for (unit, drift) in &all {
            let objects = match (&drift.error, drift.differences.len()) {
                (Some(_), _) => Cell::new("unknown", Tone::Warning),
                (None, 0) => "same".into(),
                (None, count) => Cell::new(format!("{count} differ"), Tone::Bad),
            };
            let [version, pending, edited] = [
                join(drift.version),
                join(&drift.pending),
                join(&drift.edited),
            ]
            .map(or_dash);
            table.row([
                name_of(unit.as_str()).into(),
                version,
                pending,
                edited,
                objects,
            ]);
        }

        table.print()?;
        for (unit, drift) in &all {
            drift
                .differences
                .iter()
                .chain(&drift.error)
                .try_for_each(|line| output::line(format_args!("{unit}: {line}")))?;
        }
    }

    if all.values().all(SchemaDrift::is_clean) {
        Ok(())
    } else {
        Err(Failure::silent(1))
    }
}
