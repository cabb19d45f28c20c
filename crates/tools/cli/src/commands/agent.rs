//! `dujiang agent`: entry point of the host agent.

use dujiang_commands::context::{Context, shutdown_signal};
use dujiang_install::host;
use dujiang_local::data_dir::is_installed_host;
use dujiang_service::logging;
use dujiang_types::Failure;

use crate::precedence;

/// The agent's runtime threads. With two, write probes continue while another task blocks on disk I/O. Leases run on a
/// separate, third thread.
const THREADS: usize = 2;

/// Run a host's agent (started by systemd or by `up`)
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The data directory must have been set up by `dujiang init` or `dujiang join`. SIGTERM shuts the host down
gracefully: gateway and applications first, then databases.

Example:
  dujiang agent --data /var/lib/dujiang")]
pub struct Args {}

/// Runs the host agent until a shutdown signal. On an installed host, first switches to the version that the host has
/// selected.
pub fn run(_: &Args, context: &Context) -> Result<(), Failure> {
    logging::to_stderr();
    logging::abort_on_panic();

    if is_installed_host(context.data()) {
        dujiang_agent::run_selected_version(context.data()).map_err(|error| {
            Failure::because("cannot run the version that this host has selected", &error)
.hint("install the package of the version to which the link `current` in the data directory points")
        })?;
    }

    context.block_on_threads(THREADS, async {
        precedence::raise_lease_thread().await;
        host::run_agent(context.data(), shutdown_signal()?).await
    })
}
