//! Runs a real etcd on free loopback ports in a temporary directory.

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use dujiang_pki::testing::TestCa;
use dujiang_pki::{EtcdFiles, Identity};
use dujiang_service::ports::free_port;
use dujiang_store::EtcdStore;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use super::DEADLINE;

const PROGRAM: &str = "etcd";
/// Another process can take a free port before etcd binds it.
const START_ATTEMPTS: usize = 5;

/// A running etcd; killed when dropped.
pub(crate) struct EtcdServer {
    /// The store's CA.
    pub(crate) authority: TestCa,
    dir: TempDir,
    client_port: u16,
    peer_port: u16,
    /// Flags that extend or override the defaults.
    options: Vec<String>,
    child: Option<Child>,
}

impl EtcdServer {
    pub(crate) async fn start() -> Self {
        Self::start_with_ca(TestCa::default()).await
    }

    /// Starts a server with the given CA.
    pub(crate) async fn start_with_ca(authority: TestCa) -> Self {
        assert!(
            Command::new(PROGRAM).arg("--version").output().is_ok(),
            "{PROGRAM} is missing; install it with: apt-get install etcd-server"
        );

        for _ in 0..START_ATTEMPTS {
            let mut server = Self::prepare(&authority);
            if server.try_start().await {
                return server;
            }
        }

        panic!("etcd did not start {START_ATTEMPTS} times, each on other ports");
    }

    /// Starts two members with the given quota and the slowest compaction: one key every ten milliseconds.
    pub(crate) async fn start_two(quota_bytes: u64) -> [Self; 2] {
        let authority = TestCa::default();
        for _ in 0..START_ATTEMPTS {
            let mut servers = [Self::prepare(&authority), Self::prepare(&authority)];
            let cluster = format!(
                "one={},two={}",
                servers[0].peer_endpoint(),
                servers[1].peer_endpoint()
            );

            for (server, name) in servers.iter_mut().zip(["one", "two"]) {
                let quota = quota_bytes.to_string();
                let options = [
                    ["--name", name],
                    ["--initial-cluster", &cluster],
                    ["--quota-backend-bytes", &quota],
                    ["--experimental-compaction-batch-limit", "1"],
                ];
                server.options = options.concat().into_iter().map(str::to_owned).collect();
            }

            let [one, two] = &mut servers;
            if tokio::join!(one.try_start(), two.try_start()) == (true, true) {
                return servers;
            }
        }

        panic!("two members did not start {START_ATTEMPTS} times, each on other ports");
    }

    fn prepare(authority: &TestCa) -> Self {
        let client_port = free_port();
        let peer_port = free_port();
        let authority = authority.clone();
        let dir = tempfile::tempdir().unwrap();
        let server = Self {
            authority,
            dir,
            client_port,
            peer_port,
            options: Vec::new(),
            child: None,
        };

        server.certify();
        server
    }

    pub(crate) fn endpoint(&self) -> String {
        format!("https://127.0.0.1:{}", self.client_port)
    }

    /// The peer URL.
    pub(crate) fn peer_endpoint(&self) -> String {
        format!("https://127.0.0.1:{}", self.peer_port)
    }

    pub(crate) fn identity_file(&self) -> PathBuf {
        self.dir.path().join("store.pem")
    }

    /// Issues a new certificate, which a running server reloads.
    pub(crate) fn certify(&self) {
        self.authority
            .bundle("dc/a/store")
            .write(&self.identity_file())
            .unwrap();
    }

    /// The certificate files for etcd and etcdctl.
    pub(crate) fn files(&self) -> EtcdFiles {
        EtcdFiles::of(&self.identity_file()).unwrap()
    }

    /// A control server's identity.
    pub(crate) fn client(&self) -> Identity {
        self.authority.identity("control")
    }

    pub(crate) async fn connect(&self) -> EtcdStore {
        EtcdStore::connect(&[self.endpoint().as_str()], &self.client())
            .await
            .unwrap()
    }

    /// Kills the server with SIGKILL.
    pub(crate) fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().unwrap();
            child.wait().unwrap();
        }
    }

    /// Stops the server with SIGTERM, and waits for its exit.
    pub(crate) async fn stop(&mut self) {
        let Some(mut child) = self.child.take() else {
            return;
        };

        let process = Pid::from_raw(i32::try_from(child.id()).unwrap());
        kill(process, Signal::SIGTERM).unwrap();

        let deadline = Instant::now() + DEADLINE;
        while child.try_wait().unwrap().is_none() {
            assert!(Instant::now() < deadline, "etcd does not stop");
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Restarts the server with the same data and ports.
    pub(crate) async fn restart(&mut self) {
        assert!(self.try_start().await, "etcd does not start again");
    }

    /// Starts the server and waits until it responds. Returns false if it exits.
    async fn try_start(&mut self) -> bool {
        let client = self.endpoint();
        let peer = self.peer_endpoint();
        let child = Command::new(PROGRAM)
            .args(["--name", "one", "--log-level", "error"])
            .arg("--data-dir")
            .arg(self.dir.path().join("data"))
            .args([
                "--listen-client-urls",
                &client,
                "--advertise-client-urls",
                &client,
            ])
            .args([
                "--listen-peer-urls",
                &peer,
                "--initial-advertise-peer-urls",
                &peer,
            ])
            .args(["--initial-cluster", &format!("one={peer}")])
            .args(self.files().member_options())
            .args(&self.options)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();

        let identity = self.client();
        let child = self.child.insert(child);
        let deadline = Instant::now() + DEADLINE;
        loop {
            if child.try_wait().unwrap().is_some() {
                return false;
            }

            if EtcdStore::connect(&[client.as_str()], &identity)
                .await
                .is_ok()
            {
                return true;
            }

            assert!(Instant::now() < deadline, "etcd does not respond");
            sleep(Duration::from_millis(20)).await;
        }
    }
}

impl Drop for EtcdServer {
    fn drop(&mut self) {
        self.kill();
    }
}
