//! `dujiang version`: prints the version of this binary.

use dujiang_install::{Failure, VERSION};

use crate::context::Context;
use crate::output::{self, Format};

/// Print the version
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  dujiang version -o json")]
pub struct Args {
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

/// Runs the command.
pub fn run(args: &Args, _: &Context) -> Result<(), Failure> {
    match args.output {
        Format::Table => output::line(format_args!("dujiang {VERSION}")),
        Format::Json => output::json(&serde_json::json!({"version": VERSION})),
    }
}
