//! The startup, maintenance and shutdown sequence of a platform.

use std::cell::RefCell;
use std::convert::Infallible;
use std::fs::File;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use dujiang_client::Client;
use dujiang_service::logging;
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::time::sleep;

use super::children::{self, Children, POWER_POLL_INTERVAL};
use super::readiness::WaitError;
use super::{merge, preflight, readiness};
use crate::data_dir::{
    DataDir, HOST_FILE, Lock, MANIFEST_FILE, RUN_STATE_FILE, RunState, SUPERVISOR_LOG, VERSION,
};
use crate::failure::Failure;
use crate::identities::{Issuer, RENEWAL_INTERVAL};
use crate::manifest::{Checks, ControlPlane, Manifest};
use crate::store;

/// The progress message during shutdown.
pub const STOPPING: &str =
    "stopping gateways and applications, then databases, then the control plane";
/// Allows for opening the redb file or forming an etcd quorum.
const CONTROL_START_TIMEOUT: Duration = Duration::from_secs(30);
/// Exceeds the sum of all grace periods.
const STOP_TIMEOUT: Duration = Duration::from_secs(90);

/// Selects the platform to run.
#[derive(Debug, Clone)]
pub struct Options {
    /// The manifest; `None` selects the one applied last.
    pub manifest: Option<PathBuf>,
    /// The data directory.
    pub data: PathBuf,
    /// Replicates the control plane, regardless of the manifest.
    pub ha: bool,
}

/// Receives messages for the user during startup.
pub trait Reporter {
    /// Replaces the transient progress message.
    fn progress(&self, message: &str);
    /// Prints a permanent line.
    fn note(&self, line: &str);
}

/// Owns a data directory and the processes that run from it.
#[derive(Debug)]
pub struct Supervisor {
    /// The locked data directory.
    pub data: DataDir,
    /// An API client with the supervisor's operator identity.
    pub client: Client,
    manifest: Manifest,
    issuer: Issuer,
    /// Never borrowed across an await.
    children: RefCell<Children>,
    _lock: Lock,
}

impl Supervisor {
    /// Validates the manifest, then locks the directory, runs the preflight checks and issues certificates.
    /// Redirects this process's log to the directory. Returns `None` if another supervisor holds the lock.
    pub async fn new(options: &Options) -> Result<Option<Self>, Failure> {
        let file = match &options.manifest {
            Some(file) => file.clone(),
            None if options.data.join(MANIFEST_FILE).exists() => {
                DataDir::open(&options.data)?.join(MANIFEST_FILE)
            }
            None => {
                return Err(Failure::usage(format!(
                    "there is no platform in {} yet",
                    options.data.display()
                ))
                .hint("pass a manifest, for example -f examples/two-regions.yaml"));
            }
        };

        let mut manifest = Manifest::read(&file, Checks::Host)?;
        if !manifest.declared_hosts.is_empty() || options.data.join(HOST_FILE).exists() {
            return Err(Failure::usage("`up` simulates its own hosts, but this platform is installed on real ones")
                .hint("use `dujiang init` and `systemctl start dujiang`, or a manifest without `hosts` and another --data DIR"));
        }

        let data = DataDir::prepare(&options.data)?;
        preflight::check_postgres(&data.join("dc"))?;

        let Ok(lock) = data.lock()? else {
            return Ok(None);
        };

        let log = data.join(SUPERVISOR_LOG);
        logging::to_file(
            File::options()
                .create(true)
                .append(true)
                .open(&log)
                .map_err(Failure::file("open", &log))?,
        );
        tracing::info!(version = VERSION, platform = %manifest.platform, "the supervisor is starting");
        store::resume(&data).await?;
        if options.ha {
            manifest.control = ControlPlane::Replicated;
        }

        data.adopt_control_plane(&mut manifest)?;
        preflight::check_store(&manifest, &data)?;
        preflight::check_ports(&manifest, data.path())?;

        let issuer = Issuer::prepare(&data, &manifest)?;
        issuer.renew_operator()?;
        issuer.renew_agents(&data, &manifest)?;

        let identity = issuer.supervisor_identity()?;
        let children = RefCell::new(Children::new(&data, &identity)?);
        let client = Client::new(&manifest.control_urls(None), &identity)?;
        Ok(Some(Self {
            data,
            client,
            manifest,
            issuer,
            children,
            _lock: lock,
        }))
    }

    /// Starts the control plane and the agents, and applies the manifest. Returns it with the specs now in effect.
    pub async fn start(&self, reporter: &impl Reporter) -> Result<Manifest, Failure> {
        let Self {
            data,
            manifest,
            client,
            ..
        } = self;
        let state = RunState {
            version: VERSION.to_owned(),
            program: std::env::current_exe().unwrap_or_default(),
            supervisor: std::process::id(),
            control: client.endpoints().to_vec(),
            platform: manifest.platform.to_string(),
        };

        data.write(RUN_STATE_FILE, &state)?;
        merge::write_settings(manifest, data)?;
        self.start_control(reporter).await?;
        reporter.progress("applying the manifest");

        let effective = merge::apply(client, manifest, data, |line| reporter.note(line)).await?;
        if manifest.control != ControlPlane::Replicated {
            self.start_agents().await;
        }

        Ok(effective)
    }

    async fn start_agents(&self) {
        children::stop_removed_agents(&self.data, &self.manifest).await;
        self.children.borrow_mut().start_agents(&self.manifest);
    }

    async fn start_control(&self, reporter: &impl Reporter) -> Result<(), Failure> {
        let log = if let ControlPlane::Single(listen) = self.manifest.control {
            self.children
                .borrow_mut()
                .start_control(listen, &self.manifest);
            "log/control.log"
        } else {
            // The agents run the control servers.
            self.start_agents().await;
            "dc/*/log/{control,etcd}.log"
        };

        let progress = |message: &str| reporter.progress(message);
        let elected = readiness::wait(
            &self.client,
            CONTROL_START_TIMEOUT,
            progress,
            readiness::leader,
        );

        elected.await.map(drop).map_err(|reason| {
            let reason = self
                .children
                .borrow()
                .control_error()
                .unwrap_or_else(|| reason.to_string());
            Failure::failed(format!("the control plane did not start: {reason}"))
                .hint(format!("see {}", self.data.join(log).display()))
        })
    }

    /// Waits until everything in `manifest` serves. On timeout, the error describes what is missing.
    pub async fn wait_until_serving(
        &self,
        manifest: &Manifest,
        reporter: &impl Reporter,
    ) -> Result<(), WaitError> {
        let progress = |message: &str| reporter.progress(message);
        let serving = readiness::wait(
            &self.client,
            readiness::SERVING_TIMEOUT,
            progress,
            |status| {
                let missing = readiness::missing(manifest, status, |dc| {
                    self.data.power_off_marker(dc).exists()
                })?;
                Some(
                    [vec![missing], self.children.borrow().agent_errors()]
                        .concat()
                        .join("; "),
                )
            },
        );

        serving.await.map(drop)
    }

    /// Applies power-off markers and renews the certificates of the operator and the witness.
    pub async fn maintain(&self) -> Infallible {
        let mut last_renewal = Instant::now();
        loop {
            sleep(POWER_POLL_INTERVAL).await;
            self.children.borrow_mut().reconcile_power();
            if last_renewal.elapsed() >= RENEWAL_INTERVAL {
                last_renewal = Instant::now();
                let witness = self.issuer.renew_witness(&self.data, &self.manifest);
                if let Err(error) = self.issuer.renew_operator().and(witness) {
                    tracing::error!(%error, "certificate renewal failed");
                }
            }
        }
    }

    /// Stops all processes gracefully and releases the directory.
    pub async fn stop(self) -> Result<(), Failure> {
        self.children.into_inner().stop().await;
        tracing::info!("the platform has stopped");
        self.data.remove(RUN_STATE_FILE)
    }
}

/// Stops the directory's supervisor, or the processes that a killed one has left.
/// Returns the directory's lock and whether anything was running.
pub async fn shut_down(data: &DataDir) -> Result<(Lock, bool), Failure> {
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
