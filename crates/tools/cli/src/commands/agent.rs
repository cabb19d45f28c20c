//! `dujiang agent`: entry point of the host agent.

use std::net::IpAddr;
use std::path::PathBuf;

use dujiang_agent::Options;
use dujiang_api::DcId;
use dujiang_install::{Failure, host};
use dujiang_service::logging;

use crate::argument_error::ArgumentError;
use crate::context::{Context, shutdown_signal};

/// Two threads, so that write probes continue while another task blocks on disk I/O. Leases have a third.
const THREADS: usize = 2;

/// Run a host's agent (started by systemd or by `up`)
#[derive(Debug, clap::Args)]
#[command(after_help = "\
SIGTERM shuts the host down gracefully: gateway and applications first, then databases.

Examples:
  dujiang agent --data /var/lib/dujiang
  dujiang agent --dc chengdu-1 --control https://127.0.1.1:7000 --identity agent.pem")]
pub struct Args {
    /// The data center [default: all settings come from `dujiang init` or `dujiang join`]
    #[arg(long)]
    dc: Option<DcId>,
    /// An etcd member's data center and address; repeat for each member. The agent runs the local one
    #[arg(long = "member", value_name = "DC=IP", value_parser = parse_member, requires = "dc")]
    members: Vec<(DcId, IpAddr)>,
    /// PEM file with the console's TLS certificate, chain and key
    #[arg(long, value_name = "FILE", requires = "members")]
    console_certificate: Option<PathBuf>,
    /// Run as a witness: only the etcd member
    #[arg(long, requires = "members")]
    witness: bool,
}

pub(super) fn parse_member(text: &str) -> Result<(DcId, IpAddr), ArgumentError> {
    let (dc, host) = text.split_once('=').ok_or(ArgumentError::Member)?;
    Ok((
        DcId::new(dc)?,
        host.parse().map_err(|error| ArgumentError::Address {
            host: host.to_owned(),
            error,
        })?,
    ))
}

/// Runs the command.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    logging::to_stderr();
    logging::abort_on_panic();

    let Some(dc) = args.dc.clone() else {
        return context.block_on_threads(THREADS, async {
            host::run_agent(context.data(), shutdown_signal()?).await
        });
    };

    let control = context.required_controls()?;
    let identity = context.required_identity()?;
    let options = Options::new(dc, control, context.data().to_owned(), identity);
    let mut options = options
        .map_err(|error| Failure::because("cannot locate the current executable", &error))?;
    options.members = args.members.iter().cloned().collect();
    options
        .console_certificate
        .clone_from(&args.console_certificate);

    context.block_on_threads(THREADS, async {
        let shutdown = shutdown_signal()?;
        let result = if args.witness {
            dujiang_agent::witness(options, shutdown).await
        } else {
            dujiang_agent::run(options, shutdown).await
        };
        result.map_err(|error| Failure::because("the agent failed", &error))
    })
}
