//! `dujiang db`: maintenance of the units' databases.

mod dump;
mod feed;
mod health;
mod import;
pub(super) mod list;
pub(super) mod migrate;
mod psql;
mod rebuild;
mod restore;
mod selection;
mod upgrade;

use dujiang_api::operation::OperationSpec;
use dujiang_commands::context::Context;
use dujiang_commands::format::parse_pair;
use dujiang_commands::operations::{self, StartOptions};
use dujiang_commands::output::Format;
use dujiang_database::operation::{
    CancelSession, DatabaseChange, DeleteCopy, FleetJob, GrantWriteAccess, ReindexDatabase,
};
use dujiang_types::{DcId, Failure, UnitId};

use self::list::UnitArgs;
use self::selection::Selection;

/// Back up, restore, import, export, query, configure, migrate or upgrade databases
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  dujiang db list
  dujiang db top
  dujiang db psql unit-1
  dujiang db restore unit-1 --to 2026-12-26T09:30:00+08:00
  dujiang db upgrade --all --to 18.6")]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// List every unit's version, size, backups and pending restarts
    #[command(after_help = "Example:\n  dujiang db list")]
    List {
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
    Psql(psql::Args),
    /// List the client sessions of a primary, and which of them block others
    #[command(after_help = "Example:\n  dujiang db sessions unit-1")]
    Sessions(UnitArgs),
    #[command(flatten)]
    Health(health::Command),
    Feed(feed::Args),
    /// Cancel a session's statement
    #[command(after_help = "Example:\n  dujiang db cancel unit-1 48213 --terminate")]
    Cancel {
        /// The unit
        unit: UnitId,
        /// The process ID from `dujiang db sessions`
        pid: i32,
        /// Also close the session, which releases its locks
        #[arg(long)]
        terminate: bool,
        #[command(flatten)]
        options: StartOptions,
    },
    /// Take a backup now
    #[command(
        after_help = "Examples:\n  dujiang db backup unit-1\n  dujiang db backup --all --full"
    )]
    Backup {
        /// Take a full backup even if a differential one is possible
        #[arg(long)]
        full: bool,
        #[command(flatten)]
        selection: Selection,
    },
    /// List the backups in a unit's repository
    #[command(after_help = "Example:\n  dujiang db backups unit-1")]
    Backups(UnitArgs),
    /// Restore the newest backup into a temporary copy, and run `pg_amcheck` and the application's check on it
    ///
    /// If the application reconciles its units, all of them are restored, reconciled and checked together.
    #[command(after_help = "Example:\n  dujiang db verify unit-1")]
    Verify(Selection),
    Restore(restore::RestoreArgs),
    /// List a unit's restored and replaced databases
    #[command(after_help = "Example:\n  dujiang db copies unit-1")]
    Copies(UnitArgs),
    /// Delete a copy; replaced data needs approval
    #[command(after_help = "Example:\n  dujiang db delete-copy unit-1 before-incident")]
    DeleteCopy {
        /// The unit
        unit: UnitId,
        /// The copy
        copy: String,
        #[command(flatten)]
        options: StartOptions,
    },
    /// Change PostgreSQL parameters, by a reload or a rolling restart
    #[command(
        after_help = "Example:\n  dujiang db configure unit-1 --set work_mem=8MB --reset jit"
    )]
    Configure {
        /// Set a parameter; repeatable
        #[arg(long, value_name = "NAME=VALUE", value_parser = parse_pair, required_unless_present = "reset")]
        set: Vec<(String, String)>,
        /// Return a parameter to its default; repeatable
        #[arg(long, value_name = "NAME")]
        reset: Vec<String>,
        #[command(flatten)]
        selection: Selection,
    },
    /// Restart the replicas that have pending settings or an updated package, standbys first
    #[command(after_help = "Example:\n  dujiang db restart --all")]
    Restart(Selection),
    /// Vacuum and analyze tables, while the application reads and writes
    #[command(
        after_help = "Examples:\n  dujiang db vacuum unit-1 --table accounts\n  dujiang db vacuum --all --freeze"
    )]
    Vacuum {
        /// Only this table [default: all tables, including the system catalogs]
        #[arg(long, value_name = "NAME")]
        table: Option<String>,
        /// Freeze all rows, which prevents transaction ID wraparound
        #[arg(long)]
        freeze: bool,
        #[command(flatten)]
        selection: Selection,
    },
    /// Rebuild indexes to remove their bloat, or after a collation's library has changed
    ///
    /// Without --concurrently, only the indexes of a changed collation are rebuilt, and their tables cannot be used meanwhile.
    #[command(
        after_help = "Examples:\n  dujiang db reindex --all --concurrently\n  dujiang db reindex unit-1\n  dujiang db reindex unit-1 --to b"
    )]
    Reindex {
        /// Rebuild the application's indexes while the application reads and writes
        #[arg(long)]
        concurrently: bool,
        /// Only the indexes of this table
        #[arg(long, value_name = "NAME", requires = "concurrently")]
        table: Option<String>,
        /// Close the unit and move it to this data center first, whose host has another library
        #[arg(long, value_name = "DC", conflicts_with_all = ["concurrently", "table", "selector", "all"])]
        to: Option<DcId>,
        #[command(flatten)]
        selection: Selection,
    },
    Import(import::Args),
    Export(dump::ExportArgs),
    Upgrade(upgrade::Args),
    Migrate(migrate::MigrateArgs),
    Drift(migrate::DriftArgs),
    /// Replace the passwords of the application and of `psql --write`; open sessions continue
    #[command(after_help = "Example:\n  dujiang db rotate --all")]
    Rotate(Selection),
    /// Request an hour of `psql --write`, which another operator must approve
    #[command(after_help = "Example:\n  dujiang db request-write unit-1 --reason 'incident 4711'")]
    RequestWrite {
        /// The unit
        unit: UnitId,
        /// What the access is for
        #[arg(long, value_name = "TEXT")]
        reason: String,
        #[command(flatten)]
        options: StartOptions,
    },
    Rebuild(rebuild::Args),
}

/// Runs a `dujiang db` subcommand, such as listing, backing up, restoring or upgrading the units' databases.
#[expect(clippy::too_many_lines, reason = "one match arm per command")]
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let update = |selection: &Selection, change| selection.start(FleetJob::Update(change), context);
    match &args.command {
        Command::List { output } => list::databases(*output, context),
        Command::Psql(args) => psql::run(args, context),
        Command::Sessions(args) => list::sessions(args, context),
        Command::Feed(args) => feed::run(args, context),
        Command::Health(command) => health::run(command, context),
        Command::Cancel {
            unit,
            pid,
            terminate,
            options,
        } => {
            let params = CancelSession {
                database: unit.clone(),
                pid: *pid,
                terminate: *terminate,
            };
            operations::start(&OperationSpec::new(&params), options, context)
        }
        Command::Backup { full, selection } => selection.start(
            if *full {
                FleetJob::FullBackup
            } else {
                FleetJob::Backup
            },
            context,
        ),
        Command::Backups(args) => list::backups(args, context),
        Command::Verify(selection) => selection.start(FleetJob::Verify, context),
        Command::Restore(args) => restore::restore(args, context),
        Command::Copies(args) => list::copies(args, context),
        Command::DeleteCopy {
            unit,
            copy,
            options,
        } => {
            let params = DeleteCopy {
                database: unit.clone(),
                copy: copy.clone(),
            };
            operations::start(&OperationSpec::new(&params), options, context)
        }
        Command::Configure {
            set,
            reset,
            selection,
        } => update(
            selection,
            DatabaseChange {
                version: None,
                set: set.iter().cloned().collect(),
                reset: reset.clone(),
                reindex: false,
            },
        ),
        Command::Restart(selection) => update(selection, DatabaseChange::default()),
        Command::Vacuum {
            table,
            freeze,
            selection,
        } => {
            let table = table.clone();
            selection.start(
                FleetJob::Vacuum {
                    table,
                    freeze: *freeze,
                },
                context,
            )
        }
        Command::Reindex {
            concurrently,
            table,
            to,
            selection,
        } => match selection.unit.clone() {
            _ if *concurrently => selection.start(
                FleetJob::RebuildIndexes {
                    table: table.clone(),
                },
                context,
            ),
            None => selection.start(FleetJob::Reindex, context),
            Some(database) => {
                let params = ReindexDatabase {
                    database,
                    to: to.clone(),
                };
                operations::start(&OperationSpec::new(&params), &selection.options, context)
            }
        },
        Command::Import(args) => import::run(args, context),
        Command::Export(args) => dump::export(args, context),
        Command::Upgrade(args) => upgrade::run(args, context),
        Command::Migrate(args) => migrate::migrate(args, context),
        Command::Drift(args) => migrate::drift(args, context),
        Command::Rotate(selection) => selection.start(FleetJob::Rotate, context),
        Command::RequestWrite {
            unit,
            reason,
            options,
        } => {
            let params = GrantWriteAccess {
                database: unit.clone(),
                reason: reason.clone(),
            };
            operations::start(&OperationSpec::new(&params), options, context)
        }
        Command::Rebuild(args) => rebuild::run(args, context),
    }
}
