//! The name and content of `replica.json`, the replica state that survives agent restarts.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use dujiang_api::postgres::health::{Quarantine, RebuildOutcome};
use dujiang_api::unit::{LossHistory, SyncSet};
use dujiang_service::{files, lock};
use dujiang_types::{DcId, Epoch, Position};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::error::{PostgresError, file_error};

pub(crate) const FILE: &str = "replica.json";

/// Content of `replica.json`. PostgreSQL's configuration files are made from it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// The highest epoch of the unit on which this replica's agent has acted.
    pub epoch_seen: Epoch,
    /// The highest epoch this data was promoted under; written before promoting, cleared when the data is
    /// replaced.
    pub primary_epoch: Option<Epoch>,
    /// True while a rewind or clone is replacing the data, which is unusable until then.
    pub broken: bool,
    /// The server from which this standby streams WAL. `None` on a primary, and on a detached standby.
    pub upstream: Option<Upstream>,
    /// The timeline to which the standby is pinned with PostgreSQL's `recovery_target_timeline`, because a newer
    /// timeline has no local WAL. `None` means `latest`.
    pub target_timeline: Option<u32>,
    /// The configured sync set. `None` blocks all commits, the safe setting for a standby.
    pub sync_set: Option<SyncSet>,
    /// Whether the replica's `pg_hba.conf` admits the application and the DBA role. A new primary opens only after its
    /// sync set is confirmed.
    pub open: bool,
    /// A WAL position that this data is known to have flushed to disk. If the replica later shows less WAL, it has lost
    /// data and counts as damaged.
    #[serde(default)]
    pub flushed: Position,
    /// The reason why the previous state file could not be used, if it was lost. `broken` is then set too, because data
    /// whose epochs are unknown proves nothing in an election.
    pub lost: Option<String>,
    /// The unit's record of possible data loss, as of the last unit record on which the agent acted. The replica keeps
    /// this copy so that a restored control store can learn it again.
    pub loss_history: Option<LossHistory>,
    /// The record of this replica's rebuilds, each of which replaced its data with a fresh copy from the primary.
    #[serde(default)]
    pub rebuilds: RebuildHistory,
}

/// The record of a replica's rebuilds: when the recent ones completed, where the replaced data is kept, and the outcome
/// of the last rebuild that an operator requested.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RebuildHistory {
    pub(crate) completed: Vec<Timestamp>,
    pub(crate) quarantine: Option<Quarantine>,
    pub(crate) last_request: Option<RebuildOutcome>,
}

impl RebuildHistory {
    /// The completion times of the replica's rebuilds within the last hour. Uses the wall clock, because the limit on
    /// rebuilds must hold across reboots.
    pub(crate) fn recent(&self) -> impl Iterator<Item = Timestamp> {
        self.completed
            .iter()
            .copied()
            .filter(|at| Timestamp::now().duration_since(*at).as_hours() == 0)
    }
}

/// The server that a standby streams from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upstream {
    /// The data center of the upstream server.
    pub dc: DcId,
    /// The address at which the upstream server listens.
    pub address: SocketAddr,
}

impl State {
    /// Reads the state from a replica's directory; the default if there is no file.
    pub fn load(dir: &Path) -> Result<Self, PostgresError> {
        Self::read(&dir.join(FILE))
    }

    fn read(path: &Path) -> Result<Self, PostgresError> {
        Ok(files::read_json(path)
            .map_err(file_error("read", path))?
            .unwrap_or_default())
    }

    /// Marks the replica's data as unusable while a rewind or a clone replaces it, and forgets the epoch of its last
    /// promotion and its flushed WAL position.
    pub(crate) fn invalidate_data(&mut self) {
        self.broken = true;
        self.primary_epoch = None;
        self.flushed = Position::default();
        self.lost = None;
    }

    /// Durably writes the replica's state as JSON to the file at `path`.
    pub(crate) fn write(&self, path: &Path) -> Result<(), PostgresError> {
        files::write_json(path, self).map_err(file_error("write", path))
    }
}

/// Keeps a replica's durable state in `replica.json`, together with a copy in memory for reading.
#[derive(Debug)]
pub(crate) struct StateFile {
    path: PathBuf,
    state: Mutex<State>,
}

impl StateFile {
    /// Reads the file. If it is invalid, or missing beside a data directory, the state is marked as lost; an invalid file is
    /// kept as `replica.json.damaged`.
    pub(crate) fn read(path: PathBuf) -> Result<Self, PostgresError> {
        let lost = |cause| State {
            broken: true,
            lost: Some(cause),
            ..State::default()
        };
        let state = match files::read_json(&path) {
            Ok(Some(state)) => state,
            Ok(None) if path.with_file_name("pgdata").exists() => {
                lost(format!("{FILE} is missing"))
            }
            Ok(None) => State::default(),
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::InvalidData | ErrorKind::UnexpectedEof
                ) =>
            {
                std::fs::copy(&path, path.with_extension("json.damaged"))
                    .map_err(file_error("back up", &path))?;
                lost(format!("{FILE} is invalid: {error}"))
            }
            Err(error) => return Err(file_error("read", &path)(error)),
        };

        Ok(Self {
            path,
            state: Mutex::new(state),
        })
    }

    /// A copy of the replica's current state, from memory. Does no I/O.
    pub(crate) fn get(&self) -> State {
        lock(&self.state).clone()
    }

    /// Persists a change, then applies it in memory. Blocks on the disk; callers must serialize updates.
    pub(crate) fn update(&self, change: impl FnOnce(&mut State)) -> Result<(), PostgresError> {
        let mut changed = self.get();
        change(&mut changed);
        if changed != self.get() {
            changed.write(&self.path)?;
            *lock(&self.state) = changed;
        }
        Ok(())
    }
}
