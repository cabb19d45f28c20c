//! The `Replica` type: its persisted state, cached SQL sessions and serialized disk access.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::sync::{Arc, Mutex};
use std::time::{Instant, SystemTime};

use dujiang_api::datacenter::TimingProfile;
use dujiang_api::postgres::dependency::DataDependency;
use dujiang_api::postgres::health::Repair;
use dujiang_api::unit::{LossHistory, SyncSet};
use dujiang_pki::postgres::Tls;
use dujiang_service::files::FileVersion;
use dujiang_service::lock;
use dujiang_service::metrics::Labels;
use dujiang_service::process::Process;
use dujiang_types::{Epoch, Position};
use dujiang_unit::Timing;

use crate::configuration::config::ConfigFiles;
use crate::configuration::settings::{ListenMode, ROLE_AGENT, ROLE_MAINTENANCE, Settings};
use crate::configuration::state::{self, State, StateFile, Upstream};
use crate::error::{PostgresError, file_error};
use crate::guard::client::Client;
use crate::monitor::Monitor;
use crate::space::SpaceStatus;
use crate::sql::{Endpoint, Session};

pub(crate) const RELOAD: &str = "SELECT pg_reload_conf()";

/// What the last observation of a replica leaves to watch.
#[derive(Debug, Default)]
pub(crate) struct Watched {
    /// The process IDs of the WAL senders, or of the WAL receiver, that were streaming.
    pub(crate) streams: Vec<i32>,
    /// The WAL segment that gets the next record, and the time at which the observation began.
    pub(crate) segment: Option<(PathBuf, SystemTime)>,
}

/// One PostgreSQL replica of a unit. Every action can be interrupted and repeated.
#[derive(Debug)]
pub struct Replica {
    pub(crate) settings: Settings,
    pub(crate) files: ConfigFiles,
    pub(crate) tls: Tls,
    timing: Mutex<TimingProfile>,
    /// The version of the platform secret whose password the server has last accepted. See [`Self::secret_version`].
    pub(crate) secret_version: Mutex<Option<u32>>,
    /// The generation of the closed fence during which the DBA role may still log in, to repair data that blocks a
    /// reindex. `None` if there is no such exception.
    pub(crate) repair_generation: Mutex<Option<u64>>,
    /// Version of the certificate file that PostgreSQL has loaded.
    pub(crate) loaded_certificate: Mutex<Option<FileVersion>>,
    pub(crate) state_file: Arc<StateFile>,
    pub(crate) monitor: Arc<Mutex<Monitor>>,
    /// The lock that lets only one blocking operation at a time work on the replica's directory, such as a write of the
    /// state file.
    pub(crate) disk: Arc<tokio::sync::Mutex<()>>,
    pub(crate) run: Mutex<Option<GuardedServer>>,
    /// When the guard last stopped this primary because its lease had expired. `None` if this agent process knows of no
    /// such stop.
    pub(crate) lease_lost: Mutex<Option<SystemTime>>,
    /// The unlogged tables and sequences that the last configuration check found.
    pub(crate) unlogged_tables: Mutex<Vec<String>>,
    /// The collations, extensions and build options of the database, as of their last inspection.
    pub(crate) dependencies: Mutex<Vec<DataDependency>>,
    /// The guard's token of the last server whose start was followed by an inspection of the dependencies.
    pub(crate) inspected_run: Mutex<Option<String>>,
    /// Whether this replica has no data, and its upstream runs another major version than this replica's programs.
    pub(crate) needs_other_version: AtomicBool,
    /// The progress of the current or last rewind, clone or rebuild.
    pub(crate) repair: Mutex<Repair>,
    /// What the last check of a primary's size has found.
    pub(crate) space: Mutex<SpaceStatus>,
    /// Whether the database had a write restriction when the primary admitted the application, and no size check has
    /// succeeded since.
    pub(crate) has_inherited_restriction: AtomicBool,
    /// The session for checking the database's size. It is separate, because its statements may wait for locks.
    pub(crate) space_session: tokio::sync::Mutex<Option<Session>>,
    /// The cached position of the shutdown checkpoint, if the stopped server was a primary that shut down cleanly. The
    /// cache saves reading the control file at each observation, and is reset when the server starts or exits.
    pub(crate) sealed: Mutex<SealCache>,
    /// The superuser session that observations and actions share.
    pub(crate) session: tokio::sync::Mutex<Option<Arc<Session>>>,
    /// How many observations in a row have timed out.
    pub(crate) observation_timeouts: AtomicU32,
    /// A session on the target of a planned move, until the replica follows an upstream or is detached.
    pub(crate) next_upstream: Mutex<Option<(Upstream, Session)>>,
    /// The guard's token and the newest timeline at the time when a move's preparation found the WAL files intact.
    /// While both are unchanged, a detach skips its own check of the WAL.
    pub(crate) verified_wal: Mutex<Option<(String, u32)>>,
    /// The session for the write probe. It is separate, because the probe may block on I/O.
    pub(crate) probe: tokio::sync::Mutex<Option<Session>>,
    /// The database session in which the agent periodically checks and corrects the objects that the platform manages
    /// in PostgreSQL's catalogs.
    pub(crate) checker: tokio::sync::Mutex<Option<Session>>,
    /// The sync set that is the only valid row of `dujiang.sync_sets`; `None` during a change of the set. The lock is
    /// held while the fence is written.
    pub(crate) fenced_set: tokio::sync::Mutex<Option<SyncSet>>,
    /// The last epoch in which this replica, as the primary, was found to enforce read leases.
    pub(crate) read_leases: Mutex<Option<Epoch>>,
    pub(crate) watched: Mutex<Watched>,
    pub(crate) stats_session: tokio::sync::Mutex<Option<StatsSession>>,
    pub(crate) metrics_session: tokio::sync::Mutex<Option<MetricsSession>>,
}

impl Replica {
    /// Opens the replica in the directory that `settings` names, and loads its saved state. A PostgreSQL server that
    /// still runs under its guard is taken over without a restart. A server without a guard, and programs that an
    /// earlier agent left running, are killed.
    pub async fn open(settings: Settings) -> Result<Self, PostgresError> {
        std::fs::create_dir_all(&settings.dir).map_err(file_error("create", &settings.dir))?;
        settings
            .installation
            .check_reachable(&settings.dir.join("pgdata"))?;

        let state_file = StateFile::read(settings.dir.join(state::FILE))?;
        let replica = Self {
            files: ConfigFiles::new(&settings, &state_file.get()),
            tls: Tls::new(&settings.identity, &settings.dc).map_err(PostgresError::Identity)?,
            loaded_certificate: Mutex::new(None),
            settings,
            monitor: Arc::new(Mutex::new(Monitor::new(state_file.get().flushed))),
            state_file: Arc::new(state_file),
            disk: Arc::default(),
            timing: Mutex::default(),
            secret_version: Mutex::default(),
            repair_generation: Mutex::default(),
            run: Mutex::new(None),
            lease_lost: Mutex::new(None),
            unlogged_tables: Mutex::default(),
            dependencies: Mutex::default(),
            inspected_run: Mutex::default(),
            needs_other_version: AtomicBool::default(),
            repair: Mutex::default(),
            space: Mutex::default(),
            has_inherited_restriction: AtomicBool::default(),
            space_session: tokio::sync::Mutex::new(None),
            sealed: Mutex::new(SealCache::Unread),
            session: tokio::sync::Mutex::new(None),
            observation_timeouts: AtomicU32::default(),
            next_upstream: Mutex::default(),
            verified_wal: Mutex::default(),
            probe: tokio::sync::Mutex::new(None),
            checker: tokio::sync::Mutex::new(None),
            fenced_set: tokio::sync::Mutex::new(None),
            read_leases: Mutex::default(),
            watched: Mutex::default(),
            stats_session: tokio::sync::Mutex::new(None),
            metrics_session: tokio::sync::Mutex::new(None),
        };

        replica.kill_orphaned_tools()?;
        replica.adopt().await?;
        Ok(replica)
    }

    /// The replica's static configuration, such as its unit, address, directories and memory sizes.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// The timeouts of the unit's timing profile.
    pub fn timing(&self) -> Timing {
        Timing::of(*lock(&self.timing))
    }

    /// Sets the timing profile for later probes, observations and actions.
    pub fn set_timing(&self, profile: TimingProfile) {
        *lock(&self.timing) = profile;
    }

    /// A copy of the replica's durable state, as stored in `replica.json`.
    pub fn state(&self) -> State {
        self.state_file.get()
    }

    /// Durably raises the highest epoch that the replica has seen to `epoch`, so that the replica never acts under a
    /// lower epoch after a restart. Also stores `loss_history`, the unit's record of possible data loss, if one is
    /// given.
    pub async fn persist_epoch(
        &self,
        epoch: Epoch,
        loss_history: Option<LossHistory>,
    ) -> Result<(), PostgresError> {
        self.update_state(move |state| {
            state.epoch_seen = state.epoch_seen.max(epoch);
            if loss_history.is_some() {
                state.loss_history = loss_history;
            }
        })
        .await
    }

    pub(crate) async fn update_state(
        &self,
        change: impl FnOnce(&mut State) + Send + 'static,
    ) -> Result<(), PostgresError> {
        self.run_blocking(move |state_file| state_file.update(change))
            .await
    }

    /// Runs disk work on a blocking thread, so that a stalled disk does not affect other replicas. Work is
    /// serialized and completes even if the caller is cancelled.
    pub(crate) async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&StateFile) -> Result<T, PostgresError> + Send + 'static,
    ) -> Result<T, PostgresError> {
        let permit = self.disk.clone().lock_owned().await;
        let state_file = self.state_file.clone();
        let result = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            work(&state_file)
        });

        // It only fails if the work panicked, or while the runtime shuts down.
        let result = result.await;
        result.unwrap_or_else(|error| {
            Err(PostgresError::State(format!(
                "the blocking task failed: {error}"
            )))
        })
    }

    /// The timeline on which this replica shut down cleanly as a primary. `None` if it is running, was not a primary,
    /// did not shut down cleanly, or its control file has not been read since the stop.
    pub(crate) fn sealed_timeline(&self) -> Option<u32> {
        // Replacing the data clears the epoch, but not the cache.
        self.state().primary_epoch?;
        match *lock(&self.sealed) {
            SealCache::Read(sealed) => Some(sealed?.timeline),
            SealCache::Unread => None,
        }
    }

    pub(crate) fn pgdata(&self) -> PathBuf {
        self.settings.dir.join("pgdata")
    }

    pub(crate) fn pg_wal(&self) -> PathBuf {
        self.pgdata().join("pg_wal")
    }

    /// The shared superuser connection to the application's database, for short statements.
    pub(crate) async fn session(&self) -> Result<Arc<Session>, PostgresError> {
        let mut slot = self.session.lock().await;
        if let Some(session) = slot.as_ref().filter(|session| !session.is_closed()) {
            return Ok(session.clone());
        }
        let session = Arc::new(self.new_session().await?);
        *slot = Some(session.clone());
        Ok(session)
    }

    /// Opens a new superuser connection to the application's database that no other caller shares, for long statements
    /// or session settings.
    pub(crate) async fn new_session(&self) -> Result<Session, PostgresError> {
        let settings = &self.settings;
        let pgdata = self.pgdata();
        let endpoint = match settings.listen {
            ListenMode::Network => Endpoint::Network(&self.tls, settings.address),
            ListenMode::Socket => Endpoint::Socket(&pgdata, settings.address.port()),
        };

        let (session, version) = settings
            .log_in(endpoint, ROLE_AGENT, settings.application.as_str())
            .await?;
        *lock(&self.secret_version) = Some(version);
        Ok(session)
    }

    /// The version of the platform secret whose password the server has last accepted. `None` before the first login.
    pub fn secret_version(&self) -> Option<u32> {
        *lock(&self.secret_version)
    }

    /// Opens a connection that has the application's privileges and cannot gain others.
    pub(crate) async fn maintenance_session(&self) -> Result<Session, PostgresError> {
        let settings = &self.settings;
        let tls = self.tls.with_message_limits();
        let endpoint = Endpoint::Network(&tls, settings.address);
        let (session, _) = settings
            .log_in(endpoint, ROLE_MAINTENANCE, settings.application.as_str())
            .await?;
        Ok(session)
    }

    /// Drops the cached connections after the server has stopped or stalled.
    pub(crate) async fn close_sessions(&self) {
        *self.session.lock().await = None;
        // The write probe replaces its own session. It may be waiting for the disk, which must not block an observation.
        if let Ok(mut session) = self.metrics_session.try_lock() {
            *session = None;
        }
        if let Ok(mut session) = self.stats_session.try_lock() {
            *session = None;
        }
    }

    /// Writes the configuration and requests a reload, which is asynchronous.
    pub(crate) async fn reload(&self, session: &Session) -> Result<(), PostgresError> {
        self.files.write(&self.settings, &self.state())?;
        session
            .rows("reload the configuration", RELOAD)
            .await
            .map(drop)
    }
}

/// Whether a stopped server's control file has been read since the stop, and if so, the shutdown checkpoint that shows
/// a primary's clean shutdown.
#[derive(Debug, Clone, Copy)]
pub(crate) enum SealCache {
    Unread,
    /// The shutdown checkpoint, if a primary shut down cleanly.
    Read(Option<Position>),
}

/// A handle to one run of a replica's guard, the parent process of PostgreSQL: the guard's process, the client of its
/// socket, and the run's ID.
#[derive(Debug, Clone)]
pub(crate) struct GuardedServer {
    pub(crate) process: Process,
    pub(crate) guard: Arc<Client>,
    pub(crate) token: String,
}

/// The database connection with which the agent collects a replica's statistics, and the cached query for the
/// application's transaction counter.
#[derive(Debug)]
pub(crate) struct StatsSession {
    pub(crate) session: Session,
    /// The query for the application's transaction counter, and the counter's increment per transaction; `None` until
    /// the application declares a counter.
    pub(crate) counter_query: Option<(String, u64)>,
}

/// The metrics connection, with the last result of each query.
#[derive(Debug)]
pub(crate) struct MetricsSession {
    pub(crate) session: Session,
    /// The time and the samples of each query's last run, keyed by the index of the query's first metric family.
    pub(crate) results: BTreeMap<usize, (Instant, Vec<Sample>)>,
}

/// One value of a PostgreSQL metric, with its labels. `family` is the index of the metric among all metrics that the
/// queries declare.
#[derive(Debug, Clone)]
pub(crate) struct Sample {
    pub(crate) family: usize,
    pub(crate) labels: Labels,
    pub(crate) value: f64,
}
