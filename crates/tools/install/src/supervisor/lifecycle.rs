//! The startup, maintenance and shutdown sequence of a platform on one machine.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use dujiang_api::Kind as _;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::settings::SettingsSpec;
use dujiang_api::status::Status;
use dujiang_client::Client;
use dujiang_local::data_dir::{
    DataDir, MANIFEST_FILE, RUN_STATE_FILE, RunState, SUPERVISOR_LOG, VERSION, host_dirs,
    is_installed_host, key_dir, operator_file,
};
use dujiang_pki::ca_file;
use dujiang_service::files::FileLock;
use dujiang_service::{files, logging};
use dujiang_types::{AppId, DcId, Failure};
use futures_util::future::try_join_all;
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::time::sleep;

use super::children::{self, Children, POWER_POLL_INTERVAL};
use super::enrollment::enroll;
use super::preflight;
use crate::host::{self, HostConfig};
use crate::identities::{Issuer, RENEWAL_INTERVAL};
use crate::initial_keys::import_secret;
use crate::manifest::{Checks, ControlPlane, Manifest};
use crate::readiness::{self, WaitError};
use crate::reporter::{NotesOnly, Reporter};

/// The progress message that `dujiang up` and `dujiang down` show while the local platform stops.
pub const STOPPING: &str =
    "stopping gateways and applications, then databases, then the control plane";
/// How long `dujiang down` waits for the supervisor to stop. This exceeds the sum of all grace periods.
const STOP_TIMEOUT: Duration = Duration::from_secs(90);

/// The options of `dujiang up` that select which local platform the supervisor runs, and how.
#[derive(Debug, Clone)]
pub struct Options {
    /// The path of the platform manifest to apply; `None` selects the manifest that was applied last.
    pub manifest: Option<PathBuf>,
    /// The data directory that holds the local platform's state. It is created if it does not exist.
    pub data: PathBuf,
    /// Whether to run the control plane on etcd with several servers, regardless of what the manifest says. Set by
    /// `--ha`.
    pub ha: bool,
    /// The file with the secret of an earlier platform, whose backups a new one can then restore.
    pub secret: Option<PathBuf>,
}

/// Runs a whole platform on one machine for `dujiang up`. It holds the lock of the data directory, and starts, restarts
/// and stops the processes that run from that directory.
#[derive(Debug)]
pub struct Supervisor {
    /// The locked data directory.
    pub data: DataDir,
    manifest: Manifest,
    secret: Option<PathBuf>,
    /// The configurations of the simulated hosts that an earlier `dujiang up` has installed in the data directory.
    installed: Vec<HostConfig>,
    children: Children,
    _lock: FileLock,
}

/// A local platform that the supervisor has started, with a client for its API. Its manifest is applied and its hosts
/// have joined, but its units may not serve yet.
#[derive(Debug)]
pub struct Started {
    /// An API client with the supervisor's operator identity.
    pub client: Client,
    /// The manifest with the specs that are now in effect.
    pub manifest: Manifest,
}

impl Supervisor {
    /// Creates the supervisor of a local platform, without starting a process. Validates the manifest, creates and
    /// locks the data directory, and runs the preflight checks. Also redirects this process's log to that directory.
    /// Returns `None` if another supervisor holds the lock.
    pub fn new(options: &Options) -> Result<Option<Self>, Failure> {
        let mut manifest = read_manifest(options)?;
        let data = DataDir::create_local_platform(&options.data)?;
        let Ok(lock) = data.lock()? else {
            return Ok(None);
        };

        let log = data.join(SUPERVISOR_LOG);
        let opened = File::options().create(true).append(true).open(&log);
        logging::to_file(opened.map_err(Failure::file("open", &log))?);
        tracing::info!(version = VERSION, platform = %manifest.platform, "the supervisor is starting");

        let mut installed: Vec<HostConfig> = Vec::new();
        for dir in host_dirs(data.path()) {
            installed.extend(HostConfig::find_in(&dir)?);
        }
        if options.ha || installed.iter().any(|host| host.spec.control) {
            manifest.control = ControlPlane::Replicated;
        }

        preflight::check_store(&manifest, &installed, &data)?;
        preflight::check_ports(&manifest, data.path())?;

        Ok(Some(Self {
            children: Children::new(&data, &manifest)?,
            data,
            manifest,
            secret: options.secret.clone(),
            installed,
            _lock: lock,
        }))
    }

    /// The manifest that [`Self::start`] will apply.
    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// Whether this start creates an empty platform: none has run in the directory, and no earlier platform's backups
    /// are to be restored.
    pub fn is_new(&self) -> bool {
        self.installed.is_empty()
            && self.secret.is_none()
            && !self.data.join(MANIFEST_FILE).exists()
    }

    /// Marks this run as a demonstration, and replaces the arguments of the given applications.
    ///
    /// The saved copy of the manifest stays as it is. The next start without a demonstration therefore reverts both
    /// changes.
    pub fn mark_demonstration(&mut self, arguments: &BTreeMap<AppId, Vec<String>>) {
        self.manifest.settings.demonstration = true;
        for resource in &mut self.manifest.resources {
            if resource.kind == SettingsSpec::KIND {
                resource.spec["demonstration"] = true.into();
            } else if resource.kind == ApplicationSpec::KIND
                && let Some((_, args)) = arguments
                    .iter()
                    .find(|(id, _)| id.as_str() == resource.id())
            {
                resource.spec["args"] = args.clone().into();
            }
        }
    }

    /// Creates the platform unless it exists, applies the manifest, starts the installed hosts, and joins the other
    /// hosts.
    pub async fn start(&self, reporter: &dyn Reporter) -> Result<Started, Failure> {
        let state = RunState {
            version: VERSION.to_owned(),
            program: std::env::current_exe().unwrap_or_default(),
            supervisor: std::process::id(),
            control: self.manifest.control_urls(),
            platform: self.manifest.platform.to_string(),
        };
        self.data.write(RUN_STATE_FILE, &state)?;

        let notes = NotesOnly(reporter);
        reporter.progress("starting the control plane");
        self.start_control_plane()?;
        let issuer = Issuer::open(&DataDir::open(&key_dir(self.data.path()))?)?;
        let client = Client::new(&state.control, &issuer.supervisor_identity()?)?;
        let manifest = host::apply(&client, &self.manifest, &self.data, &self.children, &notes)
            .await
            .map_err(|failure| self.explain_fenced_store(failure))?;
        self.renew_operator()?;
        children::stop_removed_agents(&self.data, &self.manifest).await;

        reporter.progress(readiness::STARTING_DATA_CENTERS);
        let hosts = self.manifest.hosts();
        let mut joins = Vec::new();
        for (name, spec) in &hosts {
            if self.is_installed(&spec.dc) {
                self.children.start_agent(&spec.dc);
            } else if !self.is_powered_off(&spec.dc) {
                joins.push(Box::pin(enroll(
                    &client,
                    &self.data,
                    name,
                    &self.children,
                    &notes,
                )));
            }
        }
        try_join_all(joins).await?;

        Ok(Started { client, manifest })
    }

    /// Starts the control plane of a local platform. If etcd members are already installed, starts their agents.
    /// Otherwise runs `init`, which creates the platform if needed and starts its first control server.
    fn start_control_plane(&self) -> Result<(), Failure> {
        let hosts = self.manifest.hosts();
        let founder = hosts.iter().find(|(_, spec)| spec.control);
        let dir = founder.map_or_else(
            || self.data.path().to_owned(),
            |(_, spec)| self.data.host_dir(&spec.dc),
        );
        if let Some(file) = &self.secret {
            import_secret(&dir, &self.manifest, file)?;
        }

        if founder.is_none() || self.installed.is_empty() {
            let name = founder.map(|(name, _)| name);
            return host::init(&self.manifest, name, &dir, &self.children).map(drop);
        }

        for member in self
            .installed
            .iter()
            .filter(|host| host.spec.is_store_member())
        {
            self.children.start_agent(&member.spec.dc);
        }
        Ok(())
    }

    fn is_installed(&self, dc: &DcId) -> bool {
        is_installed_host(&self.data.host_dir(dc))
    }

    fn is_powered_off(&self, dc: &DcId) -> bool {
        self.data.power_off_marker(dc).exists()
    }

    /// Improves the hint of a startup failure if a data center is powered off. After an outage, etcd waits for every
    /// control host, so the hint suggests starting that data center or running `dujiang store resume`.
    fn explain_fenced_store(&self, failure: Failure) -> Failure {
        let mut data_centers = self.manifest.data_centers.keys();
        match data_centers.find(|dc| self.is_powered_off(dc)) {
            Some(dc) if self.manifest.control == ControlPlane::Replicated && failure.hint.is_some() => failure.hint(format!(
                "the store waits for {dc}, which is powered off; start it, or run `dujiang store resume` while `up` waits"
            )),
            _ => failure,
        }
    }

    /// Waits until everything in the manifest serves. On timeout, the error describes what is missing.
    pub async fn wait_until_serving(
        &self,
        started: &Started,
        reporter: &dyn Reporter,
    ) -> Result<(), WaitError> {
        let missing = |status: &Status| {
            let is_off = |dc: &DcId| self.is_powered_off(dc) || !self.is_installed(dc);
            let missing = readiness::missing(&started.manifest, status, is_off)?;
            let errors = self.children.errors();
            reporter.progress(errors.first().map_or(missing.stage, String::as_str));

            let mut parts = vec![missing.parts];
            parts.extend(errors);
            Some(parts.join("; "))
        };

        readiness::wait(
            &started.client,
            readiness::SERVING_TIMEOUT,
            |_details| {},
            missing,
        )
        .await
        .map(drop)
    }

    /// The supervisor's background loop, which never returns: kills or restarts data centers as drills power them off
    /// and on, and keeps the local operator's certificate valid. Also runs during [`Self::start`].
    pub async fn maintain(&self) -> ! {
        let mut last_renewal = Instant::now();
        loop {
            sleep(POWER_POLL_INTERVAL).await;
            self.children.reconcile_power();

            if last_renewal.elapsed() >= RENEWAL_INTERVAL {
                last_renewal = Instant::now();
                if let Err(error) = self.renew_operator() {
                    tracing::error!(%error, "certificate renewal failed");
                }
            }
        }
    }

    /// Keeps the local operator's certificate in the top-level data directory current. With a replicated control plane,
    /// that directory has no root keys, so the certificate and the CA are copied from a control host, whose agent
    /// renews them.
    fn renew_operator(&self) -> Result<(), Failure> {
        let data = self.data.path();
        if self.manifest.control != ControlPlane::Replicated {
            return Issuer::open(&self.data)?.renew_operator();
        }

        let source = key_dir(data);
        mirror(&ca_file(&source), &ca_file(data), files::MODE_PUBLIC)?;
        mirror(
            &operator_file(&source),
            &operator_file(data),
            files::MODE_SECRET,
        )
    }

    /// Stops all processes of the local platform gracefully, and releases the lock of its data directory. The data
    /// remains.
    pub async fn stop(self) -> Result<(), Failure> {
        self.children.stop().await;
        tracing::info!("the platform has stopped");
        self.data.remove(RUN_STATE_FILE)
    }
}

fn read_manifest(options: &Options) -> Result<Manifest, Failure> {
    let on_servers = || {
        Failure::usage("`up` simulates its own hosts, but this platform is installed on servers")
            .hint("use `dujiang init`, or a manifest without hosts and another --data DIR")
    };
    if is_installed_host(&options.data) {
        return Err(on_servers());
    }

    let file = match &options.manifest {
        Some(file) => file.clone(),
        None if options.data.join(MANIFEST_FILE).exists() => {
            DataDir::open(&options.data)?.join(MANIFEST_FILE)
        }
        None => {
            let message = format!("there is no platform in {} yet", options.data.display());
            return Err(Failure::usage(message).hint("name the platform's manifest with -f"));
        }
    };

    let manifest = Manifest::read(&file, Checks::Host)?;
    if !manifest.is_local() {
        return Err(on_servers());
    }

    Ok(manifest)
}

/// Copies the file `source` to `copy` atomically with the permissions `mode`, unless `copy` already has the same
/// content.
fn mirror(source: &Path, copy: &Path, mode: u32) -> Result<(), Failure> {
    let content = fs::read(source).map_err(Failure::file("read", source))?;
    if fs::read(copy).is_ok_and(|current| current == content) {
        return Ok(());
    }

    files::write_atomically(copy, &content, mode).map_err(Failure::file("write", copy))
}

/// Stops the local platform in `data` for `dujiang down`: signals its supervisor and waits, or stops the processes that
/// a killed supervisor has left. Returns the directory's lock, which keeps another `up` from starting, and whether
/// anything was running.
pub async fn shut_down(data: &DataDir) -> Result<(FileLock, bool), Failure> {
    let deadline = Instant::now() + STOP_TIMEOUT;
    let mut signalled = None;
    while Instant::now() < deadline {
        match data.lock()? {
            Ok(lock) => {
                let had_orphans = children::stop_orphans(data.path()).await;
                data.remove(RUN_STATE_FILE)?;
                return Ok((lock, had_orphans || signalled.is_some()));
            }
            Err(pid) if pid.cast_signed() > 0 && signalled != Some(pid) => {
                match kill(Pid::from_raw(pid.cast_signed()), Signal::SIGTERM) {
                    Ok(()) | Err(Errno::ESRCH) => signalled = Some(pid),
                    Err(error) => {
                        return Err(Failure::because(
                            format!("cannot signal the supervisor (process {pid})"),
                            &error,
                        )
                        .hint("run this as the user who runs the platform"));
                    }
                }
            }
            Err(_) => sleep(readiness::POLL_INTERVAL).await,
        }
    }

    let log = data.join(SUPERVISOR_LOG);
    Err(Failure::failed(format!(
        "the platform did not stop within {} s",
        STOP_TIMEOUT.as_secs()
    ))
    .hint(format!(
        "see {}; if the supervisor hangs, kill it and run `dujiang down` again",
        log.display()
    )))
}
