//! `dujiang down`: stops the local platform and optionally deletes its data.

use std::path::Path;

use dujiang_install::{DataDir, Failure, supervisor};
use serde_json::json;

use crate::context::Context;
use crate::output::{self, Format};
use crate::progress::{Progress, confirm};

/// Stop the local platform gracefully; its data remains
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Also stops the processes that a killed `up` has left running.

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

/// Runs the command.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let print = |data: &Path, stopped: bool, removed: bool, message: &str| match args.output {
        Format::Json => output::json(
            &json!({"data": data.to_string_lossy(), "stopped": stopped, "removed": removed}),
        ),
        Format::Table => output::line(format_args!("{message} {}", data.display())),
    };
    let Some(data) = DataDir::find(context.data())? else {
        return print(context.data(), false, false, "there is no platform in");
    };

    if args.purge && !args.yes {
        confirm(&format!(
            "Stop the platform and permanently delete {}?",
            data.path().display()
        ))?;
    }

    let progress = Progress::new();
    progress.update(supervisor::STOPPING);

    let (_lock, stopped) = context.block_on(supervisor::shut_down(&data))?;
    if args.purge {
        progress.update(format_args!("deleting {}", data.path().display()));
        data.purge()?;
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

    print(
        data.path(),
        stopped,
        args.purge,
        &format!("{state}; {outcome}"),
    )
}
