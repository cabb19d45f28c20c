//! `dujiang app cache`: backs up and restores an application's durable cache.

use dujiang_api::operation::OperationSpec;
use dujiang_api::storage::cache::{BackupCache, DurableCacheSpec, RestoreCache};
use dujiang_types::{AppId, Failure};

use crate::commands::service::print_backups;
use crate::context::Context;
use crate::operations::{self, StartOptions};
use crate::output::Format;

/// Back up or restore an application's durable cache
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  dujiang app cache backups shop")]
pub(super) struct CacheArgs {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Back up the cache now, in addition to its scheduled backups, and test the restore
    #[command(after_help = "Example:\n  dujiang app cache backup shop")]
    Backup {
        /// The application
        #[arg(value_name = "APPLICATION")]
        name: AppId,
        #[command(flatten)]
        options: StartOptions,
    },
    /// List the cache's backups
    #[command(after_help = "Example:\n  dujiang app cache backups shop")]
    Backups {
        /// The application
        #[arg(value_name = "APPLICATION")]
        name: AppId,
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
    /// Replace all keys by a backup; the backup is tested and the current keys are backed up first
    #[command(after_help = "Example:\n  dujiang app cache restore shop --backup 4f3c2a1b")]
    Restore {
        /// The application
        #[arg(value_name = "APPLICATION")]
        name: AppId,
        /// The backup, as `dujiang app cache backups` lists it
        #[arg(long, value_name = "ID")]
        backup: String,
        /// Do not back up the current keys first, because they are damaged or incomplete
        #[arg(long)]
        discard_current: bool,
        #[command(flatten)]
        options: StartOptions,
    },
}

pub(super) fn run(args: &CacheArgs, context: &Context) -> Result<(), Failure> {
    match &args.command {
        Command::Backup { name, options } => {
            let application = name.clone();
            operations::start(
                &OperationSpec::new(&BackupCache { application }),
                options,
                context,
            )
        }
        Command::Backups { name, output } => {
            let client = context.client()?;
            let status = context.block_on(async {
                let cache = client
                    .resources::<DurableCacheSpec>()
                    .get(name.as_str())
                    .await?;
                Ok::<_, Failure>(cache.status)
            })?;
            print_backups(status.backups, status.backup_failure, *output)
        }
        Command::Restore {
            name,
            backup,
            discard_current,
            options,
        } => {
            let params = RestoreCache {
                application: name.clone(),
                backup: backup.clone(),
                discard_current: *discard_current,
            };
            operations::start(&OperationSpec::new(&params), options, context)
        }
    }
}
