//! `dujiang agent`: entry point of the host agent.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use dujiang_agent::Options;
use dujiang_api::DcId;
use dujiang_devcluster::Failure;
use dujiang_pki::Identity;
use dujiang_service::logging;

use crate::context::{Context, shutdown_signal};
use crate::token;

/// Two threads, so that lease renewal continues while another task blocks on disk I/O.
const THREADS: usize = 2;

/// Run a data center's agent (started by `up`)
#[derive(Debug, clap::Args)]
#[command(after_help = "\
SIGTERM shuts the data center down gracefully: gateway and applications first, then databases.

A new host joins with a single-use token, passed as a file so that it does not appear in the process list.
An agent that already has a valid certificate does not use the token.

Examples:
  dujiang agent --dc chengdu-1 --control https://127.0.1.1:7000 --data /var/lib/dujiang \\
    --identity /var/lib/dujiang/dc/chengdu-1/identity/agent.pem
  dujiang agent --dc chengdu-1 --control https://127.0.1.1:7000 --join /root/chengdu-1.token")]
pub struct Args {
    /// The data center
    #[arg(long)]
    dc: DcId,
    /// An etcd member's data center and address; repeat for each member. The agent runs the local one
    #[arg(long = "member", value_name = "DC=IP", value_parser = parse_member)]
    members: Vec<(DcId, IpAddr)>,
    /// PEM file with the console's TLS certificate, chain and key
    #[arg(long, value_name = "FILE", requires = "members")]
    console_certificate: Option<PathBuf>,
    /// File with a join token from `dujiang token create`
    #[arg(long, value_name = "FILE")]
    join: Option<PathBuf>,
    /// Run as a witness: only the etcd member
    #[arg(long, requires = "members")]
    witness: bool,
}

pub(super) fn parse_member(text: &str) -> Result<(DcId, IpAddr), String> {
    let (dc, host) = text.split_once('=').ok_or("expected DC=IP")?;
    Ok((DcId::new(dc).map_err(|e| e.to_string())?, host.parse().map_err(|e| format!("{host}: {e}"))?))
}

/// Runs the command.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    logging::to_stderr();
    logging::abort_on_panic();
    let control = context.required_controls()?;
    let identity = match &args.join {
        Some(file) => join(file, &args.dc, &control, context)?,
        None => context.required_identity()?,
    };
    let options = Options::new(args.dc.clone(), control, context.data().to_owned(), identity);
    let mut options = options.map_err(|e| Failure::because("cannot locate the current executable", &e))?;
    options.members = args.members.iter().cloned().collect();
    options.console_certificate.clone_from(&args.console_certificate);
    context.block_on_threads(THREADS, async {
        let shutdown = shutdown_signal()?;
        let result = if args.witness {
            dujiang_agent::witness(options, shutdown).await
        } else {
            dujiang_agent::run(options, shutdown).await
        };
        result.map_err(|e| Failure::because("the agent failed", &e))
    })
}

/// Returns the existing identity if it is valid; otherwise redeems the join token for one.
fn join(file: &Path, dc: &DcId, control: &[String], context: &Context) -> Result<Identity, Failure> {
    let token = token::read(file)?;
    let identity_file = context
        .identity()
        .map_or_else(|| dujiang_agent::identity_file(context.data(), dc, &token), Path::to_path_buf);
    if let Ok(identity) = Identity::from_file(&identity_file)
        && identity.not_after() > SystemTime::now()
    {
        tracing::info!(identity = %identity.name(), "the certificate is still valid; ignoring the join token");
        return Ok(identity);
    }
    context.block_on(async {
        dujiang_agent::join(&token, dc, control, context.data(), &identity_file)
            .await
            .map_err(|error| Failure::because("cannot join the platform", &error))
    })?;
    Identity::from_file(&identity_file).map_err(|error| Failure::because("cannot load the identity", &error))
}
