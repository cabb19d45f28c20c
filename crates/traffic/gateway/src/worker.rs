//! Per-thread worker state: routing table view, connection pools and client connections.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use dujiang_api::net::rate_limit::RateLimiter;
use dujiang_api::traffic::policy::ANONYMOUS;
use dujiang_pki::{Acceptor, Connector, Identity, PublicAcceptor};
use dujiang_routing::Destination;
use dujiang_routing::affinity::AffinityKey;
use dujiang_routing::decision::CompiledTable;
use dujiang_service::eviction::{self, Candidate};
use dujiang_service::sm_tls::Terminator;
use dujiang_types::HostId;
use dujiang_types::headers::{HEADER_EPOCH, HEADER_UNIT};
use tokio::sync::{Notify, Semaphore, watch};

use crate::control::readiness::Readiness;
use crate::downstream::holder::Holder;
use crate::downstream::{ClientState, Clock};
use crate::limits::{
    DRAIN_MAX, RELEASED_PER_UNIT_MAX, ROUTINE_LOG_RATE, SAMPLE_RATE, SPOOLED_BYTES_MAX, TICK,
};
use crate::message::payload::BufferBudget;
use crate::options::Limits;
use crate::telemetry::access_log::AccessLogQueue;
use crate::telemetry::calls::{EdgeView, Edges};
use crate::telemetry::canary::CanaryCounts;
use crate::telemetry::cutover;
use crate::telemetry::response_journal::JournalQueue;
use crate::telemetry::stats::{Counts, HoldQueue, InFlight, Shard, ThreadCounts};
use crate::throttle::policies::{ApplicationPolicies, Policies};
use crate::upstream::Upstream;
use crate::upstream::health::HealthRegistry;

pub(crate) struct WorkerConfig {
    pub(crate) number: usize,
    /// The CPU core to which the worker thread is pinned; `None` leaves the thread unpinned.
    pub(crate) core: Option<usize>,
    pub(crate) limits: Limits,
    pub(crate) tls: TlsConfig,
    pub(crate) threads: usize,
    pub(crate) is_dmz: bool,
    pub(crate) spool_dir: PathBuf,
    pub(crate) table: watch::Receiver<Option<Arc<CompiledTable>>>,
    pub(crate) stop: watch::Receiver<bool>,
    pub(crate) counts: Arc<Counts>,
    pub(crate) edges: Arc<Edges>,
    pub(crate) canaries: Arc<CanaryCounts>,
    pub(crate) policies: Arc<Policies>,
    pub(crate) health: Arc<HealthRegistry>,
    pub(crate) readiness: Arc<Readiness>,
    pub(crate) log: Option<AccessLogQueue>,
    pub(crate) journal: Option<JournalQueue>,
}

/// The TLS configuration with which a gateway's workers accept connections from clients and the mesh, and connect to
/// instances and other gateways.
#[derive(Clone)]
pub(crate) struct TlsConfig {
    /// The TLS acceptor for clients; `None` if clients are served without TLS.
    pub(crate) clients: Option<PublicAcceptor>,
    /// What serves the clients that ask for RFC 8998 or TLCP.
    pub(crate) sm_tls: Option<Terminator>,
    /// The TLS connector to application instances.
    pub(crate) instances: Connector,
    /// The TLS connector to other gateways.
    pub(crate) gateways: Connector,
    /// The TLS acceptor of the mesh listener, for other gateways and local applications.
    pub(crate) mesh: Acceptor,
    /// The gateway's certificate, from which a connector is built for each external system and its CAs.
    pub(crate) identity: Identity,
}

/// The state of one of the gateway's worker threads: its view of the routing table, its upstream connection pools, its
/// client connections and its budgets for request bodies.
pub(crate) struct Worker {
    pub(crate) limits: Limits,
    pub(crate) tls: TlsConfig,
    pub(crate) budget: BufferBudget,
    /// A separate memory budget for the request bodies of the built-in environment, so that no tenant can keep them
    /// from being buffered and retried.
    pub(crate) reserved_budget: BufferBudget,
    pub(crate) spool_budget: BufferBudget,
    pub(crate) spool_dir: PathBuf,
    /// Whether the worker belongs to a DMZ gateway, which forwards every request to its host's gateway, and neither
    /// holds nor retries requests.
    pub(crate) is_dmz: bool,
    pub(crate) counts: Arc<ThreadCounts>,
    pub(crate) log: Option<AccessLogQueue>,
    log_limiter: RefCell<RateLimiter>,
    sample_limiter: RefCell<RateLimiter>,
    /// The time at which the worker was created, from which its rate limiters for logging and trace sampling count
    /// time.
    started: Instant,
    /// Access log entries suppressed since the last one was written.
    pub(crate) suppressed: Cell<u64>,
    pub(crate) journal: Option<JournalQueue>,
    pub(crate) readiness: Arc<Readiness>,
    /// Wakes held requests when the routing table changes.
    pub(crate) changed: Notify,
    view: RefCell<Option<Rc<View>>>,
    number: usize,
    connections_max: usize,
    all_counts: Arc<Counts>,
    edges: Arc<Edges>,
    canaries: Arc<CanaryCounts>,
    pub(crate) policies: Arc<Policies>,
    health: Arc<HealthRegistry>,
    targets: RefCell<HashMap<(SocketAddr, UpstreamKind), Rc<Upstream>>>,
    clients: RefCell<HashMap<u64, Rc<ClientState>>>,
    next_client_id: Cell<u64>,
    /// Wakes the accept loops when a connection closes.
    connection_closed: Notify,
    clock: Rc<Clock>,
    stopping: Cell<bool>,
    random: Cell<u64>,
}

#[derive(PartialEq, Eq, Hash)]
enum UpstreamKind {
    Instance,
    Gateway,
    /// An external system, with its trusted CAs. The CAs are part of the pool's key, so that no connection is reused
    /// after they change.
    External(Option<String>),
}

/// One worker thread's view of a routing table: the compiled table, with this thread's counters and connection pools
/// for each unit, application and external system.
pub(crate) struct View {
    pub(crate) compiled: Arc<CompiledTable>,
    pub(crate) units: Vec<UnitView>,
    pub(crate) applications: Vec<ApplicationView>,
    pub(crate) backends: Vec<Rc<Upstream>>,
}

pub(crate) struct UnitView {
    pub(crate) shard: Arc<Shard>,
    pub(crate) waiting: Arc<HoldQueue>,
    /// The turns in which this thread forwards the requests that were held until this routing table arrived.
    pub(crate) release: Arc<Semaphore>,
    /// The HTTP header lines with the unit's name and epoch, which are added to each forwarded request. They are
    /// rendered once per routing table.
    pub(crate) headers: Vec<u8>,
    /// The gateway on the host of the unit's primary, to which the unit's requests are forwarded. `None` if the primary
    /// is on this host, or if the unit is on hold.
    pub(crate) mesh: Option<Rc<Upstream>>,
}

pub(crate) struct ApplicationView {
    /// The application's local instances by track: first the stable instances, then the canaries.
    instances: [Vec<Rc<Upstream>>; 2],
    /// This thread's response counters for the stable and the canary instances, in this order; `None` unless a rollout
    /// has a canary.
    pub(crate) tracks: Option<[Arc<Shard>; 2]>,
    /// The state of the application's traffic policies; `None` if there are no policies.
    pub(crate) policies: Option<Arc<ApplicationPolicies>>,
    next: Cell<usize>,
    /// The gateways of other hosts that run instances of the application, nearest first. A request that any instance
    /// may serve goes there if no local instance takes it.
    pub(crate) fallbacks: Vec<Rc<Upstream>>,
    /// All hosts with instances of the application; empty unless a route has session affinity.
    pub(crate) affinity_hosts: Vec<AffinityHostView>,
    /// The request counters for calls to this application from external clients that have no identity or API key.
    pub(crate) anonymous: EdgeView,
    /// The request counters, rate limit and retry budget for each of the application's access grants, such as API
    /// subscriptions, in the order of the routing table.
    pub(crate) grants: Vec<EdgeView>,
}

/// One worker's state for a host that serves routes with session affinity.
pub(crate) struct AffinityHostView {
    pub(crate) name: HostId,
    /// The host's gateway; `None` for the local host.
    pub(crate) gateway: Option<Rc<Upstream>>,
    /// The time until which the host is tried last, because a connection to its gateway has timed out.
    pub(crate) ejected_until: Cell<Option<Instant>>,
}

impl ApplicationView {
    /// Iterates over the application's local canary instances if `is_canary` is true, and otherwise over its stable
    /// instances. With an `affinity` key, the order is always the same. Otherwise each call starts one instance
    /// further, which spreads the load.
    pub(crate) fn candidates(
        &self,
        is_canary: bool,
        affinity: Option<AffinityKey>,
    ) -> impl Iterator<Item = &Rc<Upstream>> {
        let instances = &self.instances[usize::from(is_canary)];
        let first = self.next.get();
        let mut ranked = Vec::new();

        if let Some(key) = affinity {
            ranked.extend(instances);
            ranked.sort_by_cached_key(|instance| key.instance_rank(instance.address));
        } else {
            self.next.set(first.wrapping_add(1));
        }

        (0..instances.len()).map(move |step| match ranked.get(step) {
            Some(instance) => *instance,
            None => &instances[first.wrapping_add(step) % instances.len()],
        })
    }
}

impl Worker {
    pub(crate) fn new(config: WorkerConfig) -> Rc<Self> {
        let per_thread = |all: usize| all.div_ceil(config.threads);
        let (high, low) = uuid::Uuid::new_v4().as_u64_pair();
        let now = Instant::now();
        Rc::new(Self {
            budget: BufferBudget::new(per_thread(config.limits.buffered_bytes_max)),
            reserved_budget: BufferBudget::new(per_thread(config.limits.buffered_bytes_max)),
            spool_budget: BufferBudget::new(SPOOLED_BYTES_MAX),
            spool_dir: config.spool_dir,
            is_dmz: config.is_dmz,
            connections_max: per_thread(config.limits.connections_max).max(1),
            limits: config.limits,
            tls: config.tls,
            counts: config.counts.threads[config.number].clone(),
            log: config.log,
            log_limiter: RefCell::default(),
            sample_limiter: RefCell::default(),
            started: now,
            suppressed: Cell::default(),
            journal: config.journal,
            readiness: config.readiness,
            changed: Notify::new(),
            view: RefCell::default(),
            number: config.number,
            all_counts: config.counts,
            edges: config.edges,
            canaries: config.canaries,
            policies: config.policies,
            health: config.health,
            targets: RefCell::default(),
            clients: RefCell::default(),
            next_client_id: Cell::default(),
            connection_closed: Notify::new(),
            clock: Rc::new(Clock(Cell::new(now))),
            stopping: Cell::default(),
            random: Cell::new(high ^ low),
        })
    }

    /// The routing table that this worker uses, with its counters and connection pools; `None` until the first table
    /// has arrived.
    pub(crate) fn view(&self) -> Option<Rc<View>> {
        self.view.borrow().clone()
    }

    pub(crate) fn is_current(&self, view: &Rc<View>) -> bool {
        self.view
            .borrow()
            .as_ref()
            .is_some_and(|current| Rc::ptr_eq(current, view))
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.get()
    }

    /// Whether an upgrade is about to restart this gateway.
    pub(crate) fn is_restarting(&self) -> bool {
        self.view
            .borrow()
            .as_ref()
            .is_some_and(|view| view.compiled.restarting.is_some())
    }

    /// Counts a request as in flight in a unit's `shard` until the returned guard is dropped. A move waits until the
    /// unit has no request in flight.
    pub(crate) fn in_flight(&self, shard: &Arc<Shard>) -> InFlight {
        InFlight::new(shard, &self.all_counts.report_trigger)
    }

    /// Whether a new trace may be sampled now. A true result uses up one token of this thread's sampling rate limit.
    pub(crate) fn may_sample(&self, now: Instant) -> bool {
        self.sample_limiter
            .borrow_mut()
            .try_acquire(SAMPLE_RATE, now - self.started)
    }

    /// Whether a routine request may be written to the access log now. A true result uses up one token of this thread's
    /// logging rate limit.
    pub(crate) fn may_log(&self, now: Instant) -> bool {
        self.log_limiter
            .borrow_mut()
            .try_acquire(ROUTINE_LOG_RATE, now - self.started)
    }

    /// Returns the next number from this worker's fast random generator (splitmix64), for trace and span IDs. It is not
    /// cryptographically secure.
    pub(crate) fn random(&self) -> u64 {
        let state = self.random.get().wrapping_add(0x9e37_79b9_7f4a_7c15);
        self.random.set(state);
        let mixed = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Starts to use a newer routing table. If the routes are the same, the view stays, because a new view would refill
    /// the retry budgets and forget the ejected hosts.
    pub(crate) fn adopt(&self, compiled: Arc<CompiledTable>) {
        let version = compiled.version;
        let routes_version = self.view().map(|view| view.compiled.routes_version);
        if routes_version != Some(compiled.routes_version) {
            self.view.replace(Some(Rc::new(self.build_view(compiled))));
            self.changed.notify_waiters();
        }

        // Drop the pools of removed upstreams, unless an in-flight request still uses them.
        let in_use = |target: &Rc<Upstream>| Rc::strong_count(target) > 1;
        self.targets.borrow_mut().retain(|_, target| in_use(target));
        self.counts.adopt(version);
        self.all_counts.report_trigger.send_replace(());
    }

    fn build_view(&self, compiled: Arc<CompiledTable>) -> View {
        let units = compiled.units.iter().map(|unit| {
            let counts = self.all_counts.unit(&unit.unit);
            let shard = counts.shards[self.number].clone();
            shard
                .holding
                .store(unit.destination == Destination::Hold, Ordering::Relaxed);
            shard.cutover.record_route(
                unit.epoch,
                unit.destination != Destination::Hold,
                cutover::wall_us,
            );

            let mesh = match unit.destination {
                Destination::Mesh { address, .. } => {
                    Some(self.upstream(address, UpstreamKind::Gateway))
                }
                Destination::Local | Destination::Hold => None,
            };
            let identity = format!(
                "{HEADER_UNIT}: {}\r\n{HEADER_EPOCH}: {}\r\n",
                unit.unit, unit.epoch
            );

            UnitView {
                shard,
                waiting: counts.waiting,
                release: Arc::new(Semaphore::new(RELEASED_PER_UNIT_MAX)),
                headers: identity.into_bytes(),
                mesh,
            }
        });

        let units = units.collect();
        let edge = |labels: [&str; 3]| {
            self.edges
                .view(labels, self.number, self.all_counts.threads.len())
        };
        let applications = compiled
            .applications
            .iter()
            .map(|application| ApplicationView {
                instances: [&application.instances, &application.canary_instances].map(
                    |addresses| {
                        addresses
                            .iter()
                            .map(|address| self.upstream(*address, UpstreamKind::Instance))
                            .collect()
                    },
                ),
                tracks: self.canaries.shards(&application.id, self.number),
                policies: self.policies.of(&application.id),
                next: Cell::new(self.number),
                fallbacks: application
                    .fallbacks
                    .iter()
                    .map(|address| self.upstream(*address, UpstreamKind::Gateway))
                    .collect(),
                affinity_hosts: application
                    .affinity_hosts
                    .iter()
                    .map(|host| AffinityHostView {
                        name: host.name.clone(),
                        gateway: host
                            .gateway
                            .map(|address| self.upstream(address, UpstreamKind::Gateway)),
                        ejected_until: Cell::default(),
                    })
                    .collect(),
                anonymous: edge([ANONYMOUS, application.id.as_str(), ""]),
                grants: application
                    .grants
                    .iter()
                    .map(|grant| edge([&grant.caller, application.id.as_str(), &grant.api]))
                    .collect(),
            });

        let applications = applications.collect();
        let backends = compiled
            .backends
            .iter()
            .map(|backend| {
                self.upstream(backend.address, UpstreamKind::External(backend.ca.clone()))
            })
            .collect();
        View {
            compiled,
            units,
            applications,
            backends,
        }
    }

    fn upstream(&self, address: SocketAddr, kind: UpstreamKind) -> Rc<Upstream> {
        let make = |(_, kind): &(SocketAddr, UpstreamKind)| {
            let connector = match kind {
                UpstreamKind::Instance => Some(self.tls.instances.clone()),
                UpstreamKind::Gateway => Some(self.tls.gateways.clone()),
                UpstreamKind::External(ca) => ca
                    .as_deref()
                    .map(|ca| Connector::external(&self.tls.identity, ca)),
            };
            let health = (*kind == UpstreamKind::Instance).then(|| self.health.get(address));
            Rc::new(Upstream::new(address, health, connector))
        };

        let mut targets = self.targets.borrow_mut();
        let key = (address, kind);

        // A long request keeps the pool of a removed instance in `targets`. A later instance with the same address must
        // not inherit the removed instance's health.
        let health = targets.get(&key).and_then(|target| target.health.as_ref());
        if health.is_some_and(|health| !self.health.is_current(address, health)) {
            targets.remove(&key);
        }

        targets.entry(key).or_insert_with_key(make).clone()
    }

    /// Tracks a new client connection or HTTP/2 stream until the guard is dropped.
    pub(crate) fn register(
        self: &Rc<Self>,
        peer: SocketAddr,
        is_mesh: bool,
    ) -> (Rc<ClientState>, ConnectionGuard) {
        let number = self.next_client_id.get();
        self.next_client_id.set(number + 1);

        let client = Rc::new(ClientState::new(peer, !is_mesh, &self.clock));
        self.clients.borrow_mut().insert(number, client.clone());
        (
            client,
            ConnectionGuard {
                worker: self.clone(),
                number,
            },
        )
    }

    /// Whether this thread may serve a new HTTP/2 stream. Connections and streams together may reach twice the
    /// connection limit. Above one and a half times the limit, the call also starts closing connections of the party
    /// that holds the most.
    pub(crate) fn has_room_for_stream(&self) -> bool {
        let open = self.clients.borrow().len();
        // Eviction takes effect later, so it begins before the room is used up.
        if open > self.connections_max + self.connections_max / 2 {
            self.evict_largest_holder();
        }

        open < 2 * self.connections_max
    }

    /// The worker's periodic maintenance, called every tick: closes the client connections that have timed out or whose
    /// access grant was revoked, closes expired idle upstream connections, and updates the connection counters.
    pub(crate) fn sweep(&self) {
        let now = Instant::now();
        self.clock.0.set(now);

        let clients = self.clients.borrow();
        let view = self.view();
        for client in clients.values() {
            if let Some(view) = &view
                && !client.is_idle()
                && client
                    .grant
                    .borrow()
                    .as_ref()
                    .is_some_and(|grant| grant.is_revoked(&view.compiled))
            {
                client.close();
            }
            if client.expire(now, &self.limits) {
                self.counts.expired.add(1);
            }
        }

        self.counts.connections.set(clients.len() as u64);
        let idle: usize = self
            .targets
            .borrow()
            .values()
            .map(|target| target.expire_idle(now))
            .sum();
        self.counts.pool_idle.set(idle as u64);
    }

    /// Makes room at the connection limit by closing connections of the party that holds the most, such as one tenant's
    /// application, preferring its idle connections. Applications of the built-in environment are exempt. Returns
    /// whether any connection was closed.
    fn evict_largest_holder(&self) -> bool {
        let clients = self.clients.borrow();
        let candidates = clients
            .iter()
            .filter(|(_, client)| client.holder.get() != Holder::BuiltIn)
            .map(|(number, client)| Candidate {
                client: client.holder.get(),
                rank: (!client.is_idle(), client.since(), number),
                handle: client,
            });

        let mut victims = eviction::select(candidates, self.connections_max);
        if victims.iter().any(|client| client.is_idle()) {
            victims.retain(|client| client.is_idle());
        }

        for client in &victims {
            if client.is_idle() {
                client.close();
            } else {
                client.abort();
            }
        }

        !victims.is_empty()
    }

    /// Closes this worker's client connection that has been idle longest, to make room at the connection limit. Does
    /// nothing if no connection is idle.
    fn evict_idle(&self) {
        let clients = self.clients.borrow();
        if let Some(client) = clients
            .values()
            .filter(|client| client.is_idle())
            .min_by_key(|client| client.since())
        {
            client.close();
        }
    }

    /// Waits until the thread is below its connection limit, and evicts connections to get there.
    pub(crate) async fn wait_for_capacity(&self) {
        while self.clients.borrow().len() >= self.connections_max {
            if !self.evict_largest_holder() {
                self.evict_idle();
            }

            // Check again periodically: a connection may become idle without closing.
            let _ = tokio::time::timeout(TICK, self.connection_closed.notified()).await;
        }
    }

    /// Shuts the worker's client connections down gracefully: marks the worker as stopping, closes connections as they
    /// become idle, and waits up to `DRAIN_MAX` for requests in flight.
    pub(crate) async fn drain(&self) {
        self.stopping.set(true);
        let until = Instant::now() + DRAIN_MAX;
        while !self.clients.borrow().is_empty() && Instant::now() < until {
            for client in self
                .clients
                .borrow()
                .values()
                .filter(|client| client.is_idle())
            {
                client.close();
            }
            let _ = tokio::time::timeout(TICK, self.connection_closed.notified()).await;
        }
    }
}

/// Counts a client connection or HTTP/2 stream toward its worker's connection limit. Dropping it unregisters the
/// connection, and wakes the listeners that wait for room.
pub(crate) struct ConnectionGuard {
    pub(crate) worker: Rc<Worker>,
    number: u64,
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.worker.clients.borrow_mut().remove(&self.number);
        self.worker.connection_closed.notify_waiters();
    }
}
