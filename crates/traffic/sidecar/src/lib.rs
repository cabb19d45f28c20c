//! The sidecar, which connects an ordinary program to the platform.
//!
//! ```text
//! gateway ─► ingress ─► program ─┬─► database endpoint ─► the unit's primary
//!                                ├─► cache endpoint ────► the cache's server
//!                                ├─► bucket endpoint ───► the nearest S3 gateway
//!                                ├─► OTLP endpoint ─────► the instance's log and metrics
//!                                ├─► service endpoints ─► the members of a service
//!                                ├─► Nacos endpoint ────► the routes and the configuration
//!                                └─► egress ────────────► another application's ingress, or the gateway
//! ```
//!
//! The program sees only plain protocols on the loopback interface, and never a platform credential. The sidecar gets
//! its routes from the host's gateway, so it needs no control plane.

mod bucket;
mod cache;
mod context;
mod database;
mod direct;
mod dubbo;
mod egress;
mod endpoints;
mod ingress;
mod member;
mod metrics;
mod nacos;
mod names;
mod otlp;
mod program;
mod registrations;
mod sandbox;
mod services;
mod session;

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::Duration;

use dujiang_api::application::instances::{InstanceTemplate, search_path};
use dujiang_api::application::paths::advice;
use dujiang_api::application::process::ProcessType;
use dujiang_api::bindings::POD_SETTINGS_DIR;
use dujiang_pki::Identity;
use dujiang_program::environment::Ports;
use dujiang_program::machine::InstanceNumber;
use dujiang_program::variables::Invocation;
use dujiang_service::sandbox::Network;
use futures_util::FutureExt as _;
use futures_util::future::select;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, timeout};

use crate::bucket::mount::BucketMount;
use crate::context::Context;
pub use crate::database::serve_database_proxy;
use crate::endpoints::Endpoints;
use crate::ingress::{Listeners, Upstream, VolumeSync};
pub use crate::member::LocalVolume;
use crate::member::{Member, MemberSetup, Scripts};
use crate::program::launcher::{self, LaunchedProgram};
use crate::program::pod_lease::PodLease;
pub use crate::program::pod_lease::Singleton;
pub use crate::program::{Launch, Sandbox};
use crate::program::{LocalProgram, Program};
use crate::session::{DumpKeeper, Sessions};

/// The least time that the program gets between SIGTERM and SIGKILL at shutdown, even if draining its requests has used
/// up the grace period.
const STOP_TIMEOUT_MIN: Duration = Duration::from_secs(3);

/// The settings with which a sidecar is started: its address, certificate and bindings, and the program that it serves.
#[derive(Debug, Clone)]
pub struct Options {
    /// The instance's address. For a web process, gateways connect to this address. For other process types, it only
    /// answers the kubelet's probes.
    pub listen: Option<SocketAddr>,
    /// The application's certificate and key, with which the sidecar authenticates in mutual TLS to gateways, databases
    /// and other sidecars.
    pub identity: Identity,
    /// The file with the application's bindings, which the agent writes: the addresses, keys and passwords that the
    /// sidecar needs to reach the gateway, the databases, the cache and the bucket.
    pub bindings: PathBuf,
    /// The type of the process. Only a web process receives requests.
    pub process_type: ProcessType,
    /// The description of the instance's program, such as its command, files, health probe and resource limits.
    pub template: InstanceTemplate,
    /// How to start the program; `None` in a Pod, where the program runs in another container.
    pub launch: Option<Launch>,
    /// The singleton that the Pod runs, if the sidecar runs in a singleton's Pod.
    pub singleton: Option<Singleton>,
    /// The mounted volume, if the program is a member of a clustered application.
    pub member_volume: Option<LocalVolume>,
}

/// Runs the sidecar until `shutdown`, then drains requests and stops the program. If the program exits by itself,
/// returns its exit status.
///
/// `on_start` receives the program's port.
pub fn run<'a>(
    options: Options,
    on_start: Box<dyn FnOnce(u16) + 'a>,
    shutdown: Pin<Box<dyn Future<Output = ()> + 'a>>,
) -> Pin<Box<dyn Future<Output = io::Result<Option<ExitStatus>>> + 'a>> {
    // A generic or `async` function is compiled in the calling crate, which release builds optimize less than this one.
    Box::pin(serve(options, on_start, shutdown))
}

async fn serve(
    options: Options,
    on_start: Box<dyn FnOnce(u16) + '_>,
    mut shutdown: Shutdown<'_>,
) -> io::Result<Option<ExitStatus>> {
    // The kubelet starts the program of an ordinary Pod. The program of a singleton or a member waits for its sidecar.
    let is_stateful = options.singleton.is_some() || options.member_volume.is_some();
    if options.launch.is_some() || !is_stateful {
        return supervise(options, None, on_start, shutdown).await;
    }

    let connection = tokio::select! {
        connection = launcher::Connection::wait() => connection,
        () = &mut shutdown => return Ok(None),
    };
    let Some(singleton) = options.singleton.clone() else {
        return supervise(options, Some((connection, None)), on_start, shutdown).await;
    };

    let mut tasks = JoinSet::new();
    let lease = PodLease::claim(&options.identity, singleton, &mut tasks).await?;
    let result = tokio::select! {
        biased;
        () = &mut shutdown => Ok(None),
        () = lease.acquired() => {
            let launcher = Some((connection, Some(lease.clone())));
            let stop = select(shutdown, Box::pin(lease.revoked())).map(drop);
            supervise(options, launcher, on_start, Box::pin(stop)).await
        }
    };

    lease.finish().await;
    result
}

/// Opens the endpoints, starts the program unless the kubelet does, and serves until `shutdown`. With `launcher`, the
/// program is started in the Pod's other container, and runs under the lease if there is one.
async fn supervise(
    options: Options,
    launcher: Option<(launcher::Connection, Option<PodLease>)>,
    on_start: Box<dyn FnOnce(u16) + '_>,
    shutdown: Shutdown<'_>,
) -> io::Result<Option<ExitStatus>> {
    let template = &options.template;
    let launch = options.launch.as_ref();
    let is_in_pod = launch.is_none();

    let mut context = Context::new(options.identity, options.bindings)?;
    context.relays_remote_outbox =
        template.singleton && launch.is_none_or(|launch| launch.sandbox.is_some());
    let context = Arc::new(context);

    let settings = launch.map_or(Path::new(POD_SETTINGS_DIR), |launch| &launch.settings);
    let setup = options
        .member_volume
        .map(|volume| MemberSetup::load(&context, template, settings.to_owned(), volume))
        .transpose()?;
    let number = sandbox::instance_number(launch)?;
    let machine = sandbox::machine(&context.name, number);
    let sandbox = match launch {
        Some(launch) => {
            let hosts = names::hosts(&context, template)?;
            sandbox::create(launch, template, setup.as_ref(), machine, hosts)?
        }
        None => None,
    };
    let network = sandbox
        .as_ref()
        .map_or_default(|sandbox| sandbox.network().clone());

    let mut endpoints = JoinSet::new();
    let ports = Endpoints {
        context: &context,
        template,
        network: &network,
        settings,
        launch,
    }
    .open(&mut endpoints)?;

    let listener = match options.listen {
        Some(address) if options.process_type == ProcessType::Web => {
            Some(ingress::bind(&context, address).await?)
        }
        Some(address) => {
            let probes = TcpListener::bind(address).await?;
            endpoints.spawn(context::accept(probes, |_| std::future::ready(())));
            None
        }
        None => None,
    };

    let start = Start {
        context: &context,
        settings,
        setup,
        number,
        template,
        ports: &ports,
        endpoints: &mut endpoints,
    };
    let (mut program, member) = match (launch, launcher) {
        (Some(launch), _) => start.on_host(launch, sandbox).await?,
        (None, Some((connection, lease))) => start.in_pod(connection, lease).await?,
        (None, None) => (None, None),
    };
    on_start(ports.program);

    let grace = options.template.grace_period();
    let Some(listener) = listener else {
        return serve_without_requests(&context, options.process_type, program, grace, shutdown)
            .await;
    };

    if let Some(member) = member
        && let Some(program) = program.take()
    {
        let listener = listener.without_bypasses();
        return member::serve(member, listener, program, grace, shutdown).await;
    }

    let volume = launch.and_then(|launch| launch.sandbox.as_ref()?.volume.as_deref());
    let upstream = Upstream::new(
        context.clone(),
        network.clone(),
        ports.program,
        &options.template,
        volume.map(VolumeSync::open).transpose()?,
        is_in_pod,
    );
    serve_requests(&context, listener, upstream, program, grace, shutdown).await
}

/// Everything that is prepared before the sidecar starts its program.
struct Start<'a> {
    context: &'a Context,
    /// The directory with the application's configuration and secrets.
    settings: &'a Path,
    /// The member that the program runs as, if the application has members.
    setup: Option<MemberSetup>,
    number: Option<InstanceNumber>,
    template: &'a InstanceTemplate,
    ports: &'a Ports,
    endpoints: &'a mut JoinSet<()>,
}

/// The program that the sidecar has started, and the member that the program runs as.
type Started = (Option<Program>, Option<Arc<Member>>);

impl Start<'_> {
    /// Starts the program as a child process, after the mount of its bucket and the endpoints of its peers.
    async fn on_host(
        mut self,
        launch: &Launch,
        mut sandbox: Option<dujiang_service::sandbox::Sandbox>,
    ) -> io::Result<Started> {
        let template = self.template;
        let mut invocation = self.invocation()?;
        if let Some(sandbox) = &sandbox {
            let mut defaults = match template.root_image.as_ref().and(template.release.as_ref()) {
                Some(release) => program::paths::image_variables(&release.dir(&launch.settings))?,
                None => [(
                    "PATH".to_owned(),
                    search_path(&sandbox.path(&launch.workdir)),
                )]
                .into(),
            };
            defaults.append(&mut invocation.env);
            invocation.env = defaults;
            if template.paths.is_some() {
                for (name, value) in program::paths::READ_ONLY_DEFAULTS {
                    let variable = invocation.env.entry(name.to_owned());
                    variable.or_insert_with(|| value.to_owned());
                }
            }
        }

        let uid = launch.sandbox.as_ref().map(|options| options.uid);
        let bucket_mount = template
            .bucket
            .is_some_and(|bucket| bucket.mount)
            .then(|| BucketMount::start(self.context, sandbox.as_mut().zip(uid), self.ports))
            .transpose()?;

        let sandbox = sandbox.map(Arc::new);
        if let Some(sandbox) = sandbox.clone() {
            // The shared volume is served by this runtime.
            spawn_blocking(move || sandbox.open_paths()).await??;
        }
        let member = match &sandbox {
            Some(sandbox) => {
                let scripts = Scripts::new(Some(Arc::clone(sandbox)), invocation.env.clone());
                self.prepare_member(sandbox.network().clone(), scripts)?
            }
            None => None,
        };

        let mut sessions = Sessions {
            sandbox: sandbox.as_ref().map_or_default(Arc::downgrade),
            variables: invocation.env.clone(),
            program: None,
            member_addresses: member.as_deref().map(Member::client_addresses),
        };
        if template.command.is_empty() {
            // The sandbox exists only for a session, and lasts until the agent stops this sidecar.
            Arc::new(sessions).listen(self.endpoints);
            self.endpoints.spawn(async move {
                let _held = (bucket_mount, sandbox);
                std::future::pending::<()>().await;
            });
            return Ok((None, None));
        }

        let has_sandbox = sandbox.is_some();
        let mut program =
            LocalProgram::start(launch, sandbox, bucket_mount, &template.command, invocation)?;
        if has_sandbox {
            sessions.program = program.id().filter(|_| member.is_none());
            let sessions = Arc::new(sessions);
            sessions.listen(self.endpoints);

            program.dumps = template.dumps_heap().then(|| DumpKeeper {
                sessions,
                dir: launch.settings.clone(),
                memory_mib: template.memory_mib,
            });
            if let Some(dumps) = program.dumps.clone() {
                self.endpoints.spawn(dumps.watch());
            }
        }
        Ok((Some(Program::Local(Box::new(program))), member))
    }

    /// Starts the program in the Pod's other container, after the endpoints of its peers.
    async fn in_pod(
        mut self,
        connection: launcher::Connection,
        lease: Option<PodLease>,
    ) -> io::Result<Started> {
        let invocation = self.invocation()?;
        let scripts = Scripts::new(None, invocation.env.clone());
        let member = self.prepare_member(Network::default(), scripts)?;

        let program =
            LaunchedProgram::start(connection, lease, &self.template.command, invocation).await?;
        Ok((Some(Program::Launched(program)), member))
    }

    fn invocation(&self) -> io::Result<Invocation> {
        let own = self.setup.as_ref().map(MemberSetup::variables);
        let own = own.or_else(|| self.number.map(InstanceNumber::variables));
        program::invocation(self.context, self.settings, self.template, self.ports, own)
    }

    fn prepare_member(
        &mut self,
        network: Network,
        scripts: Scripts,
    ) -> io::Result<Option<Arc<Member>>> {
        let Some(setup) = self.setup.take() else {
            return Ok(None);
        };

        let member = Arc::new(setup.into_member(network, scripts)?);
        member::prepare(&member, self.endpoints)?;
        Ok(Some(member))
    }
}

type Shutdown<'a> = Pin<Box<dyn Future<Output = ()> + 'a>>;

/// Resolves when the program exits. Never resolves if the kubelet has started the program.
async fn exited(program: Option<&mut Program>) -> io::Result<Option<ExitStatus>> {
    match program {
        Some(program) => program.wait().await.map(Some),
        None => std::future::pending().await,
    }
}

/// Supervises a program that receives no requests. At shutdown the program gets SIGTERM immediately, and keeps its
/// endpoints until it has exited.
async fn serve_without_requests(
    context: &Context,
    process_type: ProcessType,
    mut program: Option<Program>,
    grace: Duration,
    shutdown: Shutdown<'_>,
) -> io::Result<Option<ExitStatus>> {
    let (stop, stopping) = watch::channel(process_type != ProcessType::Worker);
    let mut outbox = Box::pin(database::relay_outbox(context, None, stopping));
    let supervise = async {
        tokio::select! {
            status = exited(program.as_mut()) => {
                // A command has no status in which its refused writes could appear.
                let refused = program.as_ref().map_or_default(Program::refused_writes);
                if process_type == ProcessType::Command && !refused.is_empty() {
                    tracing::error!(reason = %advice(&refused), "a write was refused");
                }
                return status;
            }
            () = shutdown => {}
        }

        if let Some(program) = &mut program {
            program.stop(grace).await?;

            // Status 0 would report an interrupted command as a success.
            if process_type == ProcessType::Command {
                return Err(io::Error::other("the command was interrupted"));
            }
        }
        Ok(None)
    };

    let result = tokio::select! {
        result = supervise => result,
        () = &mut outbox, if process_type == ProcessType::Worker => return Ok(None),
    };

    // An unfinished delivery is repeated by the next relay.
    stop.send_replace(true);
    let _ = timeout(STOP_TIMEOUT_MIN, outbox).await;
    result
}

/// Supervises a web process. At shutdown the requests in flight finish before the program gets SIGTERM, because many
/// servers exit on that signal without waiting for their requests.
async fn serve_requests(
    context: &Context,
    listener: Listeners,
    upstream: Upstream,
    mut program: Option<Program>,
    grace: Duration,
    shutdown: Shutdown<'_>,
) -> io::Result<Option<ExitStatus>> {
    let is_run_by_kubelet = program.is_none();
    let (stop, stopping) = watch::channel(false);
    let serve = async {
        let outbox = database::relay_outbox(context, Some(&upstream), stopping.clone());
        let requests = ingress::serve(listener, upstream.clone(), grace, stopping);
        let stopped = async {
            tokio::select! {
                () = shutdown => {}
                error = ingress::monitor(&upstream, is_run_by_kubelet) => return Err(error),
            }
            stop.send_replace(true);
            Ok(Instant::now())
        };
        tokio::try_join!(requests.map(Ok), outbox.map(Ok), stopped).map(|(.., since)| since)
    };
    let stopping_since = tokio::select! {
        status = exited(program.as_mut()) => return status,
        result = serve => result?,
    };

    if let Some(program) = &mut program {
        let remaining = grace.saturating_sub(stopping_since.elapsed());
        program.stop(remaining.max(STOP_TIMEOUT_MIN)).await?;
    }
    Ok(None)
}
