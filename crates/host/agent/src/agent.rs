//! The agent's startup, reconciliation loop and graceful shutdown.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use dujiang_api::host::HostSpec;
use dujiang_api::unit::Unit;
use dujiang_client::{Client, Method};
use dujiang_pki::{AllowedPeers, Keyring, Role};
use dujiang_postgres::{Installation, ListenMode, PostgresError, Settings, Tuning, exchange};
use dujiang_service::sandbox::Budget;
use dujiang_service::{lease_thread, lock};
use dujiang_types::UnitId;
use dujiang_unit::restart::RestartState;
use tokio::sync::{Notify, watch};
use tokio::task::{JoinHandle, JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};

use crate::assignment::{self, ResourceCache, cache_file};
use crate::control_plane::discovery::Discovery;
use crate::drill::{faults, outages};
use crate::error::AgentError;
use crate::etcd_member::Member;
use crate::host::{disk_reserve, stats};
use crate::instances::cache::driver::CacheContext;
use crate::instances::commands;
use crate::instances::reconciler::Instances;
use crate::instances::releases::Releases;
use crate::instances::resync::Resync;
use crate::keys::host_key::Renewer;
use crate::keys::jwks;
use crate::keys::keyring::KeyringFile;
use crate::options::{Options, mtls_client};
use crate::replica::driver::{self, ReplicaContext};
use crate::report::reporter::Reporter;
use crate::report::trust;
use crate::server::{application_files, endpoints};
use crate::shared::Shared;
use crate::tasks::executor;
use crate::{encryption, purge};

/// Time for all replicas to stop when the host shuts down.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(25);
/// How often replicas are reconciled and instances reported while no resource changes.
const RECONCILE_INTERVAL: Duration = Duration::from_millis(500);
/// How often the agent checks for an ended replica driver during an exchange. The interval is short, because gateways
/// hold requests until the driver is replaced.
const EXCHANGE_POLL: Duration = Duration::from_millis(5);
/// How often the agent checks that its host has not been removed.
const REVOCATION_INTERVAL: Duration = Duration::from_secs(10);

/// Runs the agent until `shutdown` completes or its host is removed, then gracefully stops all processes of the host.
///
/// If the agent is killed instead, those processes keep running and the next agent adopts them.
pub async fn run(options: Options, shutdown: impl Future<Output = ()>) -> Result<(), AgentError> {
    options.create_dirs()?;
    let installation = Installation::find()?;
    let keyring = KeyringFile::load(&options);
    let probe_client = probe_client(&options)?;
    let mut shared = Shared::new(options.clone())?;
    let mut shutdown = pin!(shutdown);

    // The reserve comes first, because an agent that starts on a full disk cannot write anything.
    let mut background = JoinSet::new();
    let (disk_state, is_disk_full) = watch::channel(false);
    background.spawn(disk_reserve::run(options.dir(), disk_state));
    tokio::select! {
        () = faults::complete_power_failure(&options, &shared.control) => {}
        () = &mut shutdown => return Ok(()),
    }

    let cache_path = options.dir().join("resource-cache.json");
    let (cache, resources) = watch::channel(cache_file::load(&cache_path));
    let member = Member::start(&options, &shared.member, &resources)?;
    let (renewed, renewals) = watch::channel(0);
    let (key_cache, keys) = watch::channel(jwks::JwksCache::load(&jwks::cache_file(&options)));
    background.spawn(assignment::sync(
        shared.control.clone(),
        options.host.clone(),
        cache,
    ));
    background.spawn(cache_file::persist(
        cache_path,
        options.host.clone(),
        resources.clone(),
    ));
    background.spawn(Arc::clone(&shared.certificates).run(resources.clone(), renewed));
    background.spawn(jwks::refresh(
        options.clone(),
        shared.control.clone(),
        resources.clone(),
        key_cache,
    ));
    let alternatives = installation.alternatives().await;
    let default = alternatives
        .iter()
        .find(|(_, alternative)| **alternative == installation);
    shared
        .versions
        .extend(default.map(|(version, _)| ("postgresql".to_owned(), version.clone())));

    let shared = Arc::new(shared);
    spawn_maintenance(&mut background, &shared, &resources);

    let report_now = Arc::new(Notify::new());
    let singletons = shared.singletons.clone();
    let singletons = singletons.run(options.clone(), resources.clone(), report_now.clone());
    background.spawn_on(singletons, lease_thread::handle());
    let stopped = Arc::new(Notify::new());
    let reporter = Reporter::new(shared.clone(), resources.clone());
    let reporting = lease_thread::handle().spawn(reporter.run(report_now.clone(), stopped.clone()));
    let (stop, stopping) = watch::channel(false);
    let context = ReplicaContext {
        resources: resources.clone(),
        report_now,
        stopping,
        is_disk_full,
    };
    let releases = Releases::new(shared.control.clone(), options.host.clone());
    let downloads = releases.completed.clone();
    let caches = CacheContext {
        caches: Arc::clone(&shared.caches),
        leader_seen_ms: Arc::clone(&shared.leader_seen_ms),
        resources: resources.clone(),
        report_now: Arc::clone(&context.report_now),
    };
    let instances = Instances::new(options, probe_client, keys, releases, caches);
    let control = shared.control.clone();
    let mut agent = Agent {
        shared,
        resources,
        renewals,
        downloads,
        context,
        keyring,
        installation,
        alternatives,
        instances,
        drivers: BTreeMap::new(),
        serving: None,
        serving_files: JoinSet::new(),
    };
    tokio::select! {
        () = agent.run() => {}
        () = revoked(&control) => {}
        () = shutdown => {}
    }
    agent.shut_down(&stop).await;
    stopped.notify_one();
    let _ = reporting.await;
    drop(background);
    if let Some(member) = member {
        member.stop().await;
    }
    Ok(())
}

/// Starts the background tasks that need only the assignment: certificates, keys, purges and the control plane's tasks.
fn spawn_maintenance(
    background: &mut JoinSet<()>,
    shared: &Arc<Shared>,
    resources: &watch::Receiver<ResourceCache>,
) {
    let options = &shared.options;

    background.spawn(Discovery::new(options, shared.control.clone()).run(resources.clone()));
    let renewer = Renewer {
        options: options.clone(),
        control: shared.control.clone(),
        certificates: Arc::clone(&shared.certificates),
        loaded_keys: Arc::clone(&shared.loaded_keys),
        leader_seen_ms: Arc::clone(&shared.leader_seen_ms),
    };
    background.spawn(renewer.run(resources.clone()));
    background.spawn(trust::observe(shared.clone(), resources.clone()));
    background.spawn(purge::run(shared.clone(), resources.clone()));
    background.spawn(encryption::follow_recovery_keys(
        options.dir(),
        resources.clone(),
    ));
    background.spawn(commands::stop_all(options));
    background.spawn(executor::run(Arc::clone(shared), resources.clone()));
}

/// The client that sends readiness probes to the processes of this data center.
fn probe_client(options: &Options) -> Result<reqwest::Client, AgentError> {
    let roles = [
        Role::Gateway,
        Role::DmzGateway,
        Role::Telemetry,
        Role::Application,
    ];
    let local_peers = AllowedPeers::roles(&roles).within(&options.dc);

    mtls_client(&options.identity, local_peers)
}

/// Polls the control plane, and returns when it rejects this host with 403. This is how an agent that was down or
/// partitioned learns that its host was deleted, because such an agent missed the watch event.
async fn revoked(control: &Client) {
    loop {
        let response = control
            .request(Method::GET, "/healthz")
            .timeout(REVOCATION_INTERVAL)
            .send()
            .await;
        if let Some(error) = response.err().filter(|error| error.status() == Some(403)) {
            return tracing::warn!(%error, "the control plane rejects this host");
        }

        sleep(REVOCATION_INTERVAL).await;
    }
}

/// Whether one of the host's units is in the last step of a major upgrade's cutover, in which it trades databases with
/// its shadow. Gateways hold requests meanwhile, so the agent must avoid slow work.
fn is_exchanging(resources: &ResourceCache) -> bool {
    resources
        .units
        .values()
        .any(|unit| unit.status.is_exchanging())
}

struct Agent {
    shared: Arc<Shared>,
    resources: watch::Receiver<ResourceCache>,
    renewals: watch::Receiver<u64>,
    /// Wakes the agent's main loop when a release has been downloaded and unpacked, so that its instances can start.
    downloads: Arc<Notify>,
    context: ReplicaContext,
    keyring: KeyringFile,
    installation: Installation,
    /// The installed PostgreSQL versions. The list is read at startup, and again when a replica's driver ends or a unit
    /// needs a version that is not listed.
    alternatives: BTreeMap<String, Installation>,
    instances: Instances,
    drivers: BTreeMap<UnitId, JoinHandle<()>>,
    serving: Option<JoinHandle<()>>,
    /// The server of application files, which stops when the agent is dropped.
    serving_files: JoinSet<()>,
}

impl Agent {
    async fn run(&mut self) {
        // Serve at once: the other etcd members wait for this agent's answer, and no assignment arrives until they have
        // started.
        if let Some(member) = self.shared.options.member.clone() {
            self.serve(&member.host);
        }

        let mut resync = Resync::new(Instant::now());
        loop {
            let stats = stats::read(&self.shared.options.data);
            *lock(&self.shared.observed.host_stats) = stats;

            // A change that arrives now stays unseen, so that it counts as an event below.
            let resources = self.resources.borrow().clone();
            let name = self.shared.options.host.clone();
            if let Some(host) = resources.hosts.get(&name) {
                self.serve(&host.spec);
                self.keyring
                    .ensure(&self.shared.control, &resources, &name)
                    .await;
                self.begin_outages(&resources).await;
                self.reconcile_replicas(&resources).await;
                if resync.try_start(Instant::now()) {
                    let gap = stats::disk_weights_gap(&self.shared.options, &resources);
                    *lock(&self.shared.observed.disk_weights_not_enforced) = gap;
                    let outages = self.shared.outages.environments();
                    self.instances
                        .apply(&resources, self.keyring.get(), &outages)
                        .await;
                }
            } else if resources.is_removed {
                return tracing::warn!(host = %name, "this host was removed from the platform");
            }

            let instances = self.instances.report();
            let is_ready = instances.values().all(|instance| instance.ready);
            if self.shared.set_instances(instances) {
                // Report at once, because a rollout may be waiting for this change.
                self.context.report_now.notify_one();
            }
            for (name, stamp) in self.instances.key_delivery.delivered() {
                self.shared.loaded_keys.set(name, stamp);
            }
            *lock(&self.shared.commands) = self.instances.commands();
            *lock(&self.shared.observed.storage) = self.instances.storage.report().map(Arc::new);

            let is_event = tokio::select! {
                () = Self::driver_ended(&self.drivers), if is_exchanging(&resources) => true,
                changed = timeout(RECONCILE_INTERVAL, self.resources.changed()) => {
                    if let Ok(Err(_)) = changed {
                        return;
                    }
                    changed.is_ok()
                }
                Ok(()) = self.renewals.changed() => true,
                () = self.downloads.notified() => true,
                () = self.shared.singletons.changed.notified() => true,
                () = self.shared.outages.changed.notified() => true,
            };
            if is_event || !is_ready {
                resync.record_activity(Instant::now());
            }
        }
    }

    fn serve(&mut self, host: &HostSpec) {
        if self.serving_files.is_empty() {
            self.serving_files.spawn(application_files::serve(
                self.shared.clone(),
                self.resources.clone(),
                host.address,
            ));
        }

        self.serving.get_or_insert_with(|| {
            lease_thread::handle().spawn(endpoints::serve(
                self.shared.clone(),
                self.resources.clone(),
                host.agent_address(),
            ))
        });
    }

    /// Kills the processes of each environment for which a recovery drill has just requested an outage.
    async fn begin_outages(&mut self, resources: &ResourceCache) {
        while let Some((environment, reply)) = self.shared.outages.begin_next() {
            tracing::warn!(%environment, "killing the processes of an environment for a recovery drill");

            let mut names = Vec::new();
            for (id, application) in &resources.applications {
                if *application.scope() == environment {
                    names.extend(self.instances.abandon(id, &application.metadata.uid));
                }
            }

            // Without its handle, a replica is not reported, and neither renews a lease nor gives a promise.
            for (id, unit) in &resources.units {
                if *unit.scope() == environment
                    && let Some(handle) = lock(&self.shared.handles).remove(id)
                {
                    handle.is_abandoned.store(true, Ordering::Relaxed);
                    names.push(format!("guard-{id}"));
                }
            }

            let records = self.shared.options.dir().join("run");
            let killed = spawn_blocking(move || outages::kill_trees(&records, names)).await;
            // The send fails only if the outage has already ended.
            let _ = reply.send(killed.unwrap_or_else(|error| Err(error.into())));
        }
    }

    /// Starts a driver for each unit with a local replica, and removes the drivers that have ended.
    async fn reconcile_replicas(&mut self, resources: &ResourceCache) {
        // Replicas cannot start or connect before the database certificate is issued.
        if !self
            .shared
            .options
            .role_identity_file(Role::Postgres)
            .exists()
        {
            return;
        }

        let host = &self.shared.options.host;
        let lacks_version = |(name, unit): (&UnitId, &Arc<Unit>)| {
            !self.drivers.contains_key(name)
                && unit
                    .version()
                    .is_some_and(|version| !self.alternatives.contains_key(version))
        };

        // The search runs every installed server, which would prolong an exchange.
        if self.drivers.values().any(JoinHandle::is_finished) && !is_exchanging(resources)
            || resources.units_on(host).any(lacks_version)
        {
            self.alternatives = self.installation.alternatives().await;
        }

        // The lease thread needs this lock, so it is never held while a replica's files are read.
        let handles = &self.shared.handles;
        self.drivers.retain(|unit, task| {
            if task.is_finished() {
                lock(handles).remove(unit);
            }
            !task.is_finished()
        });

        let outages = self.shared.outages.environments();
        let idle: Vec<(UnitId, Arc<Unit>)> = resources
            .units_on(host)
            .filter(|(name, _)| !self.drivers.contains_key(*name))
            .filter(|(_, unit)| !outages.contains(unit.scope()))
            .map(|(name, unit)| (name.clone(), Arc::clone(unit)))
            .collect();
        for (name, unit) in idle {
            Box::pin(self.start_driver(resources, &name, &unit)).await;
        }
    }

    /// Starts the driver of a unit's local replica. After a major upgrade's cutover, first installs
    /// the exchanged database. Does nothing while the passwords are missing, or while the other replica of that
    /// exchange must still stop; the caller tries again later.
    async fn start_driver(&mut self, resources: &ResourceCache, name: &UnitId, unit: &Unit) {
        let host = self.shared.options.host.clone();
        let keyring = self.keyring.get().filter(|keyring| keyring.covers(name));
        let (Some(keyring), Some((_, address))) = (keyring, resources.replica_on(name, &host))
        else {
            return;
        };

        let mut settings = self.settings(name, unit, address, keyring.clone());
        let status = &unit.status;
        let pending = if resources.is_current(name) {
            exchange::pending(&settings.dir, status)
        } else {
            None
        };
        let data = &self.shared.options.data;
        let prepare = |dir: &Path| {
            let prepared = encryption::prepare(data, dir);
            prepared.map_err(|error| PostgresError::State(error.to_string()))
        };

        let mut installed = prepare(&settings.dir);
        if let Some(pending) = pending
            && installed.is_ok()
        {
            if self.drivers.contains_key(&pending.peer)
                && exchange::needs_swap(&settings.dir, pending)
            {
                return;
            }
            // A swap moves the peer's directory into place, and creates that directory if it is missing.
            if exchange::needs_swap(&settings.dir, pending) {
                installed = prepare(&settings.dir.with_file_name(pending.peer.as_str()));
            }
            if installed.is_ok() {
                installed = exchange::install(&settings, status, pending).await;
            }
        }

        let upstream = dujiang_postgres::upstream_version(&settings.dir);
        let version = if driver::takes_upstream_version(unit) {
            upstream.as_deref()
        } else {
            unit.version()
        };
        let failure = installed
            .and_then(|()| {
                self.installation
                    .select(&self.alternatives, version, &settings.dir)
            })
            .map(|installation| settings.installation = installation)
            .err();
        let (handle, task) = driver::spawn(settings, failure, self.context.clone());

        // Any promise of this home went to a primary before the exchange, whose fence is closed.
        if pending.is_some() && status.is_exchanging() && status.is_home(&host) {
            handle.clear_promises();
        }

        lock(&self.shared.handles).insert(name.clone(), handle);
        self.drivers.insert(name.clone(), task);
    }

    /// Returns when a replica's driver has ended.
    async fn driver_ended(drivers: &BTreeMap<UnitId, JoinHandle<()>>) {
        loop {
            sleep(EXCHANGE_POLL).await;
            if drivers.values().any(JoinHandle::is_finished) {
                return;
            }
        }
    }

    fn settings(
        &self,
        name: &UnitId,
        unit: &Unit,
        address: SocketAddr,
        secret: Keyring,
    ) -> Settings {
        let resources = self.resources.borrow();
        let applications = &resources.applications;
        Settings {
            connector: applications
                .get(&unit.spec.application)
                .map_or_default(|application| application.spec.workload().connector()),
            unit: name.clone(),
            dc: self.shared.options.dc.clone(),
            application: unit.spec.application.clone(),
            member: driver::member_name(&self.shared.options.host),
            address,
            listen: ListenMode::Network,
            dir: self.shared.options.dir().join("units").join(name.as_str()),
            run: self.shared.options.dir().join("run"),
            log: self.shared.options.dir().join("log"),
            identity: self.shared.options.identity.clone(),
            database_identity: self.shared.options.role_identity_file(Role::Postgres),
            secret,
            installation: self.installation.clone(),
            guard: self.shared.options.program.clone(),
            env: self.shared.options.env(),
            budget: Some(Budget::of(
                &unit.spec.application,
                unit.scope(),
                &self.shared.options.host,
            )),
            tuning: Tuning::of(&unit.spec),
            parameters: resources.parameters_of(unit),
            options: applications
                .get(&unit.spec.application)
                .map_or_default(|application| application.spec.database_options.clone()),
        }
    }

    /// Shuts the host down in order: first the gateway, the applications and their commands, and then the databases
    /// that they use. Waits up to 25 seconds for the replicas to stop.
    async fn shut_down(&mut self, stop: &watch::Sender<bool>) {
        tracing::info!("shutting the host down");
        for handle in self.shared.handles().values() {
            *handle.restart() = RestartState::ShuttingDown;
        }

        // A preflight check notices the flag, and removes its copy.
        self.shared.closing.store(true, Ordering::Relaxed);
        drop(self.shared.preflight.lock().await);

        lock(&self.shared.commands).clear();
        self.shared.singletons.close();
        tokio::join!(
            self.instances.stop(),
            commands::stop_all(&self.shared.options)
        );
        self.shared.set_instances(BTreeMap::new());
        stop.send_replace(true);

        let tasks = std::mem::take(&mut self.drivers).into_values();
        if timeout(SHUTDOWN_TIMEOUT, futures_util::future::join_all(tasks))
            .await
            .is_err()
        {
            tracing::error!(
                "graceful shutdown timed out; guards will stop the primaries when their leases expire"
            );
        }

        if let Some(serving) = self.serving.take() {
            serving.abort();
        }
    }
}
