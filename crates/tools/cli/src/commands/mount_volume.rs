//! `dujiang mount-volume`: entry point of the process that mounts an application's volume.

use dujiang_agent::volume;
use dujiang_commands::context::{Context, shutdown_signal};
use dujiang_service::logging;
use dujiang_types::Failure;

/// Mount an application's volume (started by its agent)
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Must run in a mount namespace of its own.

Example:
  dujiang mount-volume --settings JSON")]
pub struct Args {
    /// The volume, its mount point and its user
    #[arg(long, value_name = "JSON")]
    settings: String,
}

/// Keeps a volume mounted until a shutdown signal.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    logging::to_stderr();
    logging::abort_on_panic();

    let settings = serde_json::from_str(&args.settings)
        .map_err(|error| Failure::because("--settings is invalid", &error))?;
    context.block_on(async {
        let result = volume::serve(&settings, shutdown_signal()?).await;
        result.map_err(|error| Failure::because("the mount failed", &error))
    })
}
