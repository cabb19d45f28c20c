//! The sidecar, which connects an ordinary program to the platform.
//!
//! ```text
//! gateway ─► ingress ─► program ─┬─► database endpoint ─► the unit's primary
//!                                ├─► cache endpoint ────► the cache's server
//!                                ├─► bucket endpoint ───► the nearest S3 gateway
//!                                └─► egress ────────────► gateway ─► another application
//! ```
//!
//! The program sees only plain protocols on the loopback interface, and never a platform credential. The sidecar talks
//! only to the host's gateway, so it needs no control plane.

mod bucket;
mod cache;
mod context;
mod database;
mod egress;
mod health;
mod ingress;
mod metrics;
mod program;
mod sandbox;

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::process::ExitStatus;
use std::sync::Arc;

use dujiang_api::bindings::Ports;
use dujiang_api::instances::InstanceTemplate;
use dujiang_pki::Identity;
use futures_util::FutureExt as _;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::context::Context;
use crate::ingress::Upstream;
use crate::program::Program;
pub use crate::program::{Launch, Sandbox};

/// The sidecar's configuration.
#[derive(Debug, Clone)]
pub struct Options {
    /// The instance's address, on which gateways connect; `None` on a developer's machine.
    pub listen: Option<SocketAddr>,
    /// The application's certificate.
    pub identity: Identity,
    /// The file with the application's bindings.
    pub bindings: PathBuf,
    /// What the instance runs.
    pub template: InstanceTemplate,
    /// How to start the program; `None` in a Pod, where the kubelet does.
    pub launch: Option<Launch>,
}

/// Serves until `shutdown`, then drains requests and stops the program. Returns its status if it exits by itself.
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
    on_start: impl FnOnce(u16),
    shutdown: impl Future<Output = ()>,
) -> io::Result<Option<ExitStatus>> {
    let context = Arc::new(Context::new(options.identity, options.bindings)?);
    let sandbox = match &options.launch {
        Some(launch) => sandbox::create(launch, &options.template)?,
        None => None,
    };
    let network = sandbox
        .as_ref()
        .map(|sandbox| sandbox.network().clone())
        .unwrap_or_default();
    let shares_ports = options.launch.is_some() && !network.is_private();

    let bind = |port: u16| {
        let listener = network.listen(if shares_ports { 0 } else { port })?;
        listener
            .local_addr()
            .map(|address| (listener, address.port()))
    };
    let (databases, database) = bind(Ports::POD.database)?;
    let (caches, cache) = bind(Ports::POD.cache)?;
    let (buckets, bucket) = bind(Ports::POD.bucket)?;
    let (calls, services) = bind(Ports::POD.services)?;
    let port = if shares_ports {
        bind(0)?.1
    } else {
        Ports::POD.program
    };
    let mut endpoints = JoinSet::new();
    endpoints.spawn(context.clone().follow_routes());
    endpoints.spawn(database::serve(context.clone(), databases));
    endpoints.spawn(cache::serve(context.clone(), caches));
    endpoints.spawn(bucket::serve(context.clone(), buckets));
    endpoints.spawn(egress::serve(context.clone(), calls));

    let listener = match options.listen {
        Some(address) => Some(ingress::bind(&context, address).await?),
        None => None,
    };
    let ports = Ports {
        program: port,
        database,
        cache,
        services,
        bucket,
    };
    let mut program = options
        .launch
        .as_ref()
        .map(|launch| Program::start(&context, launch, sandbox, &options.template, ports))
        .transpose()?;
    on_start(port);
    let upstream = Upstream::new(
        context.clone(),
        network.clone(),
        port,
        &options.template,
        program.is_none(),
    );
    let (stop, mut stopping) = watch::channel(false);
    let serve = async {
        let Some(listener) = listener else {
            shutdown.await;
            return Ok(());
        };

        let outbox = database::relay_outbox(&context, &upstream, stopping.clone());
        let requests = ingress::serve(listener, upstream.clone(), async {
            drop(stopping.wait_for(|stop| *stop).await);
        });
        let stopped = async {
            tokio::select! {
                () = shutdown => {}
                error = upstream.monitor() => return Err(error),
            }
            stop.send_replace(true);
            Ok(())
        };
        tokio::try_join!(requests.map(Ok), outbox.map(Ok), stopped).map(drop)
    };
    let Some(program) = &mut program else {
        serve.await?;
        return Ok(None);
    };
    tokio::select! {
        status = program.wait() => return status.map(Some),
        result = serve => result?,
    }
    program.stop().await.map(|()| None)
}
