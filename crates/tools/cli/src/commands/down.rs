//! `dujiang down`: stops the local platform and optionally deletes its data.

use std::collections::BTreeMap;
use std::path::Path;

use dujiang_agent::encryption::EncryptedDisk;
use dujiang_commands::context::Context;
use dujiang_commands::output::{self, Format};
use dujiang_commands::progress::{Progress, confirm};
use dujiang_commands::terminal::escape;
use dujiang_install::supervisor;
use dujiang_local::DataDir;
use dujiang_types::Failure;
use serde_json::json;

/// Stop the local platform gracefully; its data remains
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Also stops the processes that a killed `up` has left running.
Each primary archives its last WAL. A warning names each unit whose primary could not,
and the exit code is then 1, except with --purge.

Examples:
  dujiang down
  dujiang down --purge --yes")]
pub struct Args {
    /// Permanently delete the data directory, including all databases
    #[arg(long)]
    purge: bool,
    /// Skip the confirmation
    #[arg(long, requires = "purge")]
    yes: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

/// Stops the local platform, and with `--purge` deletes its data directory. Warns about each unit whose last WAL was
/// not archived.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let print = |data: &Path,
                 stopped: bool,
                 removed: bool,
                 unarchived: BTreeMap<String, String>,
                 message: &str| match args.output {
        Format::Json => output::json(
            &json!({"data": data.to_string_lossy(), "stopped": stopped, "removed": removed, "unarchived": unarchived}),
        ),
        Format::Table => output::line(format_args!("{message} {}", data.display())),
    };
    let confirm_purge = |data: &Path| {
        let question = format!(
            "Stop the platform and permanently delete {}?",
            data.display()
        );
        if args.purge && !args.yes {
            confirm(&question)
        } else {
            Ok(())
        }
    };

    // No process of the platform can run while its data is locked.
    let disk = EncryptedDisk::of(context.data());
    if args.purge && disk.is_locked() {
        confirm_purge(context.data())?;
        dujiang_install::purge_encrypted(&disk)?;
        return print(context.data(), false, true, BTreeMap::new(), "deleted");
    }

    let Some(data) = DataDir::find(context.data())? else {
        return print(
            context.data(),
            false,
            false,
            BTreeMap::new(),
            "there is no platform in",
        );
    };

    confirm_purge(data.path())?;

    let progress = Progress::new();
    progress.update(supervisor::STOPPING);

    let (_lock, stopped) = context.block_on(supervisor::shut_down(&data))?;

    // A repository outside the data directory survives a purge, so the warning matters then too.
    progress.clear();
    let unarchived = warn_of_unarchived_wal(&data);
    if args.purge {
        progress.update(format_args!("deleting {}", data.path().display()));
        dujiang_install::purge(&data, &disk)?;
    } else {
        data.check_intact()?;
    }

    progress.clear();
    let state = if stopped {
        "platform stopped"
    } else {
        "the platform was not running"
    };
    let outcome = if args.purge {
        "deleted"
    } else {
        "its data remains in"
    };

    let is_incomplete = !args.purge && !unarchived.is_empty();
    print(
        data.path(),
        stopped,
        args.purge,
        unarchived,
        &format!("{state}; {outcome}"),
    )?;

    if is_incomplete {
        return Err(Failure::silent(1));
    }
    Ok(())
}

/// Prints a warning for each unit of a stopped platform whose last WAL is not archived, so that its backups may lack
/// the last commits. Returns the cause for each such unit; the map is empty if there is no warning.
pub(super) fn warn_of_unarchived_wal(data: &DataDir) -> BTreeMap<String, String> {
    let unarchived = data.unarchived_wal();
    for (unit, cause) in &unarchived {
        let cause = escape(cause);
        eprintln!("warning: the backups of {unit} may lack its last commits: {cause}");
    }

    unarchived
}
