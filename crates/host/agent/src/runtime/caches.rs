//! Runs a Redis or Valkey server in a sandbox for each application that declares a cache.
//!
//! A volatile cache is restarted, and thus emptied, when its generation or its certificate changes. The data of a durable one
//! stays on the host until its application is purged.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use dujiang_api::AppId;
use dujiang_api::bindings::cache_generation;
use dujiang_api::platform::Application;
use dujiang_api::protocol::Secret;
use dujiang_api::report::InstanceReport;
use dujiang_api::workload::CacheSpec;
use dujiang_pki::{ApplicationKey, Identity};
use dujiang_redis::{IDENTITY_FILE, Server, durable_config, executable, volatile_config};
use dujiang_service::files::{self, MODE_PUBLIC};
use dujiang_service::process::{Priority, Spec};
use dujiang_service::sandbox::{self, Limits, Mount, NetworkMode};
use futures_util::future::join_all;
use nix::unistd::geteuid;

use super::cache_driver::{CacheDriver, DriverContext};
use super::dependencies::cache_process;
use super::processes::{UID_BASE, create_group_dir, remove_others, update_file};
use super::{HostView, sandboxed};
use crate::supervised::{DesiredProcess, ProcessSet};

/// Holds a directory for each running server, with everything that need not outlast it.
const SCRATCH_DIR: &str = "caches";
const CONFIG_FILE: &str = "server.conf";
const DATA_DIR: &str = "data";
/// What a server may use besides its data and a snapshot of that: buffers of clients and replicas, and scripts.
const OVERHEAD_MIB: u32 = 256;

#[derive(Debug)]
pub(crate) struct Caches {
    processes: ProcessSet,
    context: DriverContext,
    /// The driver of each durable cache, with the process that it drives.
    drivers: BTreeMap<AppId, (Spec, CacheDriver)>,
}

impl Caches {
    pub(crate) fn new(client: reqwest::Client, context: DriverContext) -> Self {
        Self {
            processes: ProcessSet::new(client),
            context,
            drivers: BTreeMap::new(),
        }
    }

    pub(crate) async fn apply(&mut self, view: &HostView<'_>) {
        let servers: Vec<LocalCache> = view
            .applications()
            .filter_map(|(id, application)| LocalCache::of(view, id, application))
            .collect();
        let desired = servers.iter().map(|server| server.prepare(view)).collect();
        self.replace(desired).await;

        for server in &servers {
            if server.spec.durable && !self.drivers.contains_key(&server.id) {
                self.start_driver(view, server);
            }
        }

        remove_others(
            &view.options.dir().join(SCRATCH_DIR),
            &view.options.trash(),
            |dir| servers.iter().any(|server| server.id.as_str() == dir),
        );
    }

    pub(crate) fn report(&self) -> BTreeMap<String, InstanceReport> {
        self.processes.report()
    }

    pub(crate) async fn stop(&mut self) {
        self.replace(Vec::new()).await;
    }

    /// Seals the servers that are about to stop, then stops and starts processes.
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

    fn start_driver(&mut self, view: &HostView<'_>, cache: &LocalCache) {
        let id = &cache.id;
        match Identity::from_file(&view.options.application_identity_file(id)) {
            Ok(identity) => {
                let server = Server::new(
                    view.options.host.clone(),
                    cache.address,
                    identity,
                    cache.key.clone(),
                );
                let driver = CacheDriver::start(self.context.clone(), id.clone(), server);
                self.drivers
                    .insert(id.clone(), (cache.process(view), driver));
            }
            Err(error) => {
                tracing::error!(application = %id, %error, "cannot read the cache's certificate");
            }
        }
    }
}

/// A server that the host should run.
struct LocalCache {
    id: AppId,
    spec: CacheSpec,
    address: SocketAddr,
    key: ApplicationKey,
    identity: Secret,
    config: String,
    /// Holds the configuration, the certificate and [`DATA_DIR`].
    dir: PathBuf,
    sandbox_dir: PathBuf,
}

impl LocalCache {
    /// `None` if the application has no server here, and until the host has its keys.
    fn of(view: &HostView<'_>, id: &AppId, application: &Application) -> Option<Self> {
        let host = &view.options.host;
        let spec = application.spec.cache?;
        if spec.durable && !view.resources.caches.get(id)?.members.contains_key(host) {
            return None;
        }

        let address = view.host.socket(view.placement(id)?.cache_port);
        let (key, identity) = view.keys(id)?;
        let scratch = view.options.dir().join(SCRATCH_DIR).join(id.as_str());

        let (config, dir) = if spec.durable {
            let dir = view
                .options
                .durable_caches_dir()
                .join(&application.metadata.uid);
            (durable_config(address, host, &key), dir)
        } else {
            let units = view.resources.units.iter().filter(|(_, unit)| {
                unit.spec.application == *id && unit.status.host_in(&unit.status.home) == Some(host)
            });
            let generation =
                cache_generation(host, units.map(|(id, unit)| (id, unit.status.epoch)));
            (
                volatile_config(address, spec.memory_mib, &key, &generation),
                scratch.join("server"),
            )
        };

        Some(Self {
            id: id.clone(),
            spec,
            address,
            key,
            identity,
            config,
            dir,
            sandbox_dir: scratch.join("sandbox"),
        })
    }

    /// The server has a user of its own, because the program must not read the certificate's key.
    fn uid(&self) -> u32 {
        UID_BASE + u32::from(self.address.port())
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
            limits: Limits {
                memory_mib: Some(2 * self.spec.memory_mib + OVERHEAD_MIB),
                ..Limits::default()
            },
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

        // The driver of a durable cache reloads its certificate without a restart.
        let mut version = DefaultHasher::new();
        self.config.hash(&mut version);
        if !self.spec.durable {
            self.identity.0.hash(&mut version);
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
