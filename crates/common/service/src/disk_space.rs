//! The free space of a file system.

use std::io;
use std::path::Path;

use nix::sys::statvfs::statvfs;

/// The space and inodes of a file system that are still available to users other than root.
#[derive(Debug, Clone, Copy)]
pub struct DiskSpace {
    /// The free space in bytes, excluding the blocks that are reserved for root.
    pub available_bytes: u64,
    /// The number of free inodes. Zero on a file system that allocates inodes on demand.
    pub available_inodes: u64,
    /// The size of the file system in bytes.
    pub total_bytes: u64,
}

impl DiskSpace {
    /// Measures the file system that holds `path`. Fails if that path does not exist.
    pub fn of(path: &Path) -> io::Result<Self> {
        let disk = statvfs(path)?;

        Ok(Self {
            available_bytes: disk.blocks_available() * disk.fragment_size(),
            available_inodes: disk.files_available(),
            total_bytes: disk.blocks() * disk.fragment_size(),
        })
    }

    /// Whether less than `reserved_bytes` is available, or less than a tenth of a small file system.
    pub fn is_below(&self, reserved_bytes: u64) -> bool {
        self.available_bytes < reserved_bytes.min(self.total_bytes / 10)
    }
}
