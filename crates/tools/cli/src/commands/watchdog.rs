//! `dujiang watchdog`: runs a server of the object store, which the kernel kills after a stall.

use std::io;
use std::net::{SocketAddr, TcpStream};
use std::process::ExitStatus;
use std::time::Duration;

use dujiang_api::storage::replicated_volume::STALL_MS_MAX;
use dujiang_commands::commands::sidecar::exit_like;
use dujiang_commands::context::{Context, shutdown_signal};
use dujiang_service::clock::boottime_ms;
use dujiang_service::process::is_stopped;
use dujiang_service::watchdog;
use dujiang_types::Failure;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Run a server that must not resume after a stall (started by its agent)
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  dujiang watchdog --requires 127.0.11.1:7401 -- weed filer")]
pub struct Args {
    /// Also count the server as stalled while this address refuses connections
    #[arg(long, value_name = "ADDR")]
    requires: Option<SocketAddr>,
    /// The server's program and arguments
    #[arg(last = true, required = true)]
    command: Vec<String>,
}

/// Runs the server, forwards a shutdown signal to the server, and exits with the server's status.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    context.block_on(async {
        let status = supervise(args, shutdown_signal()?).await;
        Err(exit_like(status.map_err(|error| {
            Failure::because("cannot run the server", &error)
        })?))
    })
}

async fn supervise(args: &Args, shutdown: impl Future<Output = ()>) -> io::Result<ExitStatus> {
    let mut server = watchdog::child_command(&args.command[0])
        .args(&args.command[1..])
        .spawn()?;
    let pid = server.id().ok_or(io::ErrorKind::NotFound)?.cast_signed();
    let requires = args.requires;

    watchdog::arm(boottime_ms() + STALL_MS_MAX, move || {
        let deadline_ms = boottime_ms() + STALL_MS_MAX;
        let can_proceed = requires
            .is_none_or(|address| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).is_ok());
        (can_proceed && !is_stopped(pid)).then_some(deadline_ms)
    })?;

    tokio::select! {
        status = server.wait() => return status,
        () = shutdown => kill(Pid::from_raw(pid), Signal::SIGTERM)?,
    }
    server.wait().await
}
