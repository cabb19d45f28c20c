//! The supervisor's child processes: the control server and one agent per data center.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dujiang_agent::IdentityDir;
use dujiang_api::DcId;
use dujiang_pki::{AllowedPeers, Identity, Role, SpiffeId, http_client};
use dujiang_service::process::{Priority, Process, ProcessSupervisor, Spec};
use futures_util::future::join_all;

use crate::data_dir::DataDir;
use crate::failure::Failure;
use crate::manifest::{ControlPlane, Manifest};
use crate::processes::{self, ENV_DATA, ENV_DC};

/// Poll interval for power-off markers; shorter than the restart backoff.
pub(super) const POWER_POLL_INTERVAL: Duration = Duration::from_millis(25);
/// Allows an agent to stop its gateway, applications and databases in sequence.
const AGENT_GRACE: Duration = Duration::from_secs(40);
/// Allows the control server to finish in-flight requests.
const CONTROL_GRACE: Duration = Duration::from_secs(5);
/// Grace period for processes that outlive their agent.
const SWEEP_GRACE: Duration = Duration::from_secs(5);
/// Environment variable that changes with the binary, so that processes of another build are replaced.
const ENV_BUILD: &str = "DUJIANG_BUILD";

/// The supervised child processes.
#[derive(Debug)]
pub(super) struct Children {
    data: DataDir,
    program: PathBuf,
    build: String,
    /// Client for readiness probes.
    http: reqwest::Client,
    control: Option<ProcessSupervisor>,
    agents: BTreeMap<DcId, Agent>,
}

/// A supervised agent, or the spec of one whose data center is powered off.
#[derive(Debug)]
enum Agent {
    Running(ProcessSupervisor, Spec),
    Off(Spec),
}

impl Children {
    /// Creates the set without starting a process.
    pub(super) fn new(data: &DataDir, identity: &Identity) -> Result<Self, Failure> {
        let program = std::env::current_exe()
            .map_err(|error| Failure::because("cannot locate the current executable", &error))?;
        let build = build_id(&program);
        let http = http_client(identity, AllowedPeers::roles(&[Role::Control]))
            .map_err(|error| Failure::because("cannot load the supervisor's identity", &error))?
            .build();
        Ok(Self {
            data: data.clone(),
            program,
            build,
            http: http.map_err(|error| Failure::because("cannot create an HTTP client", &error))?,
            control: None,
            agents: BTreeMap::new(),
        })
    }

    /// Starts the control plane, or adopts the one that survived.
    pub(super) fn start_control(&mut self, listen: SocketAddr, manifest: &Manifest) {
        let data = self.data.path();
        let mut args = vec![
            "control".to_owned(),
            "--listen".to_owned(),
            listen.to_string(),
        ];
        args.extend(
            manifest
                .console
                .map(|address| format!("--console={address}")),
        );
        args.extend(certificate_argument(manifest));

        let mut spec = self.spec("control", args, BTreeMap::new());
        spec.log = data.join("log/control.log");
        spec.ready = Some(format!("https://{listen}/readyz"));
        self.control = Some(ProcessSupervisor::start(spec, self.http.clone()));
    }

    /// Starts the agents of all data centers, or adopts those that survived.
    pub(super) fn start_agents(&mut self, manifest: &Manifest) {
        let witness = manifest.witness.as_ref().map(|witness| &witness.name);
        // A witness without an etcd member has nothing to run.
        let witness = witness.filter(|name| manifest.members().contains_key(*name));
        for dc in manifest.data_centers.keys().chain(witness) {
            let control = manifest.control_urls(Some(dc)).join(",");
            let mut args = ["agent", "--dc", dc.as_str(), "--control", &control]
                .map(str::to_owned)
                .to_vec();
            let platform = &manifest.platform;
            let identity = IdentityDir::of(self.data.path(), dc).file(&SpiffeId::in_dc(
                platform,
                dc,
                Role::Agent,
            ));
            args.extend(["--identity".to_owned(), identity.display().to_string()]);

            if manifest.control == ControlPlane::Replicated {
                let members = manifest.members().into_iter();
                let members = members.map(|(dc, host)| format!("--member={dc}={host}"));
                args.extend(members);
                args.extend(certificate_argument(manifest));
            }

            if Some(dc) == witness {
                args.push("--witness".to_owned());
            }

            let env = BTreeMap::from([(ENV_DC.to_owned(), dc.to_string())]);
            let mut spec = self.spec(&format!("agent-{dc}"), args, env);
            spec.log = self
                .data
                .path()
                .join("dc")
                .join(dc.as_str())
                .join("log/agent.log");

            if let Some([launcher, launcher_args @ ..]) =
                manifest.launchers.get(dc).map(Vec::as_slice)
            {
                let program = std::mem::replace(&mut spec.program, launcher.into());
                let agent = std::mem::take(&mut spec.args);
                spec.args = launcher_args
                    .iter()
                    .cloned()
                    .chain([program.display().to_string()])
                    .chain(agent)
                    .collect();
            }

            self.agents.insert(dc.clone(), Agent::Off(spec));
        }

        self.reconcile_power();
    }

    /// Starts, adopts or kills agents according to the power-off markers.
    pub(super) fn reconcile_power(&mut self) {
        let mut agents = std::mem::take(&mut self.agents);
        for (dc, agent) in &mut agents {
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

        self.agents = agents;
    }

    /// Why the control server is not running, if it is not.
    pub(super) fn control_error(&self) -> Option<String> {
        exit_reason(self.control.as_ref()?)
    }

    /// Describes each agent that should be running and is not.
    pub(super) fn agent_errors(&self) -> Vec<String> {
        let errors = self.agents.iter().filter_map(|(dc, agent)| match agent {
            Agent::Running(process, _) => {
                exit_reason(process).map(|reason| format!("the agent of {dc} {reason}"))
            }
            Agent::Off(_) => None,
        });
        errors.collect()
    }

    /// Stops the agents gracefully, then the control server, which must renew leases as long as databases
    /// run.
    pub(super) async fn stop(mut self) {
        let agents = std::mem::take(&mut self.agents).into_values();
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

    fn spec(&self, name: &str, mut args: Vec<String>, mut env: BTreeMap<String, String>) -> Spec {
        let data = self.data.path();
        args.extend(["--data".to_owned(), data.display().to_string()]);
        env.insert(ENV_DATA.to_owned(), data.display().to_string());
        env.insert(ENV_BUILD.to_owned(), self.build.clone());
        Spec {
            name: name.to_owned(),
            program: self.program.clone(),
            args,
            env,
            dir: data.to_owned(),
            log: data.join("log").join(format!("{name}.log")),
            record: data.join("run").join(format!("{name}.json")),
            ready: None,
            priority: Priority::Critical,
        }
    }
}

/// The flag that passes the console's TLS certificate, if it has one.
fn certificate_argument(manifest: &Manifest) -> Option<String> {
    let certificate = manifest.console_tls.as_ref()?;
    Some(format!("--console-certificate={}", certificate.display()))
}

/// Stops the surviving agents of data centers that are not in the manifest any more.
pub(super) async fn stop_removed_agents(data: &DataDir, manifest: &Manifest) {
    for record in records(data.path()) {
        let name = record
            .file_stem()
            .map(|name| name.to_string_lossy().into_owned())
            .unwrap_or_default();
        let Some(dc) = name.strip_prefix("agent-") else {
            continue;
        };

        let witness = manifest.witness.iter().map(|witness| &witness.name);
        if !manifest
            .data_centers
            .keys()
            .chain(witness)
            .any(|known| known.as_str() == dc)
        {
            tracing::info!(
                dc,
                "stopping the agent of a data center that is not in the manifest any more"
            );
            stop_recorded(&record, AGENT_GRACE).await;
        }
    }
}

/// Stops what a killed supervisor left running, in the same order. Returns whether there was anything.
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

/// Process records of the supervisor's children.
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

/// Returns an identifier that changes whenever the binary is rebuilt.
fn build_id(program: &Path) -> String {
    let version = crate::data_dir::VERSION;
    match std::fs::metadata(program) {
        Ok(meta) => format!("{version}-{}-{}-{}", meta.ino(), meta.mtime(), meta.size()),
        Err(_) => version.to_owned(),
    }
}
