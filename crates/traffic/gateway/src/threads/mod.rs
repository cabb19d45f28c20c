//! Spawns the gateway's threads and reports their exit.

pub(crate) mod affinity;

use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::mpsc::Sender;
use std::thread::JoinHandle;

use dujiang_pki::{Acceptor, CertificateReloader, TlsListener};
use dujiang_service::shutdown_signal;
use tokio::runtime::{Builder, LocalOptions};
use tokio::sync::watch;

use crate::admin::metrics::Metrics;
use crate::control::link::ControlLink;
use crate::control::readiness::Readiness;
use crate::error::Error;
use crate::{accept, admin, worker};

/// A reason for the gateway to shut down: a termination signal, or the exit of one of its threads.
pub(crate) enum Event {
    Signal(io::Result<()>),
    /// The named thread returned or panicked.
    ThreadExited(String),
}

/// A guard that each gateway thread holds. When it is dropped, also after a panic, it reports the thread's exit, so
/// that the gateway shuts down.
struct ExitGuard {
    name: String,
    events: Sender<Event>,
}

impl Drop for ExitGuard {
    fn drop(&mut self) {
        // The receiver is gone after shutdown.
        let _ = self
            .events
            .send(Event::ThreadExited(std::mem::take(&mut self.name)));
    }
}

/// Spawns a named gateway thread that runs `work`. When the thread returns or panics, it sends [`Event::ThreadExited`]
/// to `events`, so that the gateway can shut down.
pub(crate) fn spawn(
    name: &str,
    events: &Sender<Event>,
    work: impl FnOnce() + Send + 'static,
) -> Result<JoinHandle<()>, Error> {
    let guard = ExitGuard {
        name: name.to_owned(),
        events: events.clone(),
    };
    let builder = std::thread::Builder::new().name(name.to_owned());
    let started = builder.spawn(move || {
        let _guard = guard;
        work();
    });

    started.map_err(|source| Error::Thread {
        name: name.to_owned(),
        source,
    })
}

/// Spawns a worker thread that serves requests on the given client and mesh listeners, with its own async runtime. Pins
/// the thread to a CPU core if `config` names one.
pub(crate) fn worker(
    config: worker::WorkerConfig,
    listeners: accept::Listeners,
    events: &Sender<Event>,
) -> Result<JoinHandle<()>, Error> {
    let name = format!("gateway-{}", config.number);
    let thread = name.clone();
    spawn(&name, events, move || {
        if let Some(core) = config.core {
            affinity::pin_current_thread(core);
        }

        let runtime = Builder::new_current_thread()
            .enable_all()
            .build_local(LocalOptions::default());
        if let Err(error) =
            runtime.and_then(|runtime| runtime.block_on(accept::run(config, listeners)))
        {
            tracing::error!(thread, %error, "worker failed");
        }
    })
}

/// Loads the cached routing table, and spawns the gateway's background thread. That thread talks to the control plane,
/// probes instances, reloads certificates and serves the admin listener.
pub(crate) fn background(
    link: Arc<ControlLink>,
    (admin, acceptor): (TcpListener, Acceptor),
    (metrics, readiness): (Arc<Metrics>, Arc<Readiness>),
    certificates: CertificateReloader,
    mut stopped: watch::Receiver<bool>,
    events: &Sender<Event>,
) -> Result<JoinHandle<()>, Error> {
    let name = "gateway-link";
    let failed = |source| Error::Thread {
        name: name.to_owned(),
        source,
    };
    let runtime = Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(failed)?;

    let admin = {
        let _entered = runtime.enter();
        link.start_from_cache();
        tokio::net::TcpListener::from_std(admin).map_err(failed)?
    };
    spawn(name, events, move || {
        runtime.block_on(async {
            tokio::spawn(link.clone().watch());
            tokio::spawn(link.clone().report_to_all());
            tokio::spawn(link.clone().follow_certificates());
            tokio::spawn(readiness.clone().run(link.clone()));
            tokio::spawn(certificates.run());
            tokio::spawn(admin::serve(
                TlsListener::mutual(admin, acceptor),
                metrics,
                readiness,
                link.certificates.clone(),
            ));

            let _ = stopped.wait_for(|stopped| *stopped).await; // a closed channel also means shutdown
            drop(link); // workers exit when the link's table sender is dropped
        });
    })
}

/// Spawns a thread that runs one server until shutdown, such as the DNS server. That server and the HTTP traffic then
/// cannot delay each other.
pub(crate) fn server<F: Future<Output = ()>>(
    name: &str,
    run: impl FnOnce() -> F + Send + 'static,
    mut stopped: watch::Receiver<bool>,
    events: &Sender<Event>,
) -> Result<JoinHandle<()>, Error> {
    let failed = |source| Error::Thread {
        name: name.to_owned(),
        source,
    };
    let runtime = Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(failed)?;

    spawn(name, events, move || {
        runtime.block_on(async {
            tokio::select! {
                () = run() => {}
                _ = stopped.wait_for(|stopped| *stopped) => {}
            }
            // Exit only at shutdown; an earlier exit would stop the gateway.
            let _ = stopped.wait_for(|stopped| *stopped).await;
        });
    })
}

/// Blocks until SIGTERM or SIGINT.
pub(crate) fn wait_for_signal() -> io::Result<()> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        shutdown_signal()?.await;
        Ok(())
    })
}
