//! `dujiang traffic`: sets traffic policies, and shows their effect.

mod set;
mod status;

use dujiang_types::Failure;

use crate::context::Context;
use crate::output::Format;

/// Set rate limits, concurrency limits, timeouts and circuit breakers
#[derive(Debug, clap::Args)]
#[command(after_help = "\
A policy takes effect without a restart, and outlasts deployments. `dujiang delete trafficpolicy NAME` removes it.

Examples:
  dujiang traffic set reserve --application stock --caller orders --rate 200
  dujiang traffic status stock")]
pub struct Args {
    #[command(subcommand)]
    command: Command,
    /// Output format
    #[arg(short, long, value_enum, default_value_t, global = true)]
    output: Format,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Create a traffic policy, or change some of its settings
    #[command(after_help = "\
Examples:
  dujiang traffic set reserve --application stock --caller orders --prefix /reservations --rate 200
  dujiang traffic set reserve --timeout 800ms --breaker 50
  dujiang traffic set reserve --unset rate")]
    Set(set::SetArgs),
    /// Show each policy's limits, circuit breaker and request counts
    #[command(after_help = "\
The counts come from the last scrape of the gateways' metrics. A gateway counts from the policy's creation, or from its own start.

Example:
  dujiang traffic status stock")]
    Status {
        /// Show only the policies of this application
        application: Option<String>,
    },
}

/// Creates or changes a traffic policy, or lists the policies with their metrics.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let client = &context.client()?;
    match &args.command {
        Command::Set(changes) => context.block_on(set::run(client, changes, args.output)),
        Command::Status { application } => {
            context.block_on(status::run(client, application.as_deref(), args.output))
        }
    }
}
