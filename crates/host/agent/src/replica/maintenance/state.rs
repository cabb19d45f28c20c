//! The state that a replica's maintenance tasks and jobs share.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dujiang_api::unit::Unit;
use dujiang_api::unit::change_feed::FeedReport;
use dujiang_database::command::Command;
use dujiang_database::fence::FenceState;
use dujiang_database::replication::{LinkStatus, ReplicationReport};
use dujiang_database::report::{DatabaseCopy, DatabaseReport};
use dujiang_postgres::Replica;
use dujiang_postgres::backup::{Archiver, CopyServer};
use dujiang_service::lock;
use dujiang_types::{HostId, UnitId};
use tokio::sync::{oneshot, watch};
use tokio::task::AbortHandle;
use tokio::time::Instant;

use crate::assignment::ResourceCache;

/// The age at which an observation of the change feeds is no longer reported.
const FEED_REPORT_AGE_MAX: Duration = Duration::from_secs(15);

/// The state shared by the background tasks and jobs of one open replica: parameters, backups, copies, imports and slot
/// transfers.
#[derive(Debug)]
pub(crate) struct Maintenance {
    pub(super) replica: Arc<Replica>,
    pub(super) resources: watch::Receiver<ResourceCache>,
    /// The result of the last periodic inspection of the database; `None` before the first inspection.
    pub(super) inspection: Mutex<Option<DatabaseReport>>,
    /// The last observed state of logical replication. `None` unless the replica is a serving primary that takes part
    /// in logical replication, and responds.
    pub(super) replication: Mutex<Option<ReplicationReport>>,
    /// The WAL archiver, which exists only while the replica is a serving primary with a backup repository.
    pub(super) archiver: watch::Sender<Option<Arc<Archiver>>>,
    pub(super) copies: Mutex<Vec<DatabaseCopy>>,
    /// The running servers of database copies, such as restored backups, by the copy's name. Each server has the time
    /// after which its lease is no longer renewed, so that the server stops.
    pub(super) servers: Mutex<BTreeMap<String, (Arc<CopyServer>, Instant)>>,
    /// Held while a database copy, such as a restored backup, is started or deleted, so that these actions never
    /// overlap.
    pub(super) copy_lock: tokio::sync::Mutex<()>,
    /// The lock that an import step or the import's background work holds while it changes the source database.
    pub(super) import_lock: tokio::sync::Mutex<()>,
    /// Notified when an import step needs `import_lock`, so that the import's background work releases that lock.
    pub(super) import_step_waits: tokio::sync::Notify,
    /// The replication state that the import's background work has last observed.
    pub(super) import_status: Mutex<Option<LinkStatus>>,
    /// When the primary last observed its change feeds, and their states by role.
    pub(super) feeds: Mutex<Option<(Instant, BTreeMap<String, FeedReport>)>>,
    pub(super) jobs: Mutex<Vec<Job>>,
    /// The state of the primary's fence, the check in the database that admits or rejects transactions, as read after
    /// the unit's record was last applied. `None` if the replica is not the serving primary.
    pub(super) fence: Mutex<Option<FenceState>>,
    /// Held while the primary cleans up after a split of its unit, so that only one cleanup runs at a time.
    pub(super) cleanup_lock: tokio::sync::Mutex<()>,
    pub(super) restart: AtomicBool,
    /// The unit record that was last applied to the primary. The lock ensures that only one record is applied at a
    /// time.
    pub(super) enforced: tokio::sync::Mutex<Option<Arc<Unit>>>,
}

/// A control plane command that runs on the replica in the background, with the means to cancel the command and to wait
/// for its end.
#[derive(Debug)]
pub(super) struct Job {
    pub(super) command: Command,
    pub(super) task: AbortHandle,
    /// A channel that closes when the job's task has ended, so that a cancellation can wait for the end.
    pub(super) ended: oneshot::Receiver<()>,
}

impl Maintenance {
    pub(crate) fn new(replica: Arc<Replica>, resources: watch::Receiver<ResourceCache>) -> Self {
        Self {
            replica,
            resources,
            inspection: Mutex::default(),
            replication: Mutex::default(),
            archiver: watch::Sender::default(),
            copies: Mutex::default(),
            servers: Mutex::default(),
            copy_lock: tokio::sync::Mutex::default(),
            import_lock: tokio::sync::Mutex::default(),
            import_step_waits: tokio::sync::Notify::new(),
            import_status: Mutex::default(),
            feeds: Mutex::default(),
            jobs: Mutex::default(),
            fence: Mutex::default(),
            cleanup_lock: tokio::sync::Mutex::default(),
            restart: AtomicBool::default(),
            enforced: tokio::sync::Mutex::default(),
        }
    }

    pub(super) fn name(&self) -> &UnitId {
        &self.replica.settings().unit
    }

    pub(super) fn host(&self) -> HostId {
        HostId::from(&self.replica.settings().member)
    }

    /// The record of this replica's unit. `None` if the cached record may be stale, if the replica is no longer placed
    /// on this host, or if the record has superseded the replica's data.
    pub(super) fn unit(&self, resources: &ResourceCache) -> Option<Arc<Unit>> {
        let host = self.host();
        let is_current = |unit: &&Arc<Unit>| {
            resources.is_current(self.name())
                && !unit.status.supersedes(self.replica.state().epoch_seen)
        };
        resources
            .unit_on(self.name(), &host)
            .filter(is_current)
            .cloned()
    }

    /// Whether this replica's unit is currently receiving data in a transfer. See [`Unit::is_transfer_target`].
    pub(crate) fn is_transfer_target(&self) -> bool {
        self.unit(&self.resources.borrow())
            .is_some_and(|unit| unit.is_transfer_target())
    }

    /// The database's state for the agent's report: the last inspection, with the latest known fence, replication,
    /// backups and copies. Does no I/O. `None` before the first inspection.
    pub(crate) fn report(&self) -> Option<DatabaseReport> {
        let inspection = lock(&self.inspection).clone()?;
        let backups = self
            .archiver
            .borrow()
            .as_ref()
            .map(|archiver| archiver.status());
        Some(DatabaseReport {
            secret_version: self.replica.secret_version(),
            fence: lock(&self.fence).clone(),
            replication: *lock(&self.replication),
            backups,
            copies: lock(&self.copies).clone(),
            feeds: lock(&self.feeds)
                .clone()
                .filter(|(observed_at, _)| observed_at.elapsed() < FEED_REPORT_AGE_MAX)
                .map_or_default(|(_, reports)| reports),
            ..inspection
        })
    }

    /// Whether PostgreSQL should restart now, because the control plane has requested a restart to apply changed
    /// parameters. If `may_restart` is false, returns false and discards the request.
    pub(crate) fn is_restart_due(&self, may_restart: bool) -> bool {
        self.restart.fetch_and(may_restart, Ordering::Relaxed) && may_restart
    }
}
