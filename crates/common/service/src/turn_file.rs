//! The file by which the copies of one singleton process take turns, so that two revisions never overlap.
//!
//! A sidecar on this host holds a lock on the file while its program runs. A Pod cannot lock a file of the host, so the
//! agent records in the file which Pod has the turn, and until when. A restarted agent thus knows the earlier grants.

use std::fs::TryLockError;
use std::path::Path;
use std::time::Duration;
use std::{io, thread};

use dujiang_types::Epoch;

use crate::clock::boottime_ms;
use crate::lease_file::{LeaseFile, LocalLease};

/// The longest time for which a Pod may be granted its turn, in milliseconds. A Pod can outlive a reboot of the host,
/// so no turn begins this soon after a boot.
pub const GRANT_MS_MAX: u64 = 15_000;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// An open turn file. Its record is a [`LocalLease`], whose epoch is the number that identifies the Pod's sidecar.
#[derive(Debug)]
pub struct TurnFile(LeaseFile);

impl TurnFile {
    /// Opens the file at `path`, and creates an empty file if there is none.
    pub fn open(path: &Path) -> io::Result<Self> {
        LeaseFile::open(path).map(Self)
    }

    /// Blocks until no other process or Pod has the turn. This process then has the turn until it drops the file.
    pub fn wait(self) -> io::Result<Self> {
        self.0.file.lock()?;
        while self.is_granted() {
            thread::sleep(POLL_INTERVAL);
        }

        Ok(self)
    }

    /// Whether a Pod may still be running under an earlier grant.
    pub fn is_granted(&self) -> bool {
        match self.0.read() {
            Some(grant) => grant.is_valid(),
            None => boottime_ms() < GRANT_MS_MAX,
        }
    }

    /// Records that the sidecar `holder` has the turn until `until_ms` of `CLOCK_BOOTTIME`. Returns false, and records
    /// nothing, while another process or Pod has the turn. Without `may_begin`, only a running turn is extended.
    pub fn grant(self, holder: u64, until_ms: u64, may_begin: bool) -> io::Result<bool> {
        if !self.try_lock()? {
            return Ok(false);
        }

        let own = self.grant_of(holder);
        let can_begin = may_begin && !self.is_granted();
        if own.is_none() && !can_begin {
            return Ok(false);
        }

        self.0.write(LocalLease {
            epoch: Epoch(holder),
            until_ms: own.map_or(until_ms, |own| own.until_ms.max(until_ms)),
            ..LocalLease::default()
        })?;
        Ok(true)
    }

    /// Ends the turn of the sidecar `holder`, whose program has exited. Does nothing unless `holder` has the turn.
    pub fn finish(self, holder: u64) -> io::Result<()> {
        if self.try_lock()?
            && let Some(grant) = self.grant_of(holder)
        {
            self.0.write(LocalLease {
                is_released: true,
                ..grant
            })?;
        }

        Ok(())
    }

    fn grant_of(&self, holder: u64) -> Option<LocalLease> {
        let grant = self.0.read()?;
        (grant.is_valid() && grant.epoch == Epoch(holder)).then_some(grant)
    }

    /// Takes the lock unless another process has the lock. A process that holds the lock while a Pod has the turn is
    /// waiting for that turn to expire.
    fn try_lock(&self) -> io::Result<bool> {
        match self.0.file.try_lock() {
            Ok(()) => Ok(true),
            Err(TryLockError::WouldBlock) => Ok(false),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }
}

impl Drop for TurnFile {
    fn drop(&mut self) {
        // Closing the file would not release the lock while a child that another thread is starting has a copy.
        let _ = self.0.file.unlock();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_process_or_pod_has_the_turn() {
        let dir = tempfile::tempdir().unwrap();
        let open = || TurnFile::open(&dir.path().join("turn")).unwrap();
        let grant = |holder, may_begin| open().grant(holder, u64::MAX, may_begin).unwrap();

        let process = open().wait().unwrap();
        assert!(!grant(1, true));
        drop(process);

        assert!(!grant(1, false));
        assert!(grant(1, true));
        assert!(grant(1, false), "a stopping Pod keeps its turn");

        open().finish(2).unwrap();
        assert!(!grant(2, true));

        open().finish(1).unwrap();
        assert!(!open().is_granted());
        assert!(open().grant(2, 0, true).unwrap());
        assert!(grant(3, true), "the previous grant has expired");
        assert!(!grant(2, true));
    }
}
