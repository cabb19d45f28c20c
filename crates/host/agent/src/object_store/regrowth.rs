//! Lets a recovered store grow from its founder back to all hosts.
//!
//! Each returning host joins the metadata's etcd as a learner, which does not count toward the quorum until it has caught up.
//! The founder meanwhile gives each volume a second copy. The masters are not joined, but start anew afterwards: a master's only
//! state is the highest volume number, which any two volume servers then know.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use dujiang_api::storage::object_store::ports;
use dujiang_assignment::StorageAssignment;
use dujiang_service::watchdog;
use serde::Deserialize;
use serde_json::json;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

use super::metadata::{Metadata, insist};
use super::seaweedfs::{REJOIN_FILE, peer_url, update_file};
use crate::options::Options;

const COPY_SCRIPT: &str = "lock
volume.configure.replication -replication 100 -collectionPattern *
volume.fix.replication -apply -doDelete=false
unlock
";
const COPY_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Deserialize)]
struct Member {
    #[serde(rename = "ID")]
    id: String,
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
    #[serde(rename = "isLearner", default)]
    is_learner: bool,
}

/// Returns once the host at `address` is a voting member of the metadata's etcd.
pub(super) async fn join(assignment: &StorageAssignment, dir: &Path, address: IpAddr) {
    let founder = assignment
        .founder()
        .and_then(|host| assignment.hosts.get(host));
    if let Some(&founder) = founder.filter(|founder| **founder != address) {
        insist(|| try_join(assignment, dir, address, founder)).await;
    }
}

async fn try_join(
    assignment: &StorageAssignment,
    dir: &Path,
    address: IpAddr,
    founder: IpAddr,
) -> io::Result<()> {
    let etcd = Metadata::new(assignment, address, founder)?;
    let mut list = etcd.call("cluster/member/list", json!({})).await?;
    let members: Vec<Member> = serde_json::from_value(list["members"].take())?;
    let find = |address: IpAddr| {
        let mut members = members.iter();
        members.find(|member| member.peer_urls.contains(&peer_url(address)))
    };

    // etcd admits one learner at a time, so the list stays the same until this member has started.
    let Some(own) = find(address) else {
        let request = json!({"peerURLs": [peer_url(address)], "isLearner": true});
        etcd.call("cluster/member/add", request).await?;
        return Err(io::Error::other("this member has yet to start"));
    };

    if own.is_learner {
        let hosts = assignment
            .hosts
            .iter()
            .filter(|(_, host)| find(**host).is_some());
        let names = hosts.map(|(name, host)| format!("{name}={}", peer_url(*host)));
        update_file(
            &dir.join(REJOIN_FILE),
            Vec::from_iter(names).join(",").as_bytes(),
        )?;
        etcd.call("cluster/member/promote", json!({"ID": own.id}))
            .await?;
    }
    Ok(())
}

/// The endless task that gives each volume a second copy, if this host is the founder and the other hosts are joining.
pub(super) fn copy_volumes(
    options: &Options,
    dir: &Path,
    assignment: &StorageAssignment,
    address: IpAddr,
) -> Option<impl Future<Output = ()> + use<>> {
    if assignment.founder() != Some(&options.host) || assignment.hosts.len() == 1 {
        return None;
    }

    let mut shell = watchdog::child_command(options.resolve_program("weed"));
    shell
        .args([
            "shell",
            &format!("-master={}", SocketAddr::new(address, ports::MASTER)),
        ])
        .current_dir(dir)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped());
    Some(async move {
        loop {
            tokio::time::sleep(COPY_INTERVAL).await;
            if let Err(error) = run_script(&mut shell).await {
                tracing::warn!(%error, "cannot copy the volumes of the object store");
            }
        }
    })
}

async fn run_script(shell: &mut Command) -> io::Result<()> {
    let mut child = shell.spawn()?;
    let mut input = child.stdin.take().ok_or(io::ErrorKind::BrokenPipe)?;
    input.write_all(COPY_SCRIPT.as_bytes()).await?;
    drop(input);

    // The shell reports a failed command only in its output.
    let errors = child.wait_with_output().await?.stderr;
    let errors = String::from_utf8_lossy(&errors);
    match errors.lines().find(|line| line.starts_with("error")) {
        Some(line) => Err(io::Error::other(line)),
        None => Ok(()),
    }
}
