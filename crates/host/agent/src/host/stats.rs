//! Reads the host's CPU count, load average and disk space, and whether the disk is divided by weights.

use std::path::Path;

use dujiang_api::unit::rpo::HostStats;
use dujiang_service::sandbox::check_disk_weights;
use nix::sys::statvfs::statvfs;
use nix::unistd::Uid;
use procfs::{Current as _, LoadAverage};

use crate::assignment::ResourceCache;
use crate::options::Options;

/// Why a tenant's database can slow down the others on this host. `None` if the kernel divides the disk by the weights of
/// the applications, or if no tenant has a replica here.
pub(crate) fn disk_weights_gap(options: &Options, resources: &ResourceCache) -> Option<String> {
    let mut units = resources.units_on(&options.host);
    if units.all(|(_, unit)| unit.scope().is_built_in()) {
        return None;
    }
    if !Uid::effective().is_root() {
        return Some("the agent is not root, and cannot create cgroups".to_owned());
    }

    let error = check_disk_weights(&options.data).err()?;
    Some(error.to_string())
}

/// The host's CPU count and load, and the disk space of the file system that contains `dir`. A file system without free
/// inodes counts as full. `None` if a value cannot be read.
pub(crate) fn read(dir: &Path) -> Option<HostStats> {
    let cpus = std::thread::available_parallelism()
        .map_or(1, std::num::NonZero::get)
        .try_into()
        .ok()?;
    let disk = statvfs(dir).ok()?;

    // Without a free inode, no file can be created in the free blocks. Btrfs has no fixed number of inodes, and reports none.
    let has_inodes = disk.files() == 0 || disk.files_available() > 0;
    let free_blocks = if has_inodes {
        disk.blocks_available()
    } else {
        0
    };

    Some(HostStats {
        cpus,
        load_percent: load_percent(LoadAverage::current().ok()?.one, cpus),
        disk_free_bytes: free_blocks.saturating_mul(disk.fragment_size()),
        disk_bytes: disk.blocks().saturating_mul(disk.fragment_size()),
    })
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the load is small and not negative"
)]
fn load_percent(load: f32, cpus: u32) -> u32 {
    (load * 100.0).round() as u32 / cpus
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn load_is_per_cpu() {
        assert_eq!(load_percent(3.08, 2), 154);
        assert_eq!(load_percent(0.0, 8), 0);
    }

    #[test]
    fn reads_cpus_and_disk() {
        let host = read(Path::new("/")).unwrap();
        assert!(host.cpus > 0 && host.disk_bytes > 0);
    }
}
