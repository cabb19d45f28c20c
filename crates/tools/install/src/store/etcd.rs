//! Reads and creates etcd data directories offline, through a temporary single-member cluster.

use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use bytes::Bytes;
use dujiang_agent::member::{etcd_program, peer_url};
use dujiang_local::data_dir::DataDir;
use dujiang_pki::{EtcdFiles, Identity, KeyStore, Role, SpiffeId};
use dujiang_service::ports;
use dujiang_service::retry::Retry;
use dujiang_store::backup::Snapshot;
use dujiang_store::{EtcdStore, Store as _};
use dujiang_types::{Failure, Revision};
use tokio::process::{Child, Command};

use crate::host::HostConfig;

const START_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(3600);

/// Reads all records from `copy`, which is a copy of an etcd member's data directory. Reading turns the copy into a new
/// cluster, so no member can use it afterwards.
pub(super) async fn read(
    data: &DataDir,
    host: &HostConfig,
    copy: &Path,
) -> Result<Snapshot, Failure> {
    let etcd = Box::pin(TemporaryEtcd::start(
        data,
        host,
        copy,
        "--force-new-cluster",
    ))
    .await?;
    let listing = etcd
        .store
        .list("")
        .await
        .map_err(Failure::file("read", copy))?;
    etcd.stop().await?;

    Snapshot::of(&listing).map_err(Failure::file("read", copy))
}

/// Creates the etcd data directory `dir` of a new control store that holds `entries`, which must be sorted by key. The
/// host is its only member, and members of any other `generation` cannot join it. Reads the records back, and fails if
/// they differ.
pub(super) async fn create(
    data: &DataDir,
    host: &HostConfig,
    dir: &Path,
    generation: Revision,
    entries: &[(String, Bytes)],
) -> Result<(), Failure> {
    // The token determines the cluster's ID, so etcd rejects the members of any other generation.
    let token = format!("--initial-cluster-token=dujiang-{generation}");
    let mut etcd = Box::pin(TemporaryEtcd::start(data, host, dir, &token)).await?;
    Box::pin(etcd.store.fill(generation, entries))
        .await
        .map_err(Failure::file("write", dir))?;

    let listing = etcd
        .store
        .list("")
        .await
        .map_err(Failure::file("read", dir))?;
    let written = listing
        .entries
        .into_iter()
        .map(|entry| (entry.key, entry.value));
    if !written.eq(entries.iter().cloned()) {
        return Err(Failure::failed(
            "the new store differs from the records written to it",
        ));
    }

    etcd.stop().await
}

/// A temporary etcd process that runs the host's member as a single-member cluster. It listens on free loopback ports,
/// where no other member can find it.
struct TemporaryEtcd {
    child: Child,
    store: Box<EtcdStore>,
}

impl TemporaryEtcd {
    async fn start(
        data: &DataDir,
        host: &HostConfig,
        dir: &Path,
        flag: &str,
    ) -> Result<Self, Failure> {
        let (files, identity) = identities(data, host, dir)
            .map_err(|error| Failure::because("cannot load the store CA", &error))?;
        let endpoint = free_url()?;
        let peer = peer_url(host.spec.address);
        let log = dir.with_extension("log");
        let stderr = std::fs::File::create(&log).map_err(Failure::file("create", &log))?;

        let mut child = Command::new(etcd_program().map_err(Failure::failed)?)
            .args(["--name", host.name.as_str(), flag, "--data-dir"])
            .arg(dir)
            .args(files.member_options())
            .args([
                format!("--listen-client-urls={endpoint}"),
                format!("--advertise-client-urls={endpoint}"),
                format!("--listen-peer-urls={}", free_url()?),
                format!("--initial-advertise-peer-urls={peer}"),
                format!("--initial-cluster={}={peer}", host.name),
            ])
            // The only member elects itself, so short timeouts are safe.
            .args(["--heartbeat-interval=20", "--election-timeout=200"])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(stderr)
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| Failure::because("cannot run etcd", &error))?;

        let mut retry = Retry::every(POLL_INTERVAL).within(START_TIMEOUT);
        while matches!(child.try_wait(), Ok(None)) {
            if let Ok(store) = Box::pin(EtcdStore::connect(&[endpoint.as_str()], &identity)).await {
                let store = Box::new(store);
                return Ok(Self { child, store });
            }
            if !retry.pause().await {
                break;
            }
        }

        Err(
            Failure::failed(format!("etcd cannot open {}", dir.display()))
                .hint(format!("see {}", log.display())),
        )
    }

    /// Kills the temporary etcd. No graceful shutdown is needed, because every write that etcd has acknowledged is
    /// already on disk.
    async fn stop(mut self) -> Result<(), Failure> {
        self.child
            .kill()
            .await
            .map_err(|error| Failure::because("cannot stop the temporary etcd", &error))
    }
}

fn free_url() -> Result<String, Failure> {
    let port =
        ports::reserve().map_err(|error| Failure::because("cannot reserve a port", &error))?;
    Ok(format!("https://127.0.0.1:{port}"))
}

/// Issues the certificates for a temporary etcd from the store CA. Returns the member's certificate files, which are
/// written next to `dir`, and an in-memory identity with which to connect to that etcd.
fn identities(
    data: &DataDir,
    host: &HostConfig,
    dir: &Path,
) -> Result<(EtcdFiles, Identity), dujiang_pki::Error> {
    let ca = KeyStore::open(data.path())?.store_ca();
    let file = dir.with_extension("pem");
    let member = SpiffeId::in_dc(ca.platform(), &host.spec.dc, Role::Store);
    ca.issue_for(&member, &[Ipv4Addr::LOCALHOST.into()], CERTIFICATE_LIFETIME)?
        .write(&file)?;

    let client = SpiffeId::control(ca.platform());
    Ok((EtcdFiles::of(&file)?, Identity::from_ca(ca, &client, &[])?))
}
