//! Runs this data center's share of a replicated control plane: an etcd member and a control server.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use dujiang_api::host::HostSpec;
use dujiang_api::platform::STORE_BYTES_MAX;
use dujiang_pki::{AllowedPeers, EtcdFiles, Identity, Role};
use dujiang_service::process::{Priority, ProcessSupervisor, Spec};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::error::AgentError;
use crate::options::{Options, mtls_client};

/// Time for the control server to finish in-flight requests.
const GRACE: Duration = Duration::from_secs(5);
/// An etcd leader transfers leadership in about 100 ms, but retries for 7 s if its peers are also stopping.
/// Killing it is safe, because everything it acknowledged is on disk.
const ETCD_GRACE: Duration = Duration::from_secs(1);
/// Path of the distribution's etcd.
pub const ETCD: &str = "/usr/bin/etcd";
/// Latency between data centers is tens of milliseconds, occasionally hundreds.
const HEARTBEAT_MS: u32 = 100;
/// Long enough that a TCP retransmission starts no election, and shorter than a primary's lease, which a
/// failover waits for anyway.
const ELECTION_MS: u32 = 1_000;
/// History from which watches can resume. Watchers relist after a compaction.
const HISTORY_RETENTION: &str = "10m";
const CERTIFICATE_POLL: Duration = Duration::from_millis(250);

/// The peer URL of the etcd member on `host`.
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

/// The supervised etcd member and control server.
#[derive(Debug)]
pub(crate) struct Member {
    etcd: JoinHandle<()>,
    stop_etcd: oneshot::Sender<()>,
    /// None at a witness.
    control: Option<ProcessSupervisor>,
}

impl Member {
    /// Starts or adopts etcd and, given a client for its readiness probe, a control server. Returns `None` if this data
    /// center is not a member.
    pub(crate) fn start(options: &Options, control_probe: Option<reqwest::Client>) -> Option<Self> {
        let processes = Processes {
            options: options.clone(),
            host: *options.members.get(&options.dc)?,
        };
        let control =
            control_probe.map(|client| ProcessSupervisor::start(processes.control(), client));
        let (stop_etcd, stop) = oneshot::channel();

        Some(Self {
            etcd: tokio::spawn(supervise_etcd(processes, stop)),
            stop_etcd,
            control,
        })
    }

    /// Stops the control server, then etcd.
    pub(crate) async fn stop(self) {
        if let Some(control) = self.control {
            control.stop(GRACE).await;
        }
        // Fails only if the task has already ended.
        let _ = self.stop_etcd.send(());
        let _ = self.etcd.await;
    }
}

/// Supervises etcd once its certificate exists. If `stop` is dropped, etcd keeps running for the next agent
/// to adopt.
async fn supervise_etcd(processes: Processes, mut stop: oneshot::Receiver<()>) {
    let (files, client) = tokio::select! {
        credentials = processes.wait_for_certificate() => credentials,
        _ = &mut stop => return,
    };
    let etcd = ProcessSupervisor::start(processes.etcd(&files), client);
    if stop.await.is_ok() {
        etcd.stop(ETCD_GRACE).await;
    }
}

struct Processes {
    options: Options,
    host: IpAddr,
}

impl Processes {
    /// Waits for the member's certificate. Returns its files and a client for health checks.
    async fn wait_for_certificate(&self) -> (EtcdFiles, reqwest::Client) {
        let mut logged = false;
        loop {
            match self.identity() {
                Ok(identity) => return identity,
                Err(error) if !logged => {
                    tracing::warn!(
                        error = &error as &dyn std::error::Error,
                        "etcd is waiting for its certificate"
                    );
                    logged = true;
                }
                Err(_) => {}
            }
            sleep(CERTIFICATE_POLL).await;
        }
    }

    fn identity(&self) -> Result<(EtcdFiles, reqwest::Client), AgentError> {
        let file = self.options.role_identity_file(Role::Store);
        let own_member = AllowedPeers::roles(&[Role::Store]).within(&self.options.dc);
        let client = mtls_client(&Identity::from_file(&file)?, own_member)?;
        Ok((EtcdFiles::of(&file)?, client))
    }

    fn etcd(&self, files: &EtcdFiles) -> Spec {
        let own_client = client_url(self.host);
        let initial = self.options.initial_members.as_ref();
        let state = if initial.is_some_and(|members| members.len() > 1) {
            "existing"
        } else {
            "new"
        };
        let cluster: Vec<String> = initial
            .unwrap_or(&self.options.members)
            .iter()
            .map(|(dc, host)| format!("{dc}={}", peer_url(*host)))
            .collect();

        let args = [
            ("--name", self.options.dc.to_string()),
            (
                "--data-dir",
                self.options.dir().join("etcd").display().to_string(),
            ),
            ("--listen-client-urls", own_client.clone()),
            ("--advertise-client-urls", own_client.clone()),
            ("--listen-peer-urls", peer_url(self.host)),
            ("--initial-advertise-peer-urls", peer_url(self.host)),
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

        let args = args
            .into_iter()
            .flat_map(|(name, value)| [name.to_owned(), value]);

        // Pre-vote keeps a partitioned member from deposing the leader.
        let args = args
            .chain(["--pre-vote".to_owned()])
            .chain(files.member_options())
            .collect();
        let ready = format!("{own_client}/health");
        self.options
            .process("etcd", ETCD.into(), args, ready, Priority::Critical)
    }

    fn control(&self) -> Spec {
        let listen = SocketAddr::new(self.host, HostSpec::PORT_CONTROL);
        // Only the local member: a server that has lost it would merely delay the others.
        let store = format!("etcd:{}", client_url(self.host));
        let mut args = vec![
            "control".to_owned(),
            "--name".to_owned(),
            self.options.dc.to_string(),
            "--dc".to_owned(),
            self.options.dc.to_string(),
            "--listen".to_owned(),
            listen.to_string(),
            "--store".to_owned(),
            store,
        ];

        let certificate = self.options.console_certificate.as_ref();
        let console = HostSpec::console_address(self.host, certificate.is_some());
        args.extend(console.map(|address| format!("--console={address}")));
        args.extend(certificate.map(|file| format!("--console-certificate={}", file.display())));

        let ready = format!("https://{listen}/readyz");
        let program = self.options.program.clone();
        self.options
            .process("control", program, args, ready, Priority::Critical)
    }
}
