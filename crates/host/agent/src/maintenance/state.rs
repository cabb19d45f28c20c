//! The state that a replica's maintenance tasks and jobs share.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use dujiang_api::unit::Unit;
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

use crate::cache::ResourceCache;

/// The maintenance of one open replica.
#[derive(Debug)]
pub(crate) struct Maintenance {
    pub(super) replica: Arc<Replica>,
    pub(super) resources: watch::Receiver<ResourceCache>,
    /// `None` before the first inspection.
    pub(super) inspection: Mutex<Option<DatabaseReport>>,
    /// Set while the replica is a serving primary that takes part in logical replication, and responds.
    pub(super) replication: Mutex<Option<ReplicationReport>>,
    /// Set while the replica is a serving primary with a repository.
    pub(super) archiver: watch::Sender<Option<Arc<Archiver>>>,
    pub(super) copies: Mutex<Vec<DatabaseCopy>>,
    /// The running copies by name, each with the time at which it is stopped.
    pub(super) servers: Mutex<BTreeMap<String, (Arc<CopyServer>, Instant)>>,
    /// Serializes starting and deleting copies.
    pub(super) copy_lock: tokio::sync::Mutex<()>,
    /// Held by whatever changes the source of an import.
    pub(super) import_lock: tokio::sync::Mutex<()>,
    /// Makes the background work on an import give up that lock.
    pub(super) import_step_waits: tokio::sync::Notify,
    /// What that work has last observed.
    pub(super) import_status: Mutex<Option<LinkStatus>>,
    pub(super) jobs: Mutex<Vec<Job>>,
    /// The primary's fence, as of the last record that was applied.
    pub(super) fence: Mutex<Option<FenceState>>,
    /// Held during the cleanup of a split.
    pub(super) cleanup_lock: tokio::sync::Mutex<()>,
    pub(super) restart: AtomicBool,
    /// The record that is in force on the primary. The lock serializes its application.
    pub(super) enforced: tokio::sync::Mutex<Option<Arc<Unit>>>,
}

/// A command that has started.
#[derive(Debug)]
pub(super) struct Job {
    pub(super) command: Command,
    pub(super) task: AbortHandle,
    /// Closes when the job has ended.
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

    /// The unit, once the cache is synced and while the replica belongs to it.
    pub(super) fn unit(&self, resources: &ResourceCache) -> Option<Arc<Unit>> {
        let host = HostId::from(&self.replica.settings().member);
        let is_current = |unit: &&Arc<Unit>| {
            resources.is_current(self.name())
                && !unit.status.supersedes(self.replica.state().epoch_seen)
        };
        resources
            .unit_on(self.name(), &host)
            .filter(is_current)
            .cloned()
    }

    /// See [`Unit::is_transfer_target`].
    pub(crate) fn is_transfer_target(&self) -> bool {
        self.unit(&self.resources.borrow())
            .is_some_and(|unit| unit.is_transfer_target())
    }

    /// The latest report, without any I/O. `None` before the first inspection.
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
            ..inspection
        })
    }

    /// Whether a restart was requested. The request is dropped unless the replica `may_restart` now.
    pub(crate) fn is_restart_due(&self, may_restart: bool) -> bool {
        self.restart.fetch_and(may_restart, Ordering::Relaxed) && may_restart
    }
}
