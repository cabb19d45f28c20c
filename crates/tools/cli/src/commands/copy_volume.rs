//! `dujiang copy-volume`: entry point of the process that backs up or restores a volume.

use std::io::Write as _;

use dujiang_agent::volume::{ENV_JOB, run_job};
use dujiang_commands::context::Context;
use dujiang_types::Failure;

/// Back up or restore an application's volume (started by its agent)
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The job is described by the environment variable DUJIANG_VOLUME_JOB.

Example:
  dujiang copy-volume")]
pub struct Args {}

/// Runs the job, and prints its result or its error as JSON.
pub fn run(_: &Args, context: &Context) -> Result<(), Failure> {
    context.block_on(async {
        let result = run_job(&std::env::var(ENV_JOB).unwrap_or_default()).await;
        writeln!(std::io::stdout(), "{result}")
            .map_err(|error| Failure::because("cannot print the result", &error))
    })
}
