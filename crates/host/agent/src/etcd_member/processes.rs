//! Starts and stops etcd and the control server.
//!
//! No supervisor restarts etcd with its earlier arguments: without its data, it would found a second cluster, or vote
//! without its log. The reconciler decides on every start.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use dujiang_api::host::HostSpec;
use dujiang_api::host::etcd_member::EtcdMember;
use dujiang_api::resource::STORE_BYTES_MAX;
use dujiang_pki::{AllowedPeers, EtcdFiles, Role};
use dujiang_service::process::{self, Priority, Process, ProcessSupervisor, Spec};
use dujiang_service::{files, programs};
use tokio::time::Instant;

use super::directory::MemberDir;
use crate::error::AgentError;
use crate::options::{Options, mtls_client};

/// The suffix of the etcd member name of a witness. The rest of a member's name is the name of its host.
pub(super) const WITNESS_SUFFIX: &str = ".witness";
const ETCD: &str = "etcd";
const CONTROL: &str = "control";
/// The time that the control server gets to finish its running requests before it is killed.
const CONTROL_GRACE: Duration = Duration::from_secs(5);
/// The time that etcd gets to stop before it is killed. An etcd leader transfers leadership in about 100 ms, but
/// retries for 7 s if its peers are also stopping. Killing etcd is safe, because everything that it acknowledged is on
/// disk.
const ETCD_GRACE: Duration = Duration::from_secs(1);
const START_INTERVAL_MIN: Duration = Duration::from_secs(2);
/// etcd's heartbeat interval. Latency between data centers is tens of milliseconds, and occasionally hundreds.
const HEARTBEAT_MS: u32 = 100;
/// etcd's election timeout. The timeout is long enough that a TCP retransmission starts no election, and shorter than a
/// primary's lease, which a failover waits for anyway.
const ELECTION_MS: u32 = 1_000;
/// How much history etcd keeps, from which watches can resume. A watcher that is further behind lists everything again.
const HISTORY_RETENTION: &str = "10m";

/// Finds etcd beside the current executable, or in `PATH`.
pub fn etcd_program() -> io::Result<PathBuf> {
    let missing = "etcd is not in PATH; install it with `apt-get install etcd-server`";

    programs::find(ETCD).ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, missing))
}

/// The URL at which the etcd member on `host` communicates with the other members of its cluster.
pub fn peer_url(host: IpAddr) -> String {
    format!(
        "https://{}",
        SocketAddr::new(host, HostSpec::PORT_ETCD_PEER)
    )
}

/// The URL at which a host's etcd member serves clients.
pub fn client_url(host: IpAddr) -> String {
    format!("https://{}", SocketAddr::new(host, HostSpec::PORT_ETCD))
}

/// How etcd starts if its data directory is empty: by creating a cluster, by joining a cluster, or not at all.
#[derive(Debug, Clone, Copy)]
pub(super) enum Bootstrap<'a> {
    /// etcd creates a new cluster with itself as the only member.
    Found,
    /// etcd joins the cluster of these members, to which it has already been added as a learner.
    Join(&'a [EtcdMember]),
    /// etcd exits instead of creating or joining a cluster.
    Never,
}

/// The host's etcd process and control server. Dropping this value leaves both running, so that the next agent process
/// can take over their supervision.
pub(super) struct Processes {
    options: Options,
    host: HostSpec,
    control_probe: reqwest::Client,
    etcd: Option<Process>,
    etcd_started_at: Option<Instant>,
    control: Option<ProcessSupervisor>,
}

impl Processes {
    pub(super) fn new(options: &Options, host: &HostSpec) -> Result<Self, AgentError> {
        Ok(Self {
            control_probe: mtls_client(&options.identity, AllowedPeers::roles(&[Role::Control]))?,
            etcd: adopt(options, ETCD),
            etcd_started_at: None,
            control: None,
            options: options.clone(),
            host: host.clone(),
        })
    }

    pub(super) fn is_etcd_running(&self) -> bool {
        self.etcd
            .as_ref()
            .is_some_and(|etcd| etcd.exited().is_none())
    }

    /// Starts etcd, unless it is running or has only just been started.
    pub(super) fn run_etcd(&mut self, bootstrap: Bootstrap<'_>) -> io::Result<()> {
        let is_recent = |started: Instant| started.elapsed() < START_INTERVAL_MIN;
        if self.is_etcd_running() || self.etcd_started_at.is_some_and(is_recent) {
            return Ok(());
        }

        let spec = self.etcd_spec(bootstrap)?;
        self.etcd_started_at = Some(Instant::now());
        self.etcd = Some(Process::start(&spec).map_err(io::Error::other)?);
        Ok(())
    }

    /// Starts the host's control server, or takes over a server that an earlier agent process left running. Does
    /// nothing if the host is not a control host, or the server is already supervised.
    pub(super) fn run_control(&mut self) {
        if self.host.control && self.control.is_none() {
            let probe = self.control_probe.clone();
            self.control = Some(ProcessSupervisor::start(self.control_spec(), probe));
        }
    }

    /// Rotates etcd's log in the background.
    pub(super) fn rotate_log(&self) {
        let log = self.options.dir().join(format!("log/{ETCD}.log"));
        tokio::task::spawn_blocking(move || {
            if let Err(error) = files::if_exists(process::rotate(&log)) {
                tracing::warn!(%error, "the log of etcd cannot be rotated");
            }
        });
    }

    /// Stops etcd. The control server can then grant and change nothing, but still shows the last status.
    pub(super) async fn stop_etcd(&mut self) -> io::Result<()> {
        if let Some(etcd) = self.etcd.as_ref().filter(|etcd| etcd.exited().is_none()) {
            etcd.stop(ETCD_GRACE).await.map_err(io::Error::other)?;
        }

        self.etcd = None;
        self.etcd_started_at = None;
        Ok(())
    }

    /// Kills the control server without a grace period and stops etcd, because their store is obsolete.
    pub(super) async fn abort(&mut self) -> io::Result<()> {
        self.stop_control(Duration::ZERO).await?;
        self.stop_etcd().await
    }

    /// Stops the control server and then etcd, giving each time to finish.
    pub(super) async fn stop(&mut self) -> io::Result<()> {
        let stopped = self.stop_control(CONTROL_GRACE).await;
        self.stop_etcd().await.and(stopped)
    }

    async fn stop_control(&mut self, grace: Duration) -> io::Result<()> {
        if let Some(control) = self.control.take() {
            control.stop(grace).await;
        } else if let Some(control) = adopt(&self.options, CONTROL) {
            control.stop(grace).await.map_err(io::Error::other)?;
        }
        Ok(())
    }

    fn etcd_spec(&self, bootstrap: Bootstrap<'_>) -> io::Result<Spec> {
        let address = self.host.address;
        let suffix = if self.host.witness {
            WITNESS_SUFFIX
        } else {
            ""
        };
        let name = format!("{}{suffix}", self.options.host);

        // etcd matches the other members by their URLs.
        let mut cluster = vec![format!("{name}={}", peer_url(address))];
        if let Bootstrap::Join(members) = bootstrap {
            let others = members.iter().filter(|member| member.address != address);
            cluster.extend(
                others.map(|member| format!("{:x}={}", member.id, peer_url(member.address))),
            );
        }

        let state = match bootstrap {
            Bootstrap::Found => "new",
            Bootstrap::Join(_) | Bootstrap::Never => "existing",
        };
        let data_dir = MemberDir::of(&self.options.data).etcd();
        let flags = [
            ("--name", name),
            ("--data-dir", data_dir.display().to_string()),
            ("--listen-client-urls", client_url(address)),
            ("--advertise-client-urls", client_url(address)),
            ("--listen-peer-urls", peer_url(address)),
            ("--initial-advertise-peer-urls", peer_url(address)),
            ("--initial-cluster", cluster.join(",")),
            ("--initial-cluster-state", state.to_owned()),
            ("--initial-cluster-token", "dujiang".to_owned()),
            ("--heartbeat-interval", HEARTBEAT_MS.to_string()),
            ("--election-timeout", ELECTION_MS.to_string()),
            ("--auto-compaction-mode", "periodic".to_owned()),
            ("--auto-compaction-retention", HISTORY_RETENTION.to_owned()),
            ("--quota-backend-bytes", STORE_BYTES_MAX.to_string()),
            ("--log-level", "warn".to_owned()),
        ];

        let tls = EtcdFiles::of(&self.options.role_identity_file(Role::Store))
            .map_err(io::Error::other)?;
        let args = flags
            .into_iter()
            .flat_map(|(flag, value)| [flag.to_owned(), value])
            // Pre-vote keeps a partitioned member from deposing the leader.
            .chain(["--pre-vote".to_owned()])
            .chain(tls.member_options())
            .collect();

        let ready = format!("{}/health", client_url(address));
        Ok(self
            .options
            .process(ETCD, etcd_program()?, args, ready, Priority::Critical))
    }

    fn control_spec(&self) -> Spec {
        let listen = self.host.control_address();
        // The server uses only the local etcd member: a server that has lost that member would merely delay the other
        // servers.
        let store = format!("etcd:{}", client_url(self.host.address));
        let args = vec![
            CONTROL.to_owned(),
            "--name".to_owned(),
            self.options.dc.to_string(),
            "--dc".to_owned(),
            self.options.dc.to_string(),
            "--listen".to_owned(),
            listen.to_string(),
            "--store".to_owned(),
            store,
        ];

        let ready = format!("https://{listen}/readyz");
        let program = self.options.program.clone();
        self.options
            .process(CONTROL, program, args, ready, Priority::Critical)
    }
}

fn adopt(options: &Options, name: &str) -> Option<Process> {
    Process::adopt(&options.dir().join(format!("run/{name}.json"))).unwrap_or_else(|error| {
        tracing::error!(process = name, %error, "cannot adopt the process");
        None
    })
}
