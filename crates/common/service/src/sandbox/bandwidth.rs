//! Limits the disk and network traffic of a tenant's sandbox, so that one program cannot occupy the host's devices.
//!
//! The kernel delays what exceeds a limit, so a program becomes slower and sees no error. A host that cannot enforce a
//! limit still runs the program, and reports the reason.
//!
//! A database has no such limit, which would delay commits and failovers even on an idle disk. Databases share a busy disk
//! by the weights of their cgroups.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use dujiang_types::isolation::IoEnforcement;
use nix::sys::stat::{major, minor};

use super::cgroup::Cgroup;
use super::network::Network;
use super::spec::Spec;
use super::volume::Volume;

const DISK_MIB_PER_S_PER_CORE: u32 = 200;
const DISK_OPERATIONS_PER_S_PER_CORE: u32 = 10_000;
const NETWORK_MIB_PER_S_PER_CORE: u32 = 250;

/// Applies the limits to the sandbox of `spec`, and returns what is in force.
pub(super) fn limit(
    spec: &Spec,
    cgroup: &Cgroup,
    volume: Option<&Volume>,
    network: &Network,
) -> IoEnforcement {
    let cores = spec.limits.cores();
    let mut enforcement = IoEnforcement::default();

    match limit_disks(spec, cgroup, volume) {
        Ok(()) => enforcement.disk_mib_per_s = Some(cores * DISK_MIB_PER_S_PER_CORE),
        Err(error) => enforcement.not_enforced.push(format!("disk: {error}")),
    }

    // The program has only the loopback interface, so one queue there shapes its calls, its database and its flows.
    let mib_per_s = cores * NETWORK_MIB_PER_S_PER_CORE;
    let script =
        format!("qdisc add dev lo root tbf rate {mib_per_s}mibps burst 8mb latency 100ms\n");
    match network.configure("tc", "-batch", &script) {
        Ok(()) => enforcement.network_mib_per_s = Some(mib_per_s),
        Err(error) => enforcement.not_enforced.push(format!("network: {error}")),
    }

    enforcement
}

fn limit_disks(spec: &Spec, cgroup: &Cgroup, volume: Option<&Volume>) -> io::Result<()> {
    let mut devices = BTreeSet::from([fs::metadata(&spec.dir)?.dev()]);
    devices.extend(volume.map(Volume::device).transpose()?);
    if let Some(mount) = &spec.persistent {
        devices.insert(fs::metadata(&mount.source)?.dev());
    }

    // A device without a limit must not keep the other devices from getting theirs.
    let cores = spec.limits.cores();
    let mut result = Ok(());
    for device in devices {
        let limited = whole_disk(device).and_then(|disk| {
            let bytes_per_s = u64::from(cores * DISK_MIB_PER_S_PER_CORE) << 20;
            cgroup.limit_disk(&disk, bytes_per_s, cores * DISK_OPERATIONS_PER_S_PER_CORE)
        });
        result = result.and(limited);
    }
    result?;

    if cgroup.limits_buffered_writes() {
        Ok(())
    } else {
        Err(io::Error::other(
            "cgroups of version 1 limit only reads and direct writes; use version 2",
        ))
    }
}

/// Checks that the kernel divides the disk below `dir` by the weights of the cgroups. The error says why not, with the remedy.
pub fn check_disk_weights(dir: &Path) -> io::Result<()> {
    check_weights(Path::new("/sys"), &whole_disk(fs::metadata(dir)?.dev())?)
}

fn check_weights(sysfs: &Path, disk: &str) -> io::Result<()> {
    let read = |path: &Path| fs::read_to_string(path).unwrap_or_default();
    let cgroups = sysfs.join("fs/cgroup");
    if !read(&cgroups.join("cgroup.controllers"))
        .split_whitespace()
        .any(|name| name == "io")
    {
        return Err(io::Error::other(
            "only the controller `io` of cgroups of version 2 divides buffered writes; use version 2",
        ));
    }

    let costs = read(&cgroups.join("io.cost.qos"));
    let mut devices = vec![sysfs.join("dev/block").join(disk)];
    while let Some(mut device) = devices.pop() {
        if device.join("partition").exists() {
            device.push("..");
        }

        let enabled = format!("{} enable=1", read(&device.join("dev")).trim());
        if read(&device.join("queue/scheduler")).contains("[bfq]")
            || costs.lines().any(|line| line.starts_with(&enabled))
        {
            continue;
        }

        // A logical volume or a RAID has no scheduler, and passes its requests on.
        let parts = fs::read_dir(device.join("slaves")).into_iter().flatten();
        let parts: Vec<_> = parts.flatten().map(|part| part.path()).collect();
        if parts.is_empty() {
            return Err(io::Error::other(
                "the disk's scheduler ignores weights; choose the scheduler `bfq`, or enable `io.cost.qos` for the disk",
            ));
        }
        devices.extend(parts);
    }

    Ok(())
}

/// The disk that holds the file system `device`, as `MAJOR:MINOR`. The kernel does not throttle a partition.
fn whole_disk(device: u64) -> io::Result<String> {
    let number = format!("{}:{}", major(device), minor(device));
    let dir = Path::new("/sys/dev/block").join(&number);

    if !dir.exists() {
        Err(io::Error::other("the files are not on a block device"))
    } else if dir.join("partition").exists() {
        Ok(fs::read_to_string(dir.join("../dev"))?.trim().to_owned())
    } else {
        Ok(number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn weights_need_version_2_and_a_scheduler_on_every_part() {
        let sysfs = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = sysfs.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        let refusal = || {
            check_weights(sysfs.path(), "253:0")
                .unwrap_err()
                .to_string()
        };

        write("dev/block/253:0/dev", "253:0\n");
        write("dev/block/253:0/slaves/sda/queue/scheduler", "none [bfq]\n");
        write("dev/block/253:0/slaves/sdb/queue/scheduler", "[none] bfq\n");
        write("dev/block/253:0/slaves/sdb/dev", "8:16\n");
        assert!(refusal().contains("use version 2"));

        write("fs/cgroup/cgroup.controllers", "cpu io memory pids\n");
        write("fs/cgroup/io.cost.qos", "8:16 enable=0 ctrl=auto\n");
        assert!(refusal().contains("ignores weights"));

        write("fs/cgroup/io.cost.qos", "8:16 enable=1 ctrl=auto\n");
        check_weights(sysfs.path(), "253:0").unwrap();
    }
}
