//! Runs a Redis or Valkey server in a sandbox for each application that declares a cache.
//!
//! A volatile cache is restarted, and thus emptied, when its generation changes. The data of a durable one
//! stays on the host until its application is purged.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

use dujiang_api::application::Application;
use dujiang_api::application::features::CacheSpec;
use dujiang_api::bindings::cache_generation;
use dujiang_api::protocol::report::InstanceReport;
use dujiang_api::storage::cache::READY;
use dujiang_pki::{ApplicationKey, Bundle, Identity};
use dujiang_redis::{DATA_DIR, IDENTITY_FILE, VolatileCache, durable_config, executable};
use dujiang_service::files::{self, MODE_PUBLIC};
use dujiang_service::process::{Priority, Spec};
use dujiang_service::sandbox::{self, Budget, Limits, Mount, NetworkMode};
use dujiang_types::{AppId, Epoch, Secret};
use futures_util::future::join_all;
use jiff::Timestamp;
use nix::unistd::geteuid;

use super::backup::CacheAccess;
use super::driver::{CacheContext, CacheDriver};
use crate::instances::dependencies::cache_process;
use crate::instances::processes::{UID_BASE, create_group_dir, remove_others, update_file};
use crate::instances::sandboxed;
use crate::instances::workloads::HostCredentials;
use crate::instances::workloads::HostView;
use crate::process_set::{DesiredProcess, ProcessSet};

/// The name of the directory that has a subdirectory for each running cache server, with the files that are not needed
/// after the server stops.
const SCRATCH_DIR: &str = "caches";
const CONFIG_FILE: &str = "server.conf";
/// The directory, beside [`DATA_DIR`], with the last data that the server could not load.
const DAMAGED_DIR: &str = "damaged";
/// After this many starts without an answer, a durable cache's server counts as unable to load its data.
const FAILED_STARTS_MAX: u32 = 3;
/// The memory that a cache server may use besides its data and one snapshot of the data: buffers for clients and
/// replicas, and scripts.
const OVERHEAD_MIB: u32 = 256;

#[derive(Debug)]
pub(crate) struct Caches {
    processes: ProcessSet,
    context: CacheContext,
    /// For each application with a durable cache, the description of the cache server's process, and the task that
    /// manages that server.
    drivers: BTreeMap<AppId, (Spec, CacheDriver)>,
    /// For each durable cache, how often its server had been started when the server last answered.
    good_starts: BTreeMap<AppId, u32>,
    /// Whether every cache server had loaded the current keys at the last [`Self::apply`].
    pub(crate) has_loaded_keys: bool,
}

impl Caches {
    pub(crate) fn new(client: reqwest::Client, context: CacheContext) -> Self {
        Self {
            processes: ProcessSet::new(client),
            context,
            drivers: BTreeMap::new(),
            good_starts: BTreeMap::new(),
            has_loaded_keys: false,
        }
    }

    pub(crate) async fn apply(&mut self, view: &HostView<'_>) {
        let servers: Vec<LocalCache> = view
            .resources
            .applications_with_processes_on(&view.options.host)
            .filter(|(_, application)| !view.outages.contains(application.scope()))
            .filter_map(|(id, application)| LocalCache::of(view, id, application))
            .collect();
        let outdated: Vec<&LocalCache> = servers
            .iter()
            .filter(|server| server.needs_reload())
            .collect();
        let locked_out: Vec<&LocalCache> = servers
            .iter()
            .filter(|server| server.is_locked_out())
            .collect();
        let desired: Vec<_> = servers.iter().map(|server| server.prepare(view)).collect();
        self.has_loaded_keys = desired.iter().all(|process| process.can_start);
        self.replace(desired).await;

        for server in locked_out {
            tracing::warn!(application = %server.id, "restarting a cache whose certificate is no longer valid");
            self.processes
                .stop_until_applied(&cache_process(&server.id))
                .await;
        }

        let mut reloads = Vec::new();
        for server in &outdated {
            reloads.push(Box::pin(server.reload(view)));
        }
        let results = join_all(reloads).await;
        for (server, result) in outdated.into_iter().zip(results) {
            if let Err(error) = result {
                tracing::warn!(application = %server.id, %error, "restarting a cache that cannot reload its credentials");
                self.processes
                    .stop_until_applied(&cache_process(&server.id))
                    .await;
            }
        }

        for server in &servers {
            let discarded_at = self.discard_unloadable_data(view, server).await;
            if let Some((_, driver)) = self.drivers.get(&server.id) {
                self.has_loaded_keys &= driver.set_keys(&server.keys);
            } else if server.spec.is_durable() {
                self.has_loaded_keys = false;
                self.start_driver(view, server, discarded_at);
            }
        }
        self.good_starts
            .retain(|id, _| self.drivers.contains_key(id));
        let durable = servers.iter().filter(|server| server.spec.is_durable());
        let access = durable.map(|server| (server.id.clone(), server.access(view)));
        self.context.publish_access(access.collect());

        remove_others(
            &view.options.dir().join(SCRATCH_DIR),
            &view.options.trash(),
            |dir| servers.iter().any(|server| server.id.as_str() == dir),
        );
    }

    pub(crate) fn report(&self) -> BTreeMap<String, InstanceReport> {
        self.processes.report()
    }

    /// Ends the supervision of an application's cache server, and returns the name of the server's process.
    pub(crate) fn abandon(&mut self, application: &AppId) -> String {
        let name = cache_process(application);
        self.processes.abandon(&name);
        name
    }

    pub(crate) async fn stop(&mut self) {
        self.replace(Vec::new()).await;
    }

    /// Makes exactly the `desired` cache servers run. A durable cache's server is sealed against writes before it
    /// stops. If the cache leaves the host, its credentials are deleted and its data is kept.
    async fn replace(&mut self, desired: Vec<DesiredProcess>) {
        let mut stopping = Vec::new();
        let mut abandoned = Vec::new();
        for (id, (spec, driver)) in std::mem::take(&mut self.drivers) {
            if desired.iter().any(|process| process.spec == spec) {
                self.drivers.insert(id, (spec, driver));
                continue;
            }

            stopping.push(driver.stop());
            if desired.iter().all(|process| process.spec.dir != spec.dir) {
                abandoned.push(spec.dir);
            }
        }

        join_all(stopping).await;
        self.processes.apply(desired).await;

        // The host keeps the data, but not the credentials.
        for dir in abandoned {
            for name in [CONFIG_FILE, IDENTITY_FILE] {
                let _ = files::remove_file(&dir.join(name));
            }
        }
    }

    /// Sets aside the data of a durable cache's server that keeps failing to start, so that the server starts empty and
    /// copies the primary's data. Returns the time if it has done so.
    async fn discard_unloadable_data(
        &mut self,
        view: &HostView<'_>,
        cache: &LocalCache,
    ) -> Option<Timestamp> {
        let id = &cache.id;
        let host = &view.options.host;
        let status = view.resources.caches.get(id)?;
        let process = cache_process(id);
        let starts = self.processes.starts(&process)?;

        let good_starts = self.good_starts.entry(id.clone()).or_insert(starts);
        if self.context.is_reporting(id) {
            *good_starts = starts;
        }

        // While the cache serves without this server, no election can need this data.
        let is_spare = view.resources.synced
            && status.meets(READY)
            && !status.is_primary(host)
            && !status.sync.replicas.contains(host);
        if !is_spare || starts.saturating_sub(*good_starts) < FAILED_STARTS_MAX {
            return None;
        }
        *good_starts = starts;

        // A server without data fails for another reason.
        let data = cache.dir.join(DATA_DIR);
        let _first_file = std::fs::read_dir(&data).ok()?.next()?;

        let (_, driver) = self.drivers.remove(id)?;
        driver.stop().await;
        self.processes.stop_until_applied(&process).await;

        let damaged = cache.dir.join(DAMAGED_DIR);
        let moved = files::if_exists(std::fs::remove_dir_all(&damaged))
            .and_then(|_| std::fs::rename(&data, &damaged));
        if let Err(error) = moved {
            tracing::error!(application = %id, %error, "cannot set aside the data of a cache server");
            return None;
        }

        tracing::warn!(application = %id, path = %damaged.display(), "set aside data that the cache server cannot load");
        Some(Timestamp::now())
    }

    fn start_driver(
        &mut self,
        view: &HostView<'_>,
        cache: &LocalCache,
        discarded_at: Option<Timestamp>,
    ) {
        let id = &cache.id;
        match cache.access(view).server() {
            Ok(server) => {
                let driver = CacheDriver::start(
                    self.context.clone(),
                    id.clone(),
                    server,
                    cache.keys.clone(),
                    discarded_at,
                );
                self.drivers
                    .insert(id.clone(), (cache.process(view), driver));
            }
            Err(error) => {
                tracing::error!(application = %id, %error, "cannot read the cache's certificate");
            }
        }
    }
}

/// The description of a cache server that this host should run for one application.
struct LocalCache {
    id: AppId,
    spec: CacheSpec,
    budget: Budget,
    address: SocketAddr,
    local_key: ApplicationKey,
    /// The versions of the application's key that the cache server should accept from its clients.
    keys: Vec<ApplicationKey>,
    identity: Secret,
    /// The configuration of a volatile cache; `None` for a durable cache.
    volatile: Option<VolatileCache>,
    /// The epoch of the application's singleton lease, if the cache is volatile and only singletons use the cache.
    singleton_epoch: Option<Epoch>,
    config: String,
    /// The directory that holds the cache server's configuration, its certificate and [`DATA_DIR`].
    dir: PathBuf,
    sandbox_dir: PathBuf,
}

impl LocalCache {
    /// Describes the application's cache server on this host. Returns `None` if the application has no server here, or
    /// if the host does not have the application's keys yet.
    fn of(view: &HostView<'_>, id: &AppId, application: &Application) -> Option<Self> {
        let host = &view.options.host;
        let spec = application.spec.cache?;
        if spec.is_durable() && !view.resources.caches.get(id)?.members.contains_key(host) {
            return None;
        }

        let address = view.host.socket(view.placement(id)?.cache_port);
        let HostCredentials {
            keys,
            local_key,
            identity,
        } = view.keys(id)?;
        let keys = keys.trusted();
        let scratch = view.options.dir().join(SCRATCH_DIR).join(id.as_str());

        let (config, dir, volatile) = if spec.is_durable() {
            let dir = view
                .options
                .durable_caches_dir()
                .join(&application.metadata.uid);
            if let Err(error) = crate::encryption::prepare(&view.options.data, &dir) {
                tracing::error!(application = %id, %error, "cannot encrypt the directory of a cache");
                return None;
            }

            (durable_config(address, host, &local_key), dir, None)
        } else {
            let units = view
                .resources
                .units
                .iter()
                .filter(|(_, unit)| unit.spec.application == *id && unit.status.is_home(host));
            let generation =
                cache_generation(host, units.map(|(id, unit)| (id, unit.status.epoch)));
            let cache = VolatileCache {
                address,
                memory_mib: spec.memory_mib,
                keyspace_events: spec.keyspace_events.unwrap_or_default(),
                generation,
                local_key: local_key.clone(),
                keys: keys.clone(),
            };
            (cache.config(), scratch.join("server"), Some(cache))
        };

        let is_private = !spec.is_durable() && application.spec.runs_on_one_host();
        let singleton = application.status.singleton.as_ref();
        Some(Self {
            id: id.clone(),
            singleton_epoch: singleton.map(|status| status.epoch).filter(|_| is_private),
            spec,
            budget: Budget::of(id, application.scope(), host)
                .for_service(application.spec.service_generation.is_some()),
            address,
            local_key,
            keys,
            identity,
            volatile,
            config,
            dir,
            sandbox_dir: scratch.join("sandbox"),
        })
    }

    /// The Unix user ID of the cache server, derived from its port. The server has its own user, because the
    /// application's program must not read the key of the server's certificate.
    fn uid(&self) -> u32 {
        UID_BASE + u32::from(self.address.port())
    }

    fn limits(&self) -> Limits {
        Limits {
            memory_mib: Some(2 * self.spec.memory_mib + OVERHEAD_MIB),
            ..Limits::default()
        }
    }

    fn access(&self, view: &HostView<'_>) -> CacheAccess {
        CacheAccess {
            host: view.options.host.clone(),
            address: self.address,
            identity_file: view.options.application_identity_file(&self.id),
            key: self.local_key.clone(),
            dir: self.dir.clone(),
            sandbox: sandbox::Spec {
                uid: self.uid(),
                dir: self.sandbox_dir.with_extension("scratch"),
                limits: Limits {
                    is_background: true,
                    ..self.limits()
                },
                budget: Some(self.budget.clone()),
                is_required: sandboxed::is_required(view),
                ..sandbox::Spec::default()
            },
        }
    }

    /// Whether a volatile cache's server must reload its credentials, because its configuration or certificate file is
    /// about to change in a way that does not restart the server. Always false for a durable cache.
    fn needs_reload(&self) -> bool {
        let Some(cache) = &self.volatile else {
            return false;
        };

        let read = |name| std::fs::read_to_string(self.dir.join(name)).unwrap_or_default();
        let config = read(CONFIG_FILE);
        config.starts_with(&cache.static_config())
            && (config != self.config || read(IDENTITY_FILE) != self.identity.0)
    }

    /// Whether a durable cache must be restarted to get its new certificate. The driver cannot connect to request a
    /// reload if the server's current certificate has expired or is from before a CA rotation. That happens when a host
    /// returns after an outage.
    fn is_locked_out(&self) -> bool {
        if !self.spec.is_durable() {
            return false;
        }
        let (Ok(last), Ok(next)) = (
            Bundle::read(&self.dir.join(IDENTITY_FILE)),
            Bundle::from_pem(&self.identity.0),
        ) else {
            return false;
        };
        if last.to_pem() == next.to_pem() {
            return false;
        }

        let trusts = |verifier: &Bundle, peer: &Bundle| {
            let issuer = peer.ca_certificate().split("-----END").next();
            issuer.is_some_and(|issuer| verifier.ca_certificate().contains(issuer))
        };
        let is_valid = last.not_after().is_ok_and(|end| end > SystemTime::now());
        !(is_valid && trusts(&last, &next) && trusts(&next, &last))
    }

    async fn reload(&self, view: &HostView<'_>) -> Result<(), dujiang_redis::Error> {
        let Some(cache) = &self.volatile else {
            return Ok(());
        };

        let identity = Identity::from_file(&view.options.application_identity_file(&self.id))
            .map_err(io::Error::other)?;
        cache.reload(&identity).await
    }

    fn prepare(&self, view: &HostView<'_>) -> DesiredProcess {
        let written = self.write_files().inspect_err(|error| {
            tracing::error!(application = %self.id, %error, "cannot write the cache's files");
        });

        DesiredProcess {
            spec: self.process(view),
            address: self.address,
            can_start: written.is_ok(),
            revision: 0,
        }
    }

    fn write_files(&self) -> io::Result<()> {
        let uid = self.uid();
        create_group_dir(&self.dir, uid)?;
        update_file(&self.dir.join(IDENTITY_FILE), &self.identity.0, MODE_PUBLIC)?;
        update_file(&self.dir.join(CONFIG_FILE), &self.config, MODE_PUBLIC)?;

        let data = self.dir.join(DATA_DIR);
        std::fs::create_dir_all(&data)?;
        if !geteuid().is_root() || data.metadata()?.uid() == uid {
            return Ok(());
        }

        // A cache that returns to a host may have another port, and thus another user. `-P` follows no symbolic link.
        let status = Command::new("chown")
            .args(["-R", "-P", &format!("{uid}:{uid}")])
            .arg(&data)
            .status()?;
        if status.success() {
            Ok(())
        } else {
            Err(io::Error::other(format!(
                "chown {}: {status}",
                data.display()
            )))
        }
    }

    fn process(&self, view: &HostView<'_>) -> Spec {
        let data = self.dir.join(DATA_DIR);
        let sandbox = sandbox::Spec {
            uid: self.uid(),
            dir: self.sandbox_dir.clone(),
            mounts: vec![
                Mount::read_only(self.dir.clone()),
                Mount::writable(data.clone()),
            ],
            workdir: data,
            limits: self.limits(),
            network: NetworkMode::Host,
            is_required: sandboxed::is_required(view),
            ..sandbox::Spec::default()
        };
        let mut process = view.options.process(
            &cache_process(&self.id),
            view.options.program.clone(),
            sandboxed::arguments(
                &sandbox,
                Path::new(executable()),
                &[format!("../{CONFIG_FILE}")],
            ),
            String::new(),
            Priority::Serving,
        );

        process.env.extend([self.budget.variable()]);

        // Certificates and rotated passwords are loaded without a restart.
        let mut version = DefaultHasher::new();
        match &self.volatile {
            Some(cache) => cache.static_config().hash(&mut version),
            None => self.config.hash(&mut version),
        }
        // A singleton that returns to this host must not find the entries from before its absence.
        if let Some(epoch) = self.singleton_epoch {
            epoch.0.hash(&mut version);
        }
        process.env.insert(
            "DUJIANG_CACHE_VERSION".to_owned(),
            version.finish().to_string(),
        );

        Spec {
            dir: self.dir.clone(),
            ready: None,
            ..process
        }
    }
}
