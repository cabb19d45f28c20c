//! Reads and creates etcd data directories offline, through a temporary single-member cluster.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use bytes::Bytes;
use dujiang_agent::{ETCD, peer_url};
use dujiang_api::{DcId, Revision};
use dujiang_pki::{EtcdFiles, Identity, KeyStore, Role, SpiffeId};
use dujiang_service::{files, ports};
use dujiang_store::backup::Snapshot;
use dujiang_store::{EtcdStore, Store as _};
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};

use crate::data_dir::DataDir;
use crate::failure::Failure;

const ETCDCTL: &str = "/usr/bin/etcdctl";
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// Enough for a snapshot of 512 MiB.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(3600);

/// Reads all records of a stopped member. Works on a copy, so that the member's data stays unchanged.
pub(super) async fn read_member(data: &DataDir, dc: &DcId) -> Result<Snapshot, Failure> {
    let member = data.etcd_dir(dc);
    let scratch = data.join("run/recover");
    let copy = scratch.join("etcd");
    files::remove_dir(&scratch)
        .and_then(|()| files::create_private_dir(&scratch))
        .and_then(|()| files::copy_dir(&member, &copy))
        .map_err(Failure::file("copy", &member))?;

    let etcd = Box::pin(TemporaryEtcd::start(data, &copy, dc)).await?;
    let listing = etcd
        .store
        .list("")
        .await
        .map_err(Failure::file("read", &member))?;
    etcd.stop().await?;
    files::remove_dir(&scratch).map_err(Failure::file("remove", &scratch))?;

    Snapshot::of(&listing).map_err(Failure::file("read", &member))
}

/// Creates the data directory `staging/NAME` of each member of a new cluster that holds `entries`.
pub(super) async fn create_cluster(
    data: &DataDir,
    staging: &Path,
    members: &BTreeMap<DcId, IpAddr>,
    revision: Revision,
    entries: &[(String, Bytes)],
) -> Result<(), Failure> {
    let first = members
        .keys()
        .next()
        .ok_or_else(|| Failure::failed("the new cluster has no members"))?;
    let seed = staging.join("seed.etcd");
    let snapshot = staging.join("snapshot.db");
    let mut etcd = Box::pin(TemporaryEtcd::start(data, &seed, first)).await?;
    etcd.store
        .fill(revision, entries)
        .await
        .map_err(Failure::file("write", &seed))?;
    let written = etcd
        .store
        .list("")
        .await
        .map_err(Failure::file("read", &seed))?
        .entries;
    if !written
        .into_iter()
        .map(|entry| (entry.key, entry.value))
        .eq(entries.iter().cloned())
    {
        return Err(Failure::failed(
            "the new store differs from the records written to it",
        ));
    }
    etcdctl(|save| {
        save.args(["--endpoints", &etcd.endpoint])
            .args(etcd.files.client_options());
        save.args(["snapshot", "save"]).arg(&snapshot)
    })
    .await?;
    etcd.stop().await?;

    let cluster: Vec<String> = members
        .iter()
        .map(|(dc, &host)| format!("{dc}={}", peer_url(host)))
        .collect();
    for (dc, &host) in members {
        etcdctl(|restore| {
            restore
                .args(["snapshot", "restore"])
                .arg(&snapshot)
                .arg("--data-dir")
                .arg(staging.join(dc.as_str()));
            restore.args([
                "--name",
                dc.as_str(),
                "--initial-cluster",
                &cluster.join(","),
            ]);
            restore.args(["--initial-advertise-peer-urls", &peer_url(host)]);

            // A new cluster token keeps members of the replaced cluster from joining.
            restore.args(["--initial-cluster-token", &format!("dujiang-{revision}")])
        })
        .await?;
    }
    Ok(())
}

/// A private single-member cluster on a free loopback port, whose data is discarded afterwards.
struct TemporaryEtcd {
    child: Child,
    endpoint: String,
    files: EtcdFiles,
    store: EtcdStore,
}

impl TemporaryEtcd {
    /// Starts etcd on `dir`. Existing data becomes a new cluster without the other members.
    async fn start(data: &DataDir, dir: &Path, name: &DcId) -> Result<Self, Failure> {
        let (files, identity) = identities(data, dir, name)
            .map_err(|error| Failure::because("cannot load the store CA", &error))?;
        let free_url = || {
            let port =
                ports::reserve().map_err(|error| Failure::because("cannot reserve a port", &error));
            port.map(|port| format!("https://127.0.0.1:{port}"))
        };
        let endpoint = free_url()?;
        let peer = free_url()?;
        let mut command = Command::new(ETCD);
        command
            .args(["--name", name.as_str(), "--data-dir"])
            .arg(dir)
            .args(files.member_options());
        command.args([
            "--listen-client-urls",
            &endpoint,
            "--advertise-client-urls",
            &endpoint,
        ]);
        command.args([
            "--listen-peer-urls",
            &peer,
            "--initial-advertise-peer-urls",
            &peer,
        ]);
        command.args([
            "--initial-cluster",
            &format!("{name}={peer}"),
            "--log-level",
            "error",
        ]);
        command.args(dir.exists().then_some("--force-new-cluster"));
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .kill_on_drop(true);

        let mut child = command.spawn().map_err(|error| {
            Failure::because(format!("cannot run {ETCD}"), &error)
                .hint("install it with `apt-get install etcd-server`")
        })?;
        let deadline = Instant::now() + START_TIMEOUT;
        while Instant::now() < deadline {
            if let Ok(Some(status)) = child.try_wait() {
                return Err(Failure::failed(format!(
                    "etcd exited while opening {}: {status}",
                    dir.display()
                )));
            }

            if let Ok(store) = EtcdStore::connect(&[endpoint.as_str()], &identity).await {
                return Ok(Self {
                    child,
                    endpoint,
                    files,
                    store,
                });
            }

            sleep(POLL_INTERVAL).await;
        }

        Err(Failure::failed(format!(
            "etcd timed out while opening {}",
            dir.display()
        )))
    }

    async fn stop(mut self) -> Result<(), Failure> {
        self.child
            .kill()
            .await
            .map_err(|error| Failure::because("cannot stop the temporary etcd", &error))
    }
}

/// Issues the member's certificate, stored next to `dir`, and a client identity.
fn identities(
    data: &DataDir,
    dir: &Path,
    name: &DcId,
) -> Result<(EtcdFiles, Identity), dujiang_pki::Error> {
    let ca = KeyStore::open(data.path())?.store_ca();
    let file = dir.with_extension("pem");
    let member = SpiffeId::in_dc(ca.platform(), name, Role::Store);
    ca.issue_for(&member, &[Ipv4Addr::LOCALHOST.into()], CERTIFICATE_LIFETIME)?
        .write(&file)?;
    let client = SpiffeId::control(ca.platform());
    Ok((EtcdFiles::of(&file)?, Identity::from_ca(ca, &client, &[])?))
}

/// Runs etcdctl with the arguments that `configure` adds, and returns its standard output.
pub(crate) async fn etcdctl(
    configure: impl FnOnce(&mut Command) -> &mut Command,
) -> Result<Vec<u8>, Failure> {
    let mut command = Command::new(ETCDCTL);
    configure(&mut command)
        .env("ETCDCTL_API", "3")
        .stdin(Stdio::null())
        .kill_on_drop(true);

    let output = timeout(SNAPSHOT_TIMEOUT, command.output()).await;
    let output = output
        .map_err(|_| Failure::failed("etcdctl timed out"))?
        .map_err(|error| {
            Failure::because(format!("cannot run {ETCDCTL}"), &error)
                .hint("install it with `apt-get install etcd-client`")
        })?;
    if output.status.success() {
        return Ok(output.stdout);
    }

    Err(Failure::failed(format!(
        "etcdctl failed: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    )))
}
