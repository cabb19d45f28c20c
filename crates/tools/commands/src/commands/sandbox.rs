//! `dujiang sandbox`: supervises a sandboxed program that has no sidecar, such as an instance on the SDK.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;

use dujiang_service::sandbox::{Budget, Sandbox, Spec, broker, read_policy};
use dujiang_service::{layout, logging, shutdown_signal};
use dujiang_types::Failure;
use dujiang_types::isolation::ENV_VARIABLES;

use super::sidecar::exit_like;
use crate::context::Context;

/// Run a program in a sandbox (started by an agent)
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The program's environment is the JSON object in DUJIANG_VARIABLES.

Example:
  dujiang sandbox --spec JSON -- id")]
pub struct Args {
    /// The sandbox's user, mounts and limits
    #[arg(long, value_name = "JSON")]
    spec: String,
    /// The file that says what the program may connect to [default: nothing]
    #[arg(long, value_name = "FILE")]
    policy: Option<PathBuf>,
    /// The address of the host on which a program on the SDK may listen
    #[arg(long, value_name = "ADDR", requires = "policy")]
    listen: Option<SocketAddr>,
    /// The program and its arguments
    #[arg(last = true, required = true)]
    command: Vec<String>,
}

/// Runs a program in a sandbox, and exits with the program's status.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    logging::to_limited_stderr();
    logging::abort_on_panic();

    let status = context.block_on(async {
        supervise(args, layout::root(context.data()))
            .await
            .map_err(|error| Failure::failed(error.to_string()))
    })?;
    if status.success() {
        Ok(())
    } else {
        Err(exit_like(status))
    }
}

/// Creates the sandbox, starts the program in it, and waits for the program's exit status. SIGTERM is forwarded to the
/// program. If the program ignores the signal, the agent kills this process, and the program dies too.
async fn supervise(args: &Args, data: &Path) -> io::Result<ExitStatus> {
    let shutdown = shutdown_signal()?;
    let (program, arguments) = args
        .command
        .split_first()
        .ok_or(io::ErrorKind::InvalidInput)?;
    let mut variables: BTreeMap<String, String> = match std::env::var(ENV_VARIABLES) {
        Ok(text) => serde_json::from_str(&text)?,
        Err(_) => BTreeMap::new(),
    };

    let mut spec: Spec = serde_json::from_str(&args.spec)?;
    spec.hidden.push(data.to_owned());
    spec.budget = Budget::from_env();
    if let Some(policy) = &args.policy {
        let policy = read_policy(policy)?;
        spec.is_required |= policy.is_required;
        spec.refuses_scan = policy.refuses_scan;
    }
    let sandbox = Sandbox::create(spec)?;
    sandbox.confine_supervisor()?;
    sandbox.follow(args.policy.as_deref())?;

    if let Some((address, policy)) = args.listen.zip(args.policy.clone())
        && sandbox.network().is_private()
    {
        broker::start(sandbox.network(), address, policy)?;
        variables.insert(broker::ENV_BROKER.to_owned(), "1".to_owned());
    }

    let mut command = tokio::process::Command::from(sandbox.command(program, &variables));
    let _output = sandbox.relay_output(command.as_std_mut())?;
    let mut child = command.args(arguments).spawn()?;
    tokio::select! {
        status = child.wait() => return status,
        () = shutdown => {}
    }

    if let Some(pid) = child.id() {
        sandbox.terminate(pid);
    }
    child.wait().await
}
