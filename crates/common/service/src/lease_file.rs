//! The file through which an agent passes a singleton lease to the processes that need the lease.
//!
//! The agent overwrites the file in place, which also works on a full disk. Each process holds a shared lock on the
//! file until it exits, so the agent knows when it can release the lease.

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;

use dujiang_types::Epoch;
use serde::{Deserialize, Serialize};

use crate::clock::boottime_ms;
use crate::files::MODE_SECRET;
use crate::watchdog;

const FILE_BYTES: usize = 256;

/// A singleton lease as its host knows it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalLease {
    /// The number of the lease.
    pub epoch: Epoch,
    /// When the lease expires, in milliseconds of `CLOCK_BOOTTIME`; 0 before the first grant.
    pub until_ms: u64,
    /// Whether the host has given the lease up, so that no process may start in this epoch again.
    pub is_released: bool,
    /// The version of the peers that the agent has named to the control plane. No earlier version may extend the lease.
    #[serde(default)]
    pub peers_version: u64,
}

impl LocalLease {
    /// Whether processes may run under this lease now.
    pub fn is_valid(self) -> bool {
        !self.is_released && boottime_ms() < self.until_ms
    }
}

#[derive(Serialize, Deserialize)]
struct Content {
    /// `CLOCK_BOOTTIME` starts again at each boot, so a lease from an earlier boot would seem to last for a long time.
    boot_id: String,
    lease: LocalLease,
}

/// An open lease file.
#[derive(Debug)]
pub struct LeaseFile {
    pub(crate) file: File,
    boot_id: String,
}

impl LeaseFile {
    /// Opens the file at `path`, and creates an empty file if there is none.
    pub fn open(path: &Path) -> io::Result<Self> {
        Ok(Self {
            file: open_lock(path)?,
            boot_id: fs::read_to_string("/proc/sys/kernel/random/boot_id")?,
        })
    }

    /// Reads the lease; `None` if the file is empty, damaged, or from an earlier boot.
    pub fn read(&self) -> Option<LocalLease> {
        // A read that overlaps a write can mix both versions, so two reads must agree.
        let mut last = [0; FILE_BYTES];
        loop {
            let mut bytes = [0; FILE_BYTES];
            self.file.read_exact_at(&mut bytes, 0).ok()?;
            if bytes == last {
                break;
            }
            last = bytes;
        }

        let content: Content = serde_json::from_slice(&last).ok()?;
        (content.boot_id == self.boot_id).then_some(content.lease)
    }

    /// Replaces the lease.
    pub fn write(&self, lease: LocalLease) -> io::Result<()> {
        let mut bytes = serde_json::to_vec(&Content {
            boot_id: self.boot_id.clone(),
            lease,
        })?;
        bytes.resize(FILE_BYTES, b' ');
        self.file.write_all_at(&bytes, 0)
    }

    /// Marks `lease` as released unless a process still holds it or `is_lent`, and returns whether the lease is released.
    /// `is_lent` tells whether a Pod has the lease, and never overlaps with [`Self::while_held`].
    pub fn try_release(
        &self,
        lease: LocalLease,
        is_lent: impl FnOnce() -> bool,
    ) -> io::Result<bool> {
        match self.file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Ok(false),
            Err(TryLockError::Error(error)) => return Err(error),
        }

        let released = LocalLease {
            is_released: true,
            ..lease
        };
        let result = if is_lent() {
            Ok(false)
        } else {
            self.write(released).map(|()| true)
        };
        self.file.unlock()?;
        result
    }

    /// Calls `lend` with the lease if the lease is valid. The lease cannot be released during that call.
    pub fn while_held(&self, lend: impl FnOnce(LocalLease) -> io::Result<()>) -> io::Result<()> {
        self.file.lock_shared()?;
        let valid = self.read().filter(|lease| lease.is_valid());
        let result = valid.map_or(Ok(()), lend);

        self.file.unlock()?;
        result
    }

    /// Binds this process to the lease for the rest of its life: **the kernel kills the process when the lease
    /// expires.** Fails if the lease is not valid now.
    pub fn hold(self) -> io::Result<()> {
        self.file.lock_shared()?;
        let held = self.read().filter(|lease| lease.is_valid());
        let held =
            held.ok_or_else(|| io::Error::other("this host does not hold the singleton lease"))?;

        watchdog::arm(held.until_ms, move || {
            let current = self.read()?;
            (current.epoch == held.epoch).then_some(current.until_ms)
        })
    }
}

/// Opens or creates a file on which processes take locks. Only the owner can open the file.
pub fn open_lock(path: &Path) -> io::Result<File> {
    File::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(MODE_SECRET)
        .open(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_ends_with_its_last_holder_or_with_a_reboot() {
        let dir = tempfile::tempdir().unwrap();
        let open = || LeaseFile::open(&dir.path().join("lease")).unwrap();
        let lease = LocalLease {
            epoch: Epoch(1),
            until_ms: u64::MAX,
            ..LocalLease::default()
        };

        // A separate file, because a child of another test can inherit the lock of this failed attempt for a moment.
        let empty = LeaseFile::open(&dir.path().join("empty")).unwrap();
        assert!(empty.hold().is_err());

        open().write(lease).unwrap();
        let after_reboot = LeaseFile {
            boot_id: "next".to_owned(),
            ..open()
        };
        assert_eq!(after_reboot.read(), None);

        let holder = open();
        holder.file.lock_shared().unwrap();
        assert!(!open().try_release(lease, || false).unwrap());
        assert_eq!(holder.read(), Some(lease));

        holder.file.unlock().unwrap();
        assert!(open().try_release(lease, || false).unwrap());
        assert!(open().hold().is_err());
    }
}
