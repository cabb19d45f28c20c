//! `dujiang platform`: operations on the platform as a whole.

mod region;
mod upgrade;

use dujiang_types::Failure;

use crate::context::Context;

/// Upgrade Dujiang itself, recover from the loss of a region, or fail back
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  dujiang platform upgrade
  dujiang platform status
  dujiang platform finalize")]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Show the version of each host, and the progress of an upgrade
    #[command(after_help = "Example:\n  dujiang platform status")]
    Status(upgrade::StatusArgs),
    /// Switch the hosts to a version whose package they have, one at a time
    #[command(after_help = "\
`dujiang operation pause NAME` stops after the current host.

Examples:
  dujiang platform upgrade --check
  dujiang platform upgrade --to 0.3.0")]
    Upgrade(upgrade::UpgradeArgs),
    /// Return to the version before an upgrade that is not finalized
    #[command(after_help = "Example:\n  dujiang platform rollback")]
    Rollback {
        /// Roll back although a primary does not confirm that the earlier version can use its data
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        options: upgrade::RunOptions,
    },
    /// Make an upgrade permanent, and migrate the stored records
    #[command(after_help = "Example:\n  dujiang platform finalize")]
    Finalize(upgrade::RunOptions),
    /// Make all units and services serve without a lost region; another operator must approve it
    ///
    /// Writes that only the region holds are lost. If the control plane was lost with it, use `dujiang store recover`.
    #[command(after_help = "Example:\n  dujiang platform recover --region chengdu")]
    Recover(region::RecoverArgs),
    /// Move every unit back to its spec.home, as soon as its replica there has caught up
    #[command(after_help = "Example:\n  dujiang platform failback")]
    Failback(region::FailbackArgs),
}

/// Runs a `dujiang platform` subcommand: upgrades Dujiang itself, recovers from the loss of a region, or fails back.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    match &args.command {
        Command::Recover(args) => region::recover(args, context),
        Command::Failback(args) => region::fail_back(args, context),
        Command::Status(args) => upgrade::status(args, context),
        Command::Upgrade(args) => upgrade::upgrade(args, context),
        Command::Rollback { force, options } => upgrade::roll_back(*force, options, context),
        Command::Finalize(options) => upgrade::finalize(options, context),
    }
}
