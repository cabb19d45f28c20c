//! Acquires, renews and releases the host's singleton leases.
//!
//! The reporter exchanges requests and grants with the control plane, but must not touch files. This task copies the
//! grants into the lease files, and derives the next requests from those files. A restarted agent therefore continues
//! the leases of its predecessor.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fs, io};

use dujiang_api::application::singleton::{
    LEASE_MS_MAX, LeaseAction, LeaseRequest, SingletonStatus,
};
use dujiang_api::protocol::Lease;
use dujiang_service::clock::boottime_ms;
use dujiang_service::lease_file::{LeaseFile, LocalLease};
use dujiang_service::{files, lock};
use dujiang_types::{Epoch, HostId};
use dujiang_unit::lease::PROMISE_MS;
use dujiang_unit::singleton_lease::SingletonPromises;
use tokio::sync::{Notify, watch};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::state_dir::StateDir;
use crate::assignment::ResourceCache;
use crate::options::Options;

/// The time between two passes while a lease is being released.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const HELD_INTERVAL: Duration = Duration::from_millis(500);
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
/// The age at which requests are no longer sent, in milliseconds. A host whose disk hangs thus loses its leases.
const REQUEST_AGE_MS_MAX: u64 = 5_000;
/// A lease with fewer milliseconds left needs promises. A lease that is renewed in time never gets this short.
const EXPIRING_MS: u64 = PROMISE_MS - 250;

/// Requests by application UID.
type Requests = BTreeMap<String, LeaseRequest>;

/// A valid lease that promises can extend.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HeldLease {
    /// The UID of the application.
    pub(crate) uid: String,
    pub(crate) epoch: Epoch,
    /// When the lease expires, in milliseconds of `CLOCK_BOOTTIME`.
    pub(crate) until_ms: u64,
    /// The agents that must all promise.
    pub(crate) peers: Vec<SocketAddr>,
}

/// What one pass has derived from the lease files.
#[derive(Debug, Default)]
struct Pass {
    requests: Requests,
    held: Vec<HeldLease>,
    /// When the pass ended, in milliseconds of `CLOCK_BOOTTIME`.
    ended_ms: u64,
}

/// The singleton leases of one host, and its promises to other hosts.
#[derive(Debug)]
pub(crate) struct SingletonLeases {
    last: Mutex<Pass>,
    /// The grants that are not in the lease files yet: the application's UID, the epoch and the time of expiry.
    grants: Mutex<Vec<(String, Epoch, u64)>>,
    granted: Notify,
    /// Notified when a request has changed, as it does when the singletons may start.
    pub(crate) changed: Notify,
    pub(crate) promises: Mutex<SingletonPromises>,
    is_closing: AtomicBool,
}

impl Default for SingletonLeases {
    fn default() -> Self {
        Self {
            last: Mutex::default(),
            grants: Mutex::default(),
            granted: Notify::new(),
            changed: Notify::new(),
            promises: Mutex::new(SingletonPromises::after_start(boottime_ms())),
            is_closing: AtomicBool::new(false),
        }
    }
}

impl SingletonLeases {
    pub(crate) fn requests(&self) -> Requests {
        let last = lock(&self.last);
        if boottime_ms() < last.ended_ms + REQUEST_AGE_MS_MAX {
            last.requests.clone()
        } else {
            Requests::new()
        }
    }

    /// The valid leases that the leader has not renewed in time.
    pub(crate) fn expiring(&self, now_ms: u64) -> Vec<HeldLease> {
        let last = lock(&self.last);
        let is_expiring =
            |held: &&HeldLease| (now_ms..now_ms + EXPIRING_MS).contains(&held.until_ms);
        last.held.iter().filter(is_expiring).cloned().collect()
    }

    /// Takes the leases from the leader's reply to a report that was sent at `sent_ms`.
    pub(crate) fn grant(&self, leases: BTreeMap<String, Lease>, sent_ms: u64) {
        for (uid, lease) in leases {
            self.extend(&uid, lease.epoch, sent_ms + lease.ttl_ms);
        }
    }

    /// Lets the lease of the application `uid` last until `until_ms` of `CLOCK_BOOTTIME`, if the lease has this epoch.
    pub(crate) fn extend(&self, uid: &str, epoch: Epoch, until_ms: u64) {
        lock(&self.grants).push((uid.to_owned(), epoch, until_ms));
        self.granted.notify_one();
    }

    /// Releases each lease as soon as its processes have exited, because the host shuts down.
    pub(crate) fn close(&self) {
        self.is_closing.store(true, Ordering::Relaxed);
    }

    /// Keeps the host's lease files current. Never returns.
    pub(crate) async fn run(
        self: Arc<Self>,
        options: Options,
        mut resources: watch::Receiver<ResourceCache>,
        report_now: Arc<Notify>,
    ) {
        let (data, host) = (options.dir(), options.host);
        loop {
            let current = resources.borrow_and_update().clone();
            let is_stopping = own_statuses(&current, &host)
                .any(|(_, status)| status.is_some_and(|status| status.stopping));
            let leases = Arc::clone(&self);
            let data = data.clone();
            let host = host.clone();
            let pass = spawn_blocking(move || leases.reconcile(&data, &host, &current));
            let pass = pass.await.unwrap_or_default();

            let interval = if is_stopping || self.is_closing.load(Ordering::Relaxed) {
                POLL_INTERVAL
            } else if pass.requests.is_empty() && pass.held.is_empty() {
                IDLE_INTERVAL
            } else {
                HELD_INTERVAL
            };
            let requests = pass.requests.clone();
            if std::mem::replace(&mut *lock(&self.last), pass).requests != requests {
                report_now.notify_one();
                self.changed.notify_one();
            }

            tokio::select! {
                () = sleep(interval) => {}
                () = self.granted.notified() => {}
                // The assignment changes many times a second during a failover.
                Ok(()) = resources.changed() => sleep(POLL_INTERVAL / 5).await,
            }
        }
    }

    fn reconcile(&self, data: &Path, host: &HostId, resources: &ResourceCache) -> Pass {
        let grants = std::mem::take(&mut *lock(&self.grants));
        let entries = fs::read_dir(StateDir::root(data))
            .into_iter()
            .flatten()
            .flatten();
        let mut uids: BTreeSet<String> = entries
            .flat_map(|entry| entry.file_name().into_string())
            .collect();

        let assigned: BTreeMap<_, _> = own_statuses(resources, host).collect();
        let own = assigned.iter().filter(|(_, status)| status.is_some());
        uids.extend(own.map(|(uid, _)| (*uid).clone()));

        let generation = resources.platform.store_generation;
        let may_acquire = !lock(&self.promises).binds_to_replaced_store(generation, boottime_ms());

        let mut pass = Pass::default();
        for uid in uids {
            let dir = StateDir::of(data, &uid);
            let status = assigned.get(&uid).copied().flatten();
            let step = Step {
                status,
                is_synced: resources.synced,
                is_stopping: status.is_none_or(|status| status.stopping)
                    || self.is_closing.load(Ordering::Relaxed),
                grant: grants
                    .iter()
                    .filter(|(other, ..)| *other == uid)
                    .map(|(_, epoch, until_ms)| (*epoch, *until_ms))
                    .max(),
            };

            match step.apply(&dir) {
                Ok((lease, request)) => {
                    pass.held.extend(step.extensible(&uid, lease));
                    match request {
                        Some(request) if request.action == LeaseAction::Acquire && !may_acquire => {
                        }
                        Some(request) => drop(pass.requests.insert(uid, request)),
                        None if resources.synced && !assigned.contains_key(&uid) => {
                            remove_if_unused(&dir);
                        }
                        None => {}
                    }
                }
                Err(error) => tracing::error!(uid, %error, "cannot update a singleton lease"),
            }
        }

        pass.ended_ms = boottime_ms();
        pass
    }
}

/// The UID of each application on `host`, with the status of its singletons if that status names `host`.
fn own_statuses<'a>(
    resources: &'a ResourceCache,
    host: &'a HostId,
) -> impl Iterator<Item = (&'a String, Option<&'a SingletonStatus>)> {
    resources
        .applications_on(host)
        .map(move |(_, application)| {
            let status = application.status.singleton.as_ref();
            let own = status.filter(|status| status.host.as_ref() == Some(host));
            (&application.metadata.uid, own)
        })
}

fn remove_if_unused(dir: &StateDir) {
    if !dir.has_mount_process() {
        // The next pass tries again.
        let _ = files::remove_dir(&dir.0);
    }
}

/// The inputs of one update of a lease file.
struct Step<'a> {
    /// The status of the singletons, if the assignment names this host as the holder.
    status: Option<&'a SingletonStatus>,
    /// Whether the assignment is current. An assignment from before the agent's start can only extend a lease.
    is_synced: bool,
    is_stopping: bool,
    /// The epoch and the expiry of the latest grant.
    grant: Option<(Epoch, u64)>,
}

impl Step<'_> {
    /// Updates the lease file. Returns the lease, and the request for the next report.
    fn apply(&self, dir: &StateDir) -> io::Result<(LocalLease, Option<LeaseRequest>)> {
        files::create_private_dir(&dir.0)?;
        let file = LeaseFile::open(&dir.lease())?;
        let stored = file.read();

        let mut lease = stored.unwrap_or_default();
        if let Some(status) = self.status.filter(|_| self.is_synced) {
            if status.epoch != lease.epoch {
                lease = LocalLease {
                    epoch: status.epoch,
                    ..LocalLease::default()
                };
            }
            lease.peers_version = status.peers.as_ref().map_or(0, |peers| peers.version);
        }
        if let Some((epoch, until_ms)) = self.grant
            && epoch == lease.epoch
        {
            lease.until_ms = lease.until_ms.max(until_ms);
        }
        if stored != Some(lease) {
            file.write(lease)?;
        }
        if !self.is_synced {
            return Ok((lease, None));
        }

        lease.is_released = lease.is_released
            || self.is_stopping && file.try_release(lease, || dir.has_running_pod())?;
        let is_forgotten = self.status.is_none() && boottime_ms() > lease.until_ms + LEASE_MS_MAX;
        let action = if lease.is_released {
            // A mount that was killed may have left a write in flight. Its lease must expire, which delays the successor.
            (!is_forgotten && !dir.mount_status().exists()).then_some(LeaseAction::Release)
        } else if lease.is_valid() {
            Some(LeaseAction::Renew)
        } else {
            (!self.is_stopping).then_some(LeaseAction::Acquire)
        };

        let request = action.map(|action| LeaseRequest {
            epoch: lease.epoch,
            action,
            peers_version: lease.peers_version,
        });
        Ok((lease, request))
    }

    /// The `lease` of the application `uid`, if the promises of the assignment's peers may extend that lease.
    fn extensible(&self, uid: &str, lease: LocalLease) -> Option<HeldLease> {
        let status = self.status?;
        let peers = status.peers.as_ref()?;
        let is_current = status.epoch == lease.epoch && peers.version >= lease.peers_version;

        (is_current && lease.is_valid()).then(|| HeldLease {
            uid: uid.to_owned(),
            epoch: lease.epoch,
            until_ms: lease.until_ms,
            peers: peers.hosts.values().map(|peer| peer.address).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use dujiang_api::application::singleton::Peers;
    use dujiang_service::lease_file::open_lock;

    use super::*;

    fn status(epoch: u64, peers_version: u64) -> SingletonStatus {
        SingletonStatus {
            epoch: Epoch(epoch),
            peers: Some(Peers {
                version: peers_version,
                ..Peers::default()
            }),
            ..SingletonStatus::default()
        }
    }

    fn step(status: &SingletonStatus, granted: Option<u64>) -> Step<'_> {
        Step {
            status: Some(status),
            is_synced: true,
            is_stopping: false,
            grant: granted.map(|epoch| (Epoch(epoch), u64::MAX / 2)),
        }
    }

    #[test]
    fn lease_is_released_after_its_processes_and_never_resumed() {
        let data = tempfile::tempdir().unwrap();
        let dir = StateDir::of(data.path(), "1");
        let step = |epoch, is_stopping, granted| {
            let status = status(epoch, 1);
            let step = Step {
                is_stopping,
                ..step(&status, granted)
            };
            step.apply(&dir).unwrap().1.map(|request| request.action)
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

    #[test]
    fn restarted_agent_extends_a_lease_only_with_the_peers_that_it_has_named() {
        let data = tempfile::tempdir().unwrap();
        let dir = StateDir::of(data.path(), "1");
        let (_, request) = step(&status(2, 5), Some(2)).apply(&dir).unwrap();
        assert_eq!(request.unwrap().peers_version, 5);

        for (epoch, peers_version, is_extensible) in [(2, 4, false), (1, 5, false), (2, 5, true)] {
            let cached = status(epoch, peers_version);
            let step = Step {
                is_synced: false,
                ..step(&cached, None)
            };
            let (lease, request) = step.apply(&dir).unwrap();

            assert!(lease.is_valid() && request.is_none());
            assert_eq!(step.extensible("1", lease).is_some(), is_extensible);
        }
    }
}
