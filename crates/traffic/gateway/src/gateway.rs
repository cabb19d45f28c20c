//! Gateway lifecycle: binds the listeners, starts the threads and shuts them down.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, mpsc};
use std::thread::JoinHandle;

use dujiang_client::Client;
use dujiang_pki::{Acceptor, AllowedPeers, CertificateReloader, Connector, Identity, Role};
use dujiang_routing::CompiledTable;
use dujiang_service::files;
use dujiang_types::Revision;
use tokio::sync::watch;

use crate::accept::Listeners;
use crate::admin::metrics::Metrics;
use crate::control::certificates::ApplicationCertificates;
use crate::control::link::ControlLink;
use crate::control::readiness::Readiness;
use crate::error::Error;
use crate::limits::CONNECT_MAX;
use crate::options::{AccessLog, Options};
use crate::published::{PublishedCounts, PublishedPorts};
use crate::telemetry::access_log::{self, AccessLogQueue};
use crate::telemetry::calls::Edges;
use crate::telemetry::canary::CanaryCounts;
use crate::telemetry::response_journal::{self, JournalQueue};
use crate::telemetry::stats::Counts;
use crate::threads::{self, Event, affinity};
use crate::throttle::policies::Policies;
use crate::upstream::direct::DirectCalls;
use crate::upstream::health::HealthRegistry;
use crate::worker::{self, TlsConfig};
use crate::{dns, listen};

/// A running gateway. Dropping it stops it, as [`stop`](Self::stop) does.
pub struct Gateway {
    addresses: Addresses,
    counts: Arc<Counts>,
    stop: watch::Sender<bool>,
    threads: Vec<JoinHandle<()>>,
    event_tx: mpsc::Sender<Event>,
    event_rx: mpsc::Receiver<Event>,
}

/// The addresses on which a running gateway listens, with the actual ports where port 0 was requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Addresses {
    /// The address on which clients connect.
    pub clients: SocketAddr,
    /// The address on which other gateways connect. For a DMZ gateway, this is the mesh address of its host's gateway.
    pub mesh: SocketAddr,
    /// The address for health checks and metrics.
    pub admin: SocketAddr,
}

/// The bound listeners of a starting gateway: the listeners of each worker thread, and one admin listener.
struct Sockets {
    workers: Vec<Listeners>,
    admin: TcpListener,
    addresses: Addresses,
}

impl Sockets {
    fn open(options: &Options, threads: usize) -> Result<Self, Error> {
        let (admin, admin_address) = listen::exclusive(options.admin)?;
        let (clients, clients_address) = listen::shared(options.listen, threads)?;
        let (mesh, mesh_address) = match options.host_gateway {
            Some(host_gateway) => (Vec::new(), host_gateway.mesh),
            None => listen::shared(options.mesh, threads)?,
        };
        let addresses = Addresses {
            clients: clients_address,
            mesh: mesh_address,
            admin: admin_address,
        };

        let mut ipv6 = listen_on_ipv6(options, clients_address.port(), threads)?.into_iter();
        let mut mesh = mesh.into_iter();
        let workers = clients.into_iter().map(|first| Listeners {
            clients: std::iter::once(first).chain(ipv6.next()).collect(),
            mesh: mesh.next(),
        });

        Ok(Self {
            workers: workers.collect(),
            admin,
            addresses,
        })
    }
}

/// Binds one listener per thread on the host's IPv6 address, if it has one.
///
/// A host whose kernel has no IPv6 keeps serving its IPv4 clients: its agent does not find the address, so DNS does not
/// announce the address, and the status has a warning. A port conflict is an error, as for IPv4, because DNS would send
/// clients to the other process.
fn listen_on_ipv6(options: &Options, port: u16, threads: usize) -> Result<Vec<TcpListener>, Error> {
    let Some(address) = options.listen_ipv6 else {
        return Ok(Vec::new());
    };

    match listen::shared(SocketAddr::from((address, port)), threads) {
        Ok((listeners, _)) => Ok(listeners),
        Err(Error::Listen { source, .. }) if source.kind() != ErrorKind::AddrInUse => {
            tracing::error!(error = %source, "cannot listen on the host's IPv6 address");
            Ok(Vec::new())
        }
        Err(error) => Err(error),
    }
}

impl Gateway {
    /// Starts a gateway in background threads, and returns once it listens. With a cached routing table, the gateway
    /// serves at once, before it reaches the control plane.
    pub fn start(options: Options) -> Result<Self, Error> {
        let threads = options.threads.max(1);
        let sockets = Sockets::open(&options, threads)?;
        let (stop, stopped) = watch::channel(false);
        let (event_tx, event_rx) = mpsc::channel();
        let counts = Arc::new(Counts::new(threads));
        let health = Arc::new(HealthRegistry::default());
        let canaries = Arc::<CanaryCounts>::default();
        let policies = Arc::<Policies>::default();
        let (table, table_rx) = watch::channel(None);
        let (dns_table, dns_table_rx) = watch::channel(None);

        // If a later step fails, dropping `gateway` stops the threads already started.
        let mut gateway = Self {
            addresses: sockets.addresses,
            counts,
            stop,
            threads: Vec::new(),
            event_tx,
            event_rx,
        };

        let log = gateway.start_log(&options.access_log, threads)?;
        let certificates = CertificateReloader::open(&options.certificates)?;
        let peers = tls_config(&options, &certificates)?;

        let admin = Acceptor::new(
            &options.identity,
            AllowedPeers::any().or(AllowedPeers::roles(&[Role::DmzGateway])),
        )?;
        let gateways = http_client(&options.identity, AllowedPeers::roles(&[Role::Gateway]))?;
        let journal = gateway.start_journal(options.response_journal.as_deref(), threads)?;
        let edges = Arc::<Edges>::default();
        let link = Arc::new(ControlLink {
            certificates: Arc::new(ApplicationCertificates::new(certificates.acceptor())),
            direct: DirectCalls::new(&table_rx, &gateway.counts, &edges),
            control: Client::new(&options.control, &options.identity)?,
            probe: http_client(&options.identity, expect_instances(&options.identity))?,
            table,
            in_use: Mutex::default(),
            dns_table,
            counts: gateway.counts.clone(),
            health: health.clone(),
            canaries: canaries.clone(),
            policies: policies.clone(),
            host: options.host.clone(),
            cache: options.cache.clone(),
            host_dir: options.host_dir.clone(),
            host_gateway: options.host_gateway,
            gateways: gateways.clone(),
        });

        let readiness = Arc::new(Readiness::new(table_rx.clone()));
        let metrics = Arc::new(Metrics {
            counts: gateway.counts.clone(),
            policies: policies.clone(),
            edges: edges.clone(),
            canaries: canaries.clone(),
            health: health.clone(),
            sm_tls: options.sm_tls.clone(),
            table: table_rx.clone(),
            published: gateway.start_published_ports(&options, table_rx.clone())?,
        });

        let server = dns::Server {
            local_host: options.host,
            host: options.listen.ip(),
            dns_table: dns_table_rx,
            client: gateways,
        };
        gateway.start_server("gateway-dns", || dns::run(server))?;

        let background = threads::background(
            link,
            (sockets.admin, admin),
            (metrics, readiness.clone()),
            certificates,
            stopped.clone(),
            &gateway.event_tx,
        )?;
        gateway.threads.push(background);

        let cores = affinity::assign_cores(threads);
        for (number, listeners) in sockets.workers.into_iter().enumerate() {
            let config = worker::WorkerConfig {
                number,
                threads,
                core: cores.get(number).copied(),
                limits: options.limits.clone(),
                tls: peers.clone(),
                is_dmz: options.host_gateway.is_some(),
                spool_dir: files::parent(&options.cache).to_owned(),
                table: table_rx.clone(),
                stop: stopped.clone(),
                counts: gateway.counts.clone(),
                edges: edges.clone(),
                canaries: canaries.clone(),
                health: health.clone(),
                readiness: readiness.clone(),
                policies: policies.clone(),
                log: log.clone(),
                journal: journal.clone(),
            };
            let worker = threads::worker(config, listeners, &gateway.event_tx)?;
            gateway.threads.push(worker);
        }

        tracing::info!(addresses = ?gateway.addresses, threads, "gateway listening");
        Ok(gateway)
    }

    fn start_server<F: Future<Output = ()>>(
        &mut self,
        name: &str,
        run: impl FnOnce() -> F + Send + 'static,
    ) -> Result<(), Error> {
        let thread = threads::server(name, run, self.stop.subscribe(), &self.event_tx)?;
        self.threads.push(thread);
        Ok(())
    }

    /// Starts the thread that serves the published TCP ports, and returns its counters. A DMZ gateway publishes no port.
    fn start_published_ports(
        &mut self,
        options: &Options,
        table: watch::Receiver<Option<Arc<CompiledTable>>>,
    ) -> Result<Arc<PublishedCounts>, Error> {
        let counts = Arc::<PublishedCounts>::default();
        if options.host_gateway.is_none() {
            let ports = PublishedPorts::new(options, Arc::clone(&counts));
            self.start_server("gateway-tcp", || ports.run(table))?;
        }

        Ok(counts)
    }

    fn start_log(
        &mut self,
        log: &AccessLog,
        threads: usize,
    ) -> Result<Option<AccessLogQueue>, Error> {
        let result = access_log::open(log, threads).map_err(|source| {
            let path = if let AccessLog::File(path) = log {
                path.clone()
            } else {
                PathBuf::from("/dev/stdout")
            };
            Error::AccessLog { path, source }
        })?;
        let Some((queue, write)) = result else {
            return Ok(None);
        };

        self.threads
            .push(threads::spawn("gateway-log", &self.event_tx, write)?);
        Ok(Some(queue))
    }

    fn start_journal(
        &mut self,
        path: Option<&Path>,
        threads: usize,
    ) -> Result<Option<JournalQueue>, Error> {
        let Some(path) = path else { return Ok(None) };
        let result = response_journal::open(path, threads);
        let (queue, write) = result.map_err(|source| Error::ResponseJournal {
            path: path.to_owned(),
            source,
        })?;
        self.threads
            .push(threads::spawn("gateway-journal", &self.event_tx, write)?);

        Ok(Some(queue))
    }

    /// The addresses on which the gateway listens, with the actual ports where port 0 was requested.
    pub fn addresses(&self) -> Addresses {
        self.addresses
    }

    /// Oldest routing table version in use by any worker; 0 before the first table.
    pub fn table_version(&self) -> Revision {
        self.counts.adopted_by_all()
    }

    /// Shuts the gateway down gracefully: stops accepting connections, waits a limited time for the requests in flight,
    /// and blocks until all threads have ended.
    pub fn stop(mut self) {
        self.shut_down();
    }

    fn shut_down(&mut self) {
        self.stop.send_replace(true);
        // Join workers first: the writer threads exit only when the workers have dropped their queues.
        for thread in self.threads.drain(..).rev() {
            if thread.join().is_err() {
                tracing::error!("a thread of the gateway panicked");
            }
        }
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        self.shut_down();
    }
}

/// Runs a gateway until SIGTERM or SIGINT, then shuts down gracefully. Fails if startup fails or any thread
/// exits, so that the supervisor restarts the process.
pub fn run(options: Options) -> Result<(), Error> {
    let gateway = Gateway::start(options)?;
    let name = "gateway-signals";
    let event_tx = gateway.event_tx.clone();

    // A detached thread waits for signals, so this works both inside and outside a runtime.
    threads::spawn(name, &gateway.event_tx, move || {
        let _ = event_tx.send(Event::Signal(threads::wait_for_signal())); // fails only after shutdown
    })?;

    let result = match gateway.event_rx.recv() {
        Ok(Event::Signal(Ok(()))) => {
            tracing::info!("gateway stopping");
            Ok(())
        }
        Ok(Event::Signal(Err(source))) => Err(Error::Thread {
            name: name.to_owned(),
            source,
        }),
        Ok(Event::ThreadExited(name)) => Err(Error::Stopped { name }),
        Err(mpsc::RecvError) => Err(Error::Stopped {
            name: name.to_owned(),
        }),
    };

    gateway.stop();
    result
}

fn tls_config(options: &Options, certificates: &CertificateReloader) -> Result<TlsConfig, Error> {
    let identity = &options.identity;
    let mesh_peers =
        AllowedPeers::roles(&[Role::Gateway, Role::DmzGateway]).or(expect_instances(identity));

    Ok(TlsConfig {
        clients: (!options.certificates.is_empty()).then(|| certificates.acceptor().with_http2()),
        sm_tls: options.sm_tls.clone(),
        instances: Connector::new(identity, expect_instances(identity))?,
        gateways: Connector::new(identity, AllowedPeers::roles(&[Role::Gateway]))?,
        mesh: Acceptor::new(identity, mesh_peers)?.with_http2(),
        identity: identity.clone(),
    })
}

/// The TLS peers that the gateway accepts as application instances: certificates with the application role, from the
/// gateway's own data center if its identity names one.
fn expect_instances(identity: &Identity) -> AllowedPeers {
    let applications = AllowedPeers::roles(&[Role::Application]);
    match identity.name().dc() {
        Some(dc) => applications.within(dc),
        None => applications,
    }
}

fn http_client(identity: &Identity, expect: AllowedPeers) -> Result<reqwest::Client, Error> {
    let client = dujiang_pki::http_client(identity, expect)?;
    client
        .connect_timeout(CONNECT_MAX)
        .build()
        .map_err(Error::Client)
}
