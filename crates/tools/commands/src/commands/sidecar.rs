//! `dujiang sidecar`: entry point of an application instance that is not built on the SDK.

use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::process::ExitStatus;

use dujiang_api::application::instances::{ENV_TEMPLATE, InstanceTemplate};
use dujiang_api::application::process::ProcessType;
use dujiang_service::lease_file::{LeaseFile, open_lock};
use dujiang_service::turn_file::TurnFile;
use dujiang_service::{files, layout, logging};
use dujiang_sidecar::{Launch, LocalVolume, Options, Sandbox, Singleton};
use dujiang_types::Failure;

use crate::context::{Context, shutdown_signal};

/// Run a program as an application instance (started by its agent)
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The program is described by the environment variable DUJIANG_TEMPLATE.

Example:
  dujiang sidecar --listen 127.0.11.1:9100 --identity application-hello.pem --bindings bindings.json")]
pub struct Args {
    /// Listen address for the gateway
    #[arg(long, value_name = "ADDR")]
    listen: Option<SocketAddr>,
    /// The kind of process to run: web, worker or command
    #[arg(long, value_name = "TYPE", default_value = "web")]
    process_type: ProcessType,
    /// The application's bindings; its settings are in the same directory
    #[arg(long, value_name = "FILE")]
    bindings: PathBuf,
    /// Start the program in this directory, which is emptied [default: the program runs in another container]
    #[arg(long, value_name = "DIR", requires = "uid")]
    workdir: Option<PathBuf>,
    /// The program's user ID, if this command runs as root
    #[arg(long)]
    uid: Option<u32>,
    /// Run the program only while this singleton lease is valid
    #[arg(long, value_name = "FILE")]
    lease: Option<PathBuf>,
    /// Start the program only after every other sidecar with this lock file has exited
    #[arg(long, value_name = "FILE")]
    exclusive_lock: Option<PathBuf>,
    /// Show this directory to the program at /volume
    #[arg(long, value_name = "DIR", requires = "uid")]
    volume: Option<PathBuf>,
    /// The lock file that delays the unmounting of the volume while the program runs
    #[arg(long, value_name = "FILE", requires = "volume")]
    volume_lock: Option<PathBuf>,
    /// Run the program as a member, whose local volume is in this directory
    #[arg(long, value_name = "DIR", requires = "uid")]
    member_dir: Option<PathBuf>,
    /// The number of the member's volume; in a Pod, run the program as a member
    #[arg(long, value_name = "NUMBER")]
    member_volume: Option<u32>,
    /// In a Pod, run the program as this singleton process, under a lease from the agent
    #[arg(
        long,
        value_name = "PROCESS",
        requires = "revision",
        conflicts_with = "workdir"
    )]
    singleton: Option<String>,
    /// The revision of the singleton
    #[arg(long, value_name = "NUMBER", requires = "singleton")]
    revision: Option<u64>,
    /// Has no effect; the Pods of version 0.2 pass this flag
    #[arg(long = "service-ports")]
    _service_ports: bool,
}

/// Runs the sidecar of an application instance. With `--workdir`, also starts the instance's program.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    logging::to_limited_stderr();
    logging::abort_on_panic();

    let _locks = acquire_locks(args)
        .map_err(|error| Failure::because("cannot start the program", &error))?;

    let template: InstanceTemplate =
        serde_json::from_str(&std::env::var(ENV_TEMPLATE).unwrap_or_default())
            .map_err(|error| Failure::because(format!("{ENV_TEMPLATE} is invalid"), &error))?;
    let member_volume = mount_member_volume(args, &template)
        .map_err(|error| Failure::because("cannot start the program", &error))?;

    let options = Options {
        listen: args.listen,
        process_type: args.process_type,
        identity: context.required_identity()?,
        bindings: args.bindings.clone(),
        launch: args.workdir.clone().map(|workdir| Launch {
            workdir,
            settings: files::parent(&args.bindings).to_owned(),
            sandbox: args.uid.map(|uid| Sandbox {
                uid,
                volume: args.volume.clone(),
                data: layout::root(context.data()).to_owned(),
            }),
        }),
        singleton: args
            .singleton
            .clone()
            .zip(args.revision)
            .map(|(process, revision)| Singleton { process, revision }),
        template,
        member_volume,
    };

    context.block_on(serve(options, drop))
}

fn mount_member_volume(
    args: &Args,
    template: &InstanceTemplate,
) -> io::Result<Option<LocalVolume>> {
    let Some((number, members)) = args.member_volume.zip(template.members.as_ref()) else {
        return Ok(None);
    };

    match args.member_dir.as_ref().zip(args.uid) {
        Some((dir, uid)) => LocalVolume::mount(dir, number, members.volume_mib, uid).map(Some),
        None => Ok(Some(LocalVolume::in_pod(number))),
    }
}

/// Waits until the program may start, and returns the locked files, which must stay open while the program runs.
fn acquire_locks(args: &Args) -> io::Result<(Option<TurnFile>, Option<File>)> {
    let turn = match &args.exclusive_lock {
        Some(path) => Some(TurnFile::open(path)?.wait()?),
        None => None,
    };

    let volume = args.volume_lock.as_deref().map(open_lock).transpose()?;
    if let Some(file) = &volume {
        file.lock_shared()?;
    }

    if let Some(path) = &args.lease {
        LeaseFile::open(path)?.hold()?;
    }
    Ok((turn, volume))
}

/// Runs a sidecar until a shutdown signal. If the sidecar starts the application's program, `on_start` gets the port on
/// which the program listens. If the program exits by itself, returns a silent failure that makes this process exit
/// with the same status.
pub(super) async fn serve(options: Options, on_start: impl FnOnce(u16)) -> Result<(), Failure> {
    let result =
        dujiang_sidecar::run(options, Box::new(on_start), Box::pin(shutdown_signal()?)).await;
    let Some(status) = result.map_err(|error| Failure::failed(error.to_string()))? else {
        return Ok(());
    };

    Err(exit_like(status))
}

/// Returns a silent `Failure` that makes the CLI exit with a program's exit code. If a signal killed the program, the
/// code is 128 plus the signal's number, as in a shell.
pub fn exit_like(status: ExitStatus) -> Failure {
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    Failure::silent(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1))
}
