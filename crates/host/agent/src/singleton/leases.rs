//! Acquires, renews and releases the host's singleton leases.
//!
//! The reporter exchanges requests and grants with the control plane, but must not touch files. This task copies the
//! grants into the lease files, and derives the next requests from those files. A restarted agent therefore continues
//! the leases of its predecessor.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fs, io};

use dujiang_api::application::singleton::{LEASE_MS, LeaseAction, LeaseRequest};
use dujiang_api::protocol::Lease;
use dujiang_service::clock::boottime_ms;
use dujiang_service::lease_file::{LeaseFile, LocalLease};
use dujiang_service::{files, lock};
use dujiang_types::{Epoch, HostId};
use tokio::sync::{Notify, watch};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::state_dir::StateDir;
use crate::assignment::ResourceCache;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
/// The age at which requests are no longer sent, in milliseconds. A host whose disk hangs thus loses its leases.
const REQUEST_AGE_MS_MAX: u64 = 5_000;

/// Requests by application UID.
type Requests = BTreeMap<String, LeaseRequest>;

/// The singleton leases of one host.
#[derive(Debug, Default)]
pub(crate) struct SingletonLeases {
    /// The requests for the next report, and when they were derived, in milliseconds of `CLOCK_BOOTTIME`.
    requests: Mutex<(Requests, u64)>,
    /// The grants that are not in the lease files yet: the application's UID, the epoch and the time of expiry.
    grants: Mutex<Vec<(String, Epoch, u64)>>,
    is_closing: AtomicBool,
}

impl SingletonLeases {
    pub(crate) fn requests(&self) -> Requests {
        let (requests, derived_ms) = &*lock(&self.requests);
        if boottime_ms() < derived_ms + REQUEST_AGE_MS_MAX {
            requests.clone()
        } else {
            Requests::new()
        }
    }

    /// Takes the leases from the leader's reply to a report that was sent at `sent_ms`.
    pub(crate) fn grant(&self, leases: BTreeMap<String, Lease>, sent_ms: u64) {
        let grants = leases
            .into_iter()
            .map(|(uid, lease)| (uid, lease.epoch, sent_ms + lease.ttl_ms));
        lock(&self.grants).extend(grants);
    }

    /// Releases each lease as soon as its processes have exited, because the host shuts down.
    pub(crate) fn close(&self) {
        self.is_closing.store(true, Ordering::Relaxed);
    }

    /// Keeps the lease files in the data directory `data` current. Never returns.
    pub(crate) async fn run(
        self: Arc<Self>,
        data: PathBuf,
        host: HostId,
        mut resources: watch::Receiver<ResourceCache>,
        report_now: Arc<Notify>,
    ) {
        loop {
            let current = resources.borrow_and_update().clone();
            let leases = Arc::clone(&self);
            let data = data.clone();
            let host = host.clone();
            let requests = spawn_blocking(move || leases.reconcile(&data, &host, &current))
                .await
                .unwrap_or_default();

            let (previous, _) = std::mem::replace(
                &mut *lock(&self.requests),
                (requests.clone(), boottime_ms()),
            );
            if previous != requests {
                report_now.notify_one();
            }

            sleep(POLL_INTERVAL).await;
            if requests.is_empty() && previous.is_empty() {
                let _ = timeout(IDLE_INTERVAL, resources.changed()).await;
            }
        }
    }

    fn reconcile(&self, data: &Path, host: &HostId, resources: &ResourceCache) -> Requests {
        if !resources.synced {
            return Requests::new();
        }

        let grants = std::mem::take(&mut *lock(&self.grants));
        let entries = fs::read_dir(StateDir::root(data))
            .into_iter()
            .flatten()
            .flatten();
        let mut uids: BTreeSet<String> = entries
            .flat_map(|entry| entry.file_name().into_string())
            .collect();

        let mut assigned = BTreeMap::new();
        for (_, application) in resources.applications_on(host) {
            let uid = &application.metadata.uid;
            let own = application
                .status
                .singleton
                .as_ref()
                .filter(|status| status.host.as_ref() == Some(host));
            uids.extend(own.map(|_| uid.clone()));
            assigned.insert(uid, own);
        }

        let mut requests = Requests::new();
        for uid in uids {
            let dir = StateDir::of(data, &uid);
            let own = assigned.get(&uid).copied().flatten();
            let step = Step {
                epoch: own.map(|status| status.epoch),
                is_stopping: own.is_none_or(|status| status.stopping)
                    || self.is_closing.load(Ordering::Relaxed),
                grant: grants
                    .iter()
                    .filter(|(other, ..)| *other == uid)
                    .map(|(_, epoch, until_ms)| (*epoch, *until_ms))
                    .max(),
            };

            match step.apply(&dir) {
                Ok(Some(request)) => drop(requests.insert(uid, request)),
                Ok(None) if !assigned.contains_key(&uid) => remove_if_unused(&dir),
                Ok(None) => {}
                Err(error) => tracing::error!(uid, %error, "cannot update a singleton lease"),
            }
        }

        requests
    }
}

fn remove_if_unused(dir: &StateDir) {
    if !dir.has_mount_process() {
        // The next pass tries again.
        let _ = files::remove_dir(&dir.0);
    }
}

/// The inputs of one update of a lease file.
struct Step {
    /// The epoch in which the assignment names this host as the holder.
    epoch: Option<Epoch>,
    is_stopping: bool,
    /// The epoch and the expiry of the latest grant.
    grant: Option<(Epoch, u64)>,
}

impl Step {
    /// Updates the lease file, and returns the request for the next report.
    fn apply(&self, dir: &StateDir) -> io::Result<Option<LeaseRequest>> {
        files::create_private_dir(&dir.0)?;
        let file = LeaseFile::open(&dir.lease())?;
        let stored = file.read();

        let mut lease = stored.unwrap_or_default();
        if let Some(epoch) = self.epoch.filter(|epoch| *epoch != lease.epoch) {
            lease = LocalLease {
                epoch,
                ..LocalLease::default()
            };
        }
        if let Some((epoch, until_ms)) = self.grant
            && epoch == lease.epoch
        {
            lease.until_ms = lease.until_ms.max(until_ms);
        }
        if stored != Some(lease) {
            file.write(lease)?;
        }

        let is_released = lease.is_released
            || self.is_stopping && file.try_release(lease, || dir.has_running_pod())?;
        let is_forgotten = self.epoch.is_none() && boottime_ms() > lease.until_ms + LEASE_MS;
        let action = if is_released {
            // A mount that was killed may have left a write in flight. Its lease must expire, which delays the successor.
            (!is_forgotten && !dir.mount_status().exists()).then_some(LeaseAction::Release)
        } else if lease.is_valid() {
            Some(LeaseAction::Renew)
        } else {
            (!self.is_stopping).then_some(LeaseAction::Acquire)
        };

        Ok(action.map(|action| LeaseRequest {
            epoch: lease.epoch,
            action,
        }))
    }
}

#[cfg(test)]
mod tests {
    use dujiang_service::lease_file::open_lock;

    use super::*;

    #[test]
    fn lease_is_released_after_its_processes_and_never_resumed() {
        let data = tempfile::tempdir().unwrap();
        let dir = StateDir::of(data.path(), "1");
        let step = |epoch, is_stopping, granted: Option<u64>| {
            let grant = granted.map(|epoch| (Epoch(epoch), u64::MAX / 2));
            let step = Step {
                epoch: Some(Epoch(epoch)),
                is_stopping,
                grant,
            };
            step.apply(&dir).unwrap().map(|request| request.action)
        };

        assert_eq!(step(1, false, None), Some(LeaseAction::Acquire));
        assert_eq!(step(1, false, Some(1)), Some(LeaseAction::Renew));

        let process = open_lock(&dir.lease()).unwrap();
        process.lock_shared().unwrap();
        assert_eq!(step(1, true, None), Some(LeaseAction::Renew));

        process.unlock().unwrap();
        fs::write(dir.mount_status(), "").unwrap();
        assert_eq!(step(1, true, None), None, "the mount was killed");

        fs::remove_file(dir.mount_status()).unwrap();
        assert_eq!(
            step(1, false, Some(1)),
            Some(LeaseAction::Release),
            "a late grant and an old assignment"
        );
        assert_eq!(step(2, false, Some(1)), Some(LeaseAction::Acquire));
    }
}
