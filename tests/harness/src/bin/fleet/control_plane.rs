//! Runs a real control server on a real etcd member, and reads their resource usage.

use std::fs::File;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::process::{Child, Command};
use std::sync::Arc;
use std::time::Duration;

use dujiang_client::Client;
use dujiang_pki::{
    CertificateAuthority, EtcdFiles, Identity, IssuancePolicy, KeyStore, Role, SpiffeId,
};
use dujiang_service::ports::free_port;
use dujiang_types::{DcId, PlatformId};
use tempfile::TempDir;

pub(crate) type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(20);

const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// A subprocess that is killed when dropped.
pub(crate) struct Daemon(Child);

impl Daemon {
    fn spawn(command: &mut Command, log: &Path) -> Result<Self> {
        Ok(Self(command.stderr(File::create(log)?).spawn()?))
    }

    fn process(&self) -> Result<procfs::process::Process> {
        Ok(procfs::process::Process::new(self.0.id().try_into()?)?)
    }

    /// User and system time in milliseconds.
    pub(crate) fn cpu_ms(&self) -> Result<u64> {
        let stat = self.process()?.stat()?;
        Ok((stat.utime + stat.stime) * 1_000 / procfs::ticks_per_second())
    }

    /// Peak resident memory in MiB.
    pub(crate) fn peak_mib(&self) -> Result<u64> {
        Ok(self.process()?.status()?.vmhwm.unwrap_or_default() / 1_024)
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

pub(crate) struct ControlPlane {
    pub(crate) server: Daemon,
    pub(crate) etcd: Daemon,
    url: String,
    console: String,
    ca: Arc<CertificateAuthority>,
    _dir: TempDir,
}

impl ControlPlane {
    /// Starts both processes. The server is ready once it responds as the leader.
    pub(crate) fn start(dujiang: &Path) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let platform = PlatformId::new("fleet")?;
        let data = dir.path();
        let authorities = KeyStore::create(data, &platform, IssuancePolicy::default())?;

        let member = SpiffeId::in_dc(&platform, &DcId::new("a")?, Role::Store);
        let bundle = data.join("store.pem");
        authorities
            .store_ca()
            .issue(&member, &[LOOPBACK])?
            .write(&bundle)?;

        let [client, peer, url] = [(); 3].map(|()| format!("https://{LOOPBACK}:{}", free_port()));
        let mut etcd = Command::new("etcd");
        etcd.args(["--name", "one", "--data-dir"])
            .arg(data.join("etcd"));
        etcd.args([
            "--listen-client-urls",
            &client,
            "--advertise-client-urls",
            &client,
        ]);
        etcd.args([
            "--listen-peer-urls",
            &peer,
            "--initial-advertise-peer-urls",
            &peer,
        ]);
        etcd.args(["--initial-cluster", &format!("one={peer}")])
            .args(EtcdFiles::of(&bundle)?.member_options());

        let etcd = Daemon::spawn(&mut etcd, &data.join("etcd.log"))?;
        while std::net::TcpStream::connect(client.trim_start_matches("https://")).is_err() {
            std::thread::sleep(POLL_INTERVAL);
        }

        let console = format!("{LOOPBACK}:{}", free_port());
        let mut server = Command::new(dujiang);
        server.args([
            "control",
            "--console",
            &console,
            "--listen",
            url.trim_start_matches("https://"),
            "--store",
            &format!("etcd:{client}"),
        ]);

        let server = Daemon::spawn(server.arg("--data").arg(data), &data.join("control.log"))?;
        Ok(Self {
            server,
            etcd,
            url,
            console,
            ca: authorities.platform_ca(),
            _dir: dir,
        })
    }

    /// A client of the console listener that authenticates with an API token.
    pub(crate) fn token_client(&self, token: &str) -> Result<Client> {
        let url = format!("http://{}", self.console);
        Ok(Client::with_token(
            &url,
            token,
            dujiang_pki::plain_http_client(),
        )?)
    }

    /// A client with its own connections, and a certificate for a SPIFFE path such as `operator/li`.
    pub(crate) fn client(&self, path: &str) -> Result<Client> {
        let name = format!("spiffe://{}/{path}", self.ca.platform()).parse()?;
        Ok(Client::new(
            std::slice::from_ref(&self.url),
            &Identity::from_ca(self.ca.clone(), &name, &[])?,
        )?)
    }
}
