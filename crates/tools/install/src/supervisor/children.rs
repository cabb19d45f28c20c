//! The supervisor's child processes: each host's agent and, on the embedded store, the control server.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dujiang_local::data_dir::DataDir;
use dujiang_local::processes::{ENV_DATA, ENV_DC};
use dujiang_pki::plain_http_client;
use dujiang_service::process::{Priority, Process, ProcessSupervisor, Spec};
use dujiang_types::{DcId, Failure};
use futures_util::future::join_all;

use crate::host::{HostConfig, ServiceManager};
use crate::manifest::{ControlPlane, Manifest};
use crate::processes;

/// How often the supervisor of `dujiang up` looks for the marker files with which drills power a data center off. The
/// interval is shorter than the backoff before a killed process is restarted.
pub(super) const POWER_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long an agent may take to shut down, which allows it to stop its gateway, applications and databases in
/// sequence.
const AGENT_GRACE: Duration = Duration::from_secs(40);
/// How long the control server may take to shut down, which allows it to finish in-flight requests.
const CONTROL_GRACE: Duration = Duration::from_secs(5);
/// How long the supervisor waits between SIGTERM and SIGKILL when it stops the processes that have outlived their
/// agent.
const SWEEP_GRACE: Duration = Duration::from_secs(5);
/// Environment variable that changes with the binary, so that processes of another build are replaced.
const ENV_BUILD: &str = "DUJIANG_BUILD";

/// The child processes that the supervisor of `dujiang up` starts and restarts: one agent per simulated host and, with
/// the embedded store, the control server.
#[derive(Debug)]
pub(super) struct Children {
    data: DataDir,
    program: PathBuf,
    build: String,
    control_plane: ControlPlane,
    /// The launchers by data center. A launcher is a command that is put in front of the agent's command line, for
    /// example to run the agent in another network namespace.
    launchers: BTreeMap<DcId, Vec<String>>,
    /// The HTTP client that `ProcessSupervisor` requires. It sends no readiness probes, because the status API shows
    /// when a child is ready.
    http: reqwest::Client,
    control: OnceCell<ProcessSupervisor>,
    agents: RefCell<BTreeMap<DcId, Agent>>,
}

/// A supervised agent, or the spec of one whose data center is powered off.
#[derive(Debug)]
enum Agent {
    Running(ProcessSupervisor, Spec),
    Off(Spec),
}

impl ServiceManager for Children {
    fn check_directory(&self, _: &Path) -> Result<(), Failure> {
        Ok(())
    }

    /// Always succeeds, because the preflight check has already covered every address, except addresses in the network
    /// namespace of a launcher.
    fn check_address(&self, _: &HostConfig) -> Result<(), Failure> {
        Ok(())
    }

    /// Starts supervising the agent of the host in `data`, or the standalone control server if `data` has no host. A
    /// process that has survived an earlier supervisor is adopted.
    fn start(&self, data: &DataDir) -> Result<(), Failure> {
        if let Some(host) = HostConfig::find(data)? {
            self.start_agent(&host.spec.dc);
        } else if let ControlPlane::Single(listen) = self.control_plane {
            let mut spec = self.spec("control", "control", data.path());
            spec.args
                .extend(["--listen".to_owned(), listen.to_string()]);
            self.control
                .get_or_init(|| ProcessSupervisor::start(spec, self.http.clone()));
        }

        Ok(())
    }

    fn hint(&self, data: &DataDir) -> String {
        let mut parts = self.errors();
        parts.push(format!(
            "see `dujiang logs --data {}`",
            data.path().display()
        ));
        parts.join("; ")
    }
}

impl Children {
    /// Prepares the supervision of a local platform's agents and control server, without starting a process yet.
    pub(super) fn new(data: &DataDir, manifest: &Manifest) -> Result<Self, Failure> {
        let program = std::env::current_exe()
            .map_err(|error| Failure::because("cannot locate the current executable", &error))?;
        let http = plain_http_client()
            .build()
            .map_err(|error| Failure::because("cannot create an HTTP client", &error))?;

        Ok(Self {
            data: data.clone(),
            build: build_id(&program),
            program,
            control_plane: manifest.control,
            launchers: manifest.settings.launchers.clone(),
            http,
            control: OnceCell::new(),
            agents: RefCell::default(),
        })
    }

    /// Starts the agent of a data center's simulated host, and keeps it running from now on. If the data center is
    /// powered off, the agent starts when the power returns.
    pub(super) fn start_agent(&self, dc: &DcId) {
        let mut spec = self.spec(&format!("agent-{dc}"), "agent", &self.data.host_dir(dc));
        spec.env.insert(ENV_DC.to_owned(), dc.to_string());

        if let Some([launcher, launcher_args @ ..]) = self.launchers.get(dc).map(Vec::as_slice) {
            let mut args = launcher_args.to_vec();
            args.push(spec.program.display().to_string());
            args.append(&mut spec.args);

            spec.program = launcher.into();
            spec.args = args;
        }

        self.agents
            .borrow_mut()
            .entry(dc.clone())
            .or_insert(Agent::Off(spec));
        self.reconcile_power();
    }

    /// Applies the power-off markers, the files with which drills simulate a power failure. Kills all processes of each
    /// data center that has a marker. For every other data center, starts its agent, or takes over an agent that is
    /// already running.
    pub(super) fn reconcile_power(&self) {
        for (dc, agent) in self.agents.borrow_mut().iter_mut() {
            let off = self.data.power_off_marker(dc).exists();
            match agent {
                Agent::Running(_, spec) if off => {
                    // Stop supervising first, so that the killed agent is not restarted.
                    *agent = Agent::Off(spec.clone());
                    let killed = processes::kill_data_center(self.data.path(), dc);
                    tracing::warn!(%dc, killed, "the data center is powered off");
                }
                // Catch processes that were starting during the first kill.
                Agent::Off(_) if off => {
                    processes::kill_data_center(self.data.path(), dc);
                }
                Agent::Off(spec) => {
                    tracing::info!(%dc, "starting the agent");
                    *agent = Agent::Running(
                        ProcessSupervisor::start(spec.clone(), self.http.clone()),
                        spec.clone(),
                    );
                }
                Agent::Running(..) => {}
            }
        }
    }

    /// Describes each child process that should be running but keeps exiting, for progress and error messages. The list
    /// is empty if there is no such child.
    pub(super) fn errors(&self) -> Vec<String> {
        let control = self.control.get().and_then(exit_reason);
        let mut errors =
            Vec::from_iter(control.map(|reason| format!("the control server {reason}")));

        for (dc, agent) in self.agents.borrow().iter() {
            if let Agent::Running(process, _) = agent {
                errors.extend(
                    exit_reason(process).map(|reason| format!("the agent of {dc} {reason}")),
                );
            }
        }

        errors
    }

    /// Stops the local platform: first the agents gracefully, then the control server, which must renew leases as long
    /// as databases run. Finally stops any process of the platform that is still running.
    pub(super) async fn stop(mut self) {
        let agents = self.agents.take().into_values();
        let stops = agents.filter_map(|agent| match agent {
            Agent::Running(process, _) => Some(process.stop(AGENT_GRACE)),
            Agent::Off(_) => None,
        });
        join_all(stops).await;
        if let Some(control) = self.control.take() {
            control.stop(CONTROL_GRACE).await;
        }

        let orphans = processes::sweep(self.data.path(), SWEEP_GRACE).await;
        if orphans > 0 {
            tracing::warn!(orphans, "stopped orphaned processes");
        }
    }

    /// Describes how to run the child process `dujiang SUBCOMMAND --data DATA` under supervision: its arguments, its
    /// environment, its log file, and its process record, which is named after `name`.
    fn spec(&self, name: &str, subcommand: &str, data: &Path) -> Spec {
        let path = data.display().to_string();
        Spec {
            name: name.to_owned(),
            program: self.program.clone(),
            args: vec![subcommand.to_owned(), "--data".to_owned(), path.clone()],
            env: BTreeMap::from([
                (ENV_DATA.to_owned(), path),
                (ENV_BUILD.to_owned(), self.build.clone()),
            ]),
            dir: self.data.path().to_owned(),
            log: data.join(format!("log/{subcommand}.log")),
            record: self.data.join(format!("run/{name}.json")),
            ready: None,
            priority: Priority::Critical,
        }
    }
}

/// Stops the surviving agents of data centers that are not in the manifest any more.
pub(super) async fn stop_removed_agents(data: &DataDir, manifest: &Manifest) {
    for record in records(data.path()) {
        let name = record
            .file_stem()
            .map_or_default(|name| name.to_string_lossy().into_owned());
        let Some(dc) = name.strip_prefix("agent-") else {
            continue;
        };

        if manifest.hosts().values().all(|host| host.dc.as_str() != dc) {
            tracing::info!(
                dc,
                "stopping the agent of a data center that is not in the manifest any more"
            );
            stop_recorded(&record, AGENT_GRACE).await;
        }
    }
}

/// Stops the processes that a killed supervisor left running: agents first, then the control server, then all others.
/// Returns whether any process was running.
pub(super) async fn stop_orphans(data: &Path) -> bool {
    let any_running = !processes::list(data, None).is_empty();
    let (agents, others): (Vec<_>, Vec<_>) = records(data).into_iter().partition(|record| {
        record
            .file_name()
            .is_some_and(|name| name.to_string_lossy().starts_with("agent-"))
    });
    join_all(
        agents
            .iter()
            .map(|record| stop_recorded(record, AGENT_GRACE)),
    )
    .await;
    join_all(
        others
            .iter()
            .map(|record| stop_recorded(record, CONTROL_GRACE)),
    )
    .await;
    processes::sweep(data, SWEEP_GRACE).await;

    any_running
}

/// The paths of the process records in `run/`: one file for each agent and for the control server. With a record, a
/// later command can find and stop a process that has outlived its supervisor.
fn records(data: &Path) -> Vec<PathBuf> {
    let Ok(entries) = std::fs::read_dir(data.join("run")) else {
        return Vec::new();
    };

    let paths = entries.flatten().map(|entry| entry.path());
    let is_record = |path: &PathBuf| {
        path.file_name().is_some_and(|name| {
            let name = name.to_string_lossy();
            name == "control.json" || name.starts_with("agent-") && name.ends_with(".json")
        })
    };

    paths.filter(is_record).collect()
}

async fn stop_recorded(record: &Path, grace: Duration) {
    match Process::adopt(record) {
        Ok(Some(process)) => {
            if let Err(error) = process.stop(grace).await {
                tracing::error!(record = %record.display(), %error, source = %error.source, "cannot stop a process");
            }
        }
        Ok(None) => {}
        Err(error) => {
            tracing::error!(record = %record.display(), %error, "cannot read a process record");
        }
    }
    if let Err(error) = dujiang_service::files::remove_file(record) {
        tracing::warn!(record = %record.display(), %error, "cannot remove a process record");
    }
}

fn exit_reason(process: &ProcessSupervisor) -> Option<String> {
    let status = process.status();
    (status.pid.is_none() && status.starts > 0).then(|| format!("keeps exiting: {}", status.note))
}

/// Returns an identifier that changes whenever the binary is compiled again.
fn build_id(program: &Path) -> String {
    let version = dujiang_local::data_dir::VERSION;
    match std::fs::metadata(program) {
        Ok(meta) => format!("{version}-{}-{}-{}", meta.ino(), meta.mtime(), meta.size()),
        Err(_) => version.to_owned(),
    }
}
