//! The files and command lines of one host's share of SeaweedFS: a master, a volume server, a filer and an etcd member.
//!
//! Filers share their metadata through etcd, because their embedded stores replicate asynchronously. All paths are
//! relative to the working directory, where SeaweedFS also looks for its configuration.

use std::fs::{self, File};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use dujiang_api::storage::object_store::ports;
use dujiang_assignment::StorageAssignment;
use dujiang_pki::StorageKey;
use dujiang_service::disk_space::DiskSpace;
use dujiang_service::files::{self, MODE_SECRET};
use dujiang_service::process::{Priority, Spec};
use dujiang_service::text_file;
use dujiang_types::HostId;
use nix::sys::statfs::{TMPFS_MAGIC, fstatfs};
use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};
use serde_json::json;

use crate::options::Options;

/// The file that makes the storage's etcd member join an existing cluster. The file lists the members, or is empty for all
/// hosts. An operator creates the file after adding a reinstalled host to that etcd cluster again.
pub(super) const REJOIN_FILE: &str = "rejoin";

/// With less free space than this, a volume server makes all its volumes read-only.
const FREE_GIB_MIN: u64 = 1;

/// The sections of SeaweedFS's `security.toml` in which mutual TLS is enabled, which cover every server and client.
const TLS_SECTIONS: [&str; 9] = [
    "grpc.master",
    "grpc.volume",
    "grpc.filer",
    "grpc.s3",
    "grpc.client",
    "https.master",
    "https.volume",
    "https.filer",
    "https.client",
];

/// The content of SeaweedFS's `master.toml`. The master creates two volumes at a time for a bucket instead of the
/// default six, and removes the change log and abandoned uploads after a day.
const MASTER_CONFIG: &str = r#"[master.volume_growth]
copy_1 = 2
copy_2 = 2

[master.maintenance]
scripts = """
fs.log.purge -daysAgo 1
s3.clean.uploads -timeAgo 24h
"""
"#;

/// Returns a reason if the volume server in `dir` lacks the disk space for new objects. The S3 gateway's probe does not
/// reveal this fault, because the other two hosts can store both copies of the probe object.
pub(super) fn disk_failure(dir: &Path) -> Option<String> {
    match DiskSpace::of(&dir.join("volumes")) {
        Ok(space) if space.available_bytes >= FREE_GIB_MIN << 30 => None,
        Ok(_) => Some(format!(
            "the disk has less than {FREE_GIB_MIN} GiB free; free some space"
        )),
        Err(error) => Some(format!("cannot measure the object store's disk: {error}")),
    }
}

/// Writes SeaweedFS's configuration files and certificates for the host at `address` into `dir`, and creates its data
/// directories.
pub(super) fn prepare(
    dir: &Path,
    assignment: &StorageAssignment,
    address: IpAddr,
) -> io::Result<()> {
    files::create_private_dir(&dir.join(master_dir(assignment)))?;
    create_synchronous_dir(&dir.join("volumes"))?;

    let key = StorageKey(assignment.key.clone());
    let (ca, member) = key.member_files(address).map_err(io::Error::other)?;
    let sections = TLS_SECTIONS.map(|section| {
        format!(
            "[{section}]\nenabled = true\nca = 'ca.pem'\ncert = 'member.pem'\nkey = 'member.pem'\n"
        )
    });
    let filer = format!(
        "[etcd]\nenabled = true\nservers = 'https://{}'\ntimeout = '30s'\n\
         tls_ca_file = 'ca.pem'\ntls_client_crt_file = 'member.pem'\ntls_client_key_file = 'member.pem'\n",
        SocketAddr::new(address, ports::ETCD)
    );
    let credentials = json!({"accessKey": StorageKey::ACCESS_KEY, "secretKey": key.secret_key()});
    let identities = json!({"identities": [{"name": "gateway", "credentials": [credentials], "actions": ["Admin"]}]});

    for (name, content) in [
        ("ca.pem", ca),
        ("member.pem", member.0),
        (
            "security.toml",
            format!("[grpc]\nca = 'ca.pem'\n{}", sections.concat()),
        ),
        ("master.toml", MASTER_CONFIG.to_owned()),
        ("filer.toml", filer),
        ("s3.json", identities.to_string()),
    ] {
        update_file(&dir.join(name), content.as_bytes())?;
    }
    Ok(())
}

/// Durably writes a private file, unless the file already has this content. Skipping an unchanged file lets the servers
/// start on a full disk.
pub(super) fn update_file(path: &Path, content: &[u8]) -> io::Result<()> {
    if fs::read(path).is_ok_and(|old| old == content) {
        return Ok(());
    }
    files::write_durably(path, content, MODE_SECRET)
}

/// Creates a directory in which the kernel flushes every write before the write returns, as after `chattr +S`. Files
/// inherit that attribute from their directory.
///
/// This is needed because SeaweedFS 4.18 calls `fsync` neither for an S3 upload nor on a replica.
fn create_synchronous_dir(path: &Path) -> io::Result<()> {
    files::create_private_dir(path)?;
    let dir = File::open(path)?;

    // tmpfs has no disk to flush to. The databases of a temporary platform are not durable there either.
    if fstatfs(&dir)?.filesystem_type() == TMPFS_MAGIC {
        return Ok(());
    }

    ioctl_getflags(&dir)
        .and_then(|flags| ioctl_setflags(&dir, flags | IFlags::SYNC))
        .map_err(|error| {
            io::Error::other(format!(
                "{} does not support synchronous updates ({error}); use ext4, XFS or Btrfs",
                path.display()
            ))
        })
}

/// The masters of a store that has grown back start without the state of the founder's master.
fn master_dir(assignment: &StorageAssignment) -> &'static str {
    assignment.founder().map_or("master", |_| "first-master")
}

pub(super) fn peer_url(address: IpAddr) -> String {
    format!("https://{}", SocketAddr::new(address, ports::ETCD_PEER))
}

/// Describes the SeaweedFS processes that the host at `address` should run, each with its port: an etcd member for
/// metadata, a master, a volume server and a filer.
pub(super) fn servers(
    options: &Options,
    dir: &Path,
    assignment: &StorageAssignment,
    address: IpAddr,
) -> Vec<(Spec, u16)> {
    let has_master = |host: &HostId| assignment.founder().is_none_or(|founder| founder == host);
    let masters: Vec<String> = assignment
        .hosts
        .iter()
        .filter(|(name, _)| has_master(name))
        .map(|(_, host)| SocketAddr::new(*host, ports::MASTER).to_string())
        .collect();
    let masters = masters.join(",");
    let dc = &options.dc;

    let server = |name: &str, program: &str, line: &str| {
        let program = options.resolve_program(program);
        let args = line.split_whitespace().map(str::to_owned).collect();
        let spec = options.process(
            &format!("dujiang-storage-{name}"),
            program,
            args,
            String::new(),
            Priority::Serving,
        );

        // The S3 gateway probes them all together.
        Spec {
            dir: dir.to_owned(),
            ready: None,
            ..spec
        }
    };
    let weed = |name: &str, port: u16, flags: &str| {
        (
            server(
                name,
                "weed",
                &format!("-logtostderr {name} -ip={address} -port={port} {flags}"),
            ),
            port,
        )
    };

    // Replication 100 is a second copy in another data center. The master would serve its HTTP API on 127.0.0.1 without TLS.
    let replication = if assignment.hosts.len() > 1 {
        "100"
    } else {
        "000"
    };
    let master = format!(
        "-mdir={} -peers={masters} -defaultReplication={replication} -volumeSizeLimitMB=1024 -disableHttp \
         -raftHashicorp -resumeState -electionTimeout=4s -heartbeatInterval=2s",
        master_dir(assignment)
    );
    let volume = format!(
        "-dir=volumes -master={masters} -dataCenter={dc} -max=8000 -minFreeSpace={FREE_GIB_MIN}GiB -preStopSeconds=0"
    );
    let filer = format!(
        "-master={masters} -dataCenter={dc} -defaultReplicaPlacement={replication} -localSocket=filer.sock \
         -s3 -s3.port={} -s3.port.iceberg=0 -s3.iam=false -s3.config=s3.json -s3.localSocket=s3.sock \
         -s3.cert.file=member.pem -s3.key.file=member.pem -s3.cacert.file=ca.pem -s3.tlsVerifyClientCert",
        ports::S3
    );

    let etcd = etcd_flags(options, dir, assignment, address).map(|flags| {
        let etcd = server("metadata", "etcd", &flags);
        (with_watchdog(options, etcd, None), ports::ETCD)
    });
    let (filer, _) = weed("filer", ports::FILER, &filer);
    let etcd_address = SocketAddr::new(address, ports::ETCD);

    let mut servers = Vec::from_iter(etcd);
    servers.extend(has_master(&options.host).then(|| weed("master", ports::MASTER, &master)));
    servers.push(weed("volume", ports::VOLUME, &volume));
    servers.push((
        with_watchdog(options, filer, Some(etcd_address)),
        ports::FILER,
    ));
    servers
}

/// Makes the kernel kill a server that stalls, or that waits for the server at `required`. Such a server could apply a
/// write to a volume after another host has become the volume's writer.
fn with_watchdog(options: &Options, server: Spec, required: Option<SocketAddr>) -> Spec {
    let mut args = vec!["watchdog".to_owned()];
    args.extend(required.map(|address| format!("--requires={address}")));
    args.extend(["--".to_owned(), server.program.display().to_string()]);
    args.extend(server.args);

    Spec {
        program: options.program.clone(),
        args,
        ..server
    }
}

/// `None` while this host must first be admitted to the cluster of a recovered store.
fn etcd_flags(
    options: &Options,
    dir: &Path,
    assignment: &StorageAssignment,
    address: IpAddr,
) -> Option<String> {
    let client = format!("https://{}", SocketAddr::new(address, ports::ETCD));
    let peer = peer_url(address);
    let all = assignment.hosts.iter();
    let all =
        Vec::from_iter(all.map(|(name, host)| format!("{name}={}", peer_url(*host)))).join(",");

    let (state, members) = match (text_file::read(dir.join(REJOIN_FILE)), assignment.founder()) {
        (Ok(members), _) if members.trim().is_empty() => ("existing", all),
        (Ok(members), _) => ("existing", members),
        (Err(_), None) => ("new", all),
        (Err(_), Some(founder)) if *founder == options.host => ("new", format!("{founder}={peer}")),
        (Err(_), Some(_)) => return None,
    };

    // 8 GiB is the largest size that etcd recommends.
    Some(format!(
        "--name={} --data-dir=etcd --initial-cluster={members} --initial-cluster-state={state} \
         --listen-client-urls={client} --advertise-client-urls={client} \
         --listen-peer-urls={peer} --initial-advertise-peer-urls={peer} \
         --cert-file=member.pem --key-file=member.pem --trusted-ca-file=ca.pem --client-cert-auth \
         --peer-cert-file=member.pem --peer-key-file=member.pem --peer-trusted-ca-file=ca.pem --peer-client-cert-auth \
         --experimental-peer-skip-client-san-verification \
         --heartbeat-interval=300 --election-timeout=3000 --pre-vote \
         --auto-compaction-retention=5m --quota-backend-bytes=8589934592 --logger=zap --log-level=error",
        options.host
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_a_missing_or_full_disk() {
        let dir = tempfile::tempdir().unwrap();
        assert!(disk_failure(dir.path()).unwrap().contains("cannot measure"));

        // procfs has no free blocks, like a full disk.
        std::os::unix::fs::symlink("/proc", dir.path().join("volumes")).unwrap();
        assert!(disk_failure(dir.path()).unwrap().contains("1 GiB free"));
    }
}
