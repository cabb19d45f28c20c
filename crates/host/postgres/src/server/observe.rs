//! Observes a replica's data directory and server, as input for the agent state machine.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dujiang_api::postgres::health::ReplayMode;
use dujiang_api::protocol::report::StandbyReport;
use dujiang_service::lock;
use dujiang_service::process::Priority;
use dujiang_types::{DcId, Epoch, Lsn, Position};
use dujiang_unit::agent::{Data, Process};
use serde::Deserialize;
use tokio::time::timeout;

use super::health::REQUIRED_FILES;
use crate::configuration::config::sync_names;
use crate::configuration::drift::{FENCE, SYNC_NAMES};
use crate::error::PostgresError;
use crate::monitor::Monitor;
use crate::programs::installation::Invocation as Tool;
use crate::replica::{Replica, SealCache};
use crate::sql::Session;
use crate::wal;

/// The minimum time limit of an observation that follows a timeout. Such an observation needs longer, because it waits
/// for the previous query or logs in again.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(3);
/// The sessions are replaced after this many timeouts in a row. A login costs far more CPU time than an observation. If
/// every timeout caused a login, a host with dozens of replicas would never recover from a short overload.
const TIMEOUTS_PER_SESSION: u32 = 3;
/// The time limit for `pg_controldata`, which reads a replica's control file.
const CONTROL_TIMEOUT: Duration = Duration::from_secs(5);

/// Reads the state of a primary or a standby in one round trip.
const OBSERVE: &str = "SELECT pg_is_in_recovery() AS is_standby, \
    CASE WHEN pg_is_in_recovery() THEN NULL ELSE pg_current_wal_flush_lsn() END AS flushed, \
    CASE WHEN pg_is_in_recovery() THEN NULL ELSE pg_walfile_name(pg_current_wal_flush_lsn()) END AS segment, \
    pg_last_wal_receive_lsn() AS received, pg_last_wal_replay_lsn() AS replayed, \
    startup_waits_for, receivers, \
    (SELECT pid FROM pg_stat_wal_receiver WHERE status = 'streaming') AS streaming_receiver, \
    current_setting('synchronous_standby_names') AS sync_names, current_setting('primary_conninfo') AS primary_conninfo, \
    current_setting('primary_slot_name') AS primary_slot_name, \
    (SELECT coalesce(sum(checksum_failures), 0) FROM pg_stat_database) AS checksum_failures, \
    CASE WHEN pg_is_in_recovery() THEN pg_is_wal_replay_paused() END AS is_replay_paused, \
    current_setting('recovery_min_apply_delay') AS replay_delay, \
    has_readers IS TRUE AS has_readers FROM (SELECT max(wait_event) FILTER (WHERE backend_type = 'startup') AS startup_waits_for, \
    count(*) FILTER (WHERE backend_type = 'walreceiver') AS receivers, \
    bool_or(xact_start IS NOT NULL AND usesysid = to_regrole('dujiang_readonly')) AS has_readers \
    FROM pg_stat_get_activity(NULL)) AS activity";

/// The row of [`OBSERVE`].
#[derive(Deserialize)]
struct Observation {
    is_standby: bool,
    /// `None` on a standby, like `segment`.
    flushed: Option<Lsn>,
    segment: Option<String>,
    /// `None` until the server has streamed WAL.
    received: Option<Lsn>,
    /// `None` if the server has started without recovery.
    replayed: Option<Lsn>,
    /// The wait event of the process that replays WAL.
    startup_waits_for: Option<String>,
    receivers: u32,
    /// The process ID of the WAL receiver, if it is streaming.
    streaming_receiver: Option<i32>,
    sync_names: String,
    primary_conninfo: String,
    primary_slot_name: String,
    checksum_failures: u64,
    /// `None` on a primary.
    is_replay_paused: Option<bool>,
    replay_delay: String,
    has_readers: bool,
}

impl Observation {
    /// Tells the monitor the number of checksum failures, and how replay proceeds.
    fn record(&self, monitor: &mut Monitor) {
        monitor.detector.checksum_failures(self.checksum_failures);
        monitor.is_replay_blocked = self.startup_waits_for.as_deref().is_some_and(|event| {
            event.starts_with("RecoveryConflict") || ["relation", "BufferPin"].contains(&event)
        });
        monitor.mode = if self.is_replay_paused == Some(true) {
            ReplayMode::Paused
        } else if self.replay_delay == "0" {
            ReplayMode::Running
        } else {
            ReplayMode::Delayed
        };
    }
}

/// A query on a primary for each standby's name, streaming state, flushed position and lag. A standby that reports more
/// WAL flushed than was sent to it has diverged, and does not count as streaming.
const STANDBYS: &str = "SELECT pid, application_name, (state = 'streaming' AND flush_lsn <= sent_lsn) IS TRUE AS is_streaming, flush_lsn, \
    greatest(pg_wal_lsn_diff(pg_current_wal_flush_lsn(), flush_lsn), 0)::bigint AS lag_bytes \
    FROM pg_stat_replication WHERE flush_lsn IS NOT NULL";

/// A row of [`STANDBYS`].
#[derive(Deserialize)]
struct Sender {
    pid: i32,
    application_name: Option<String>,
    is_streaming: bool,
    flush_lsn: Lsn,
    lag_bytes: u64,
}

/// Wait events of a startup process that has replayed all local WAL.
const IDLE: [&str; 2] = ["RecoveryRetrieveRetryInterval", "RecoveryWalStream"];

impl Replica {
    /// Whether the replica's data directory is absent, holds a database, or is broken.
    pub fn data(&self) -> Data {
        let data = self.pgdata();
        if self.state().broken {
            Data::Broken
        } else if REQUIRED_FILES.iter().all(|name| data.join(name).is_file()) {
            Data::Present
        } else if data.exists() {
            Data::Broken
        } else {
            Data::Absent
        }
    }

    /// Observes whether the replica's PostgreSQL is stopped, starting, a standby or a primary, with details such as its
    /// WAL position. A server that runs but does not answer in time counts as starting. The caller fills in a primary's
    /// `healthy` and `confirmed`.
    pub async fn observe(&self) -> Result<Process, PostgresError> {
        if self.is_stopped().await? {
            return Ok(Process::Stopped {
                sealed: self.sealed().await,
            });
        }

        // The state machine learns of a stalled server before the last report would have become stale.
        let mut limit = Duration::from_millis(self.timing().fresh_ms * 2 / 3);
        // A new session takes longer than a query. Under the same limit, an overloaded host would abandon one login
        // after another, which adds to the overload.
        let earlier_timeouts = self.observation_timeouts.load(Ordering::Relaxed);
        if earlier_timeouts > 0 {
            limit = limit.max(LOGIN_TIMEOUT);
        }

        let answer = timeout(limit, self.query_state()).await;
        let timeouts = if answer.is_err() {
            earlier_timeouts.wrapping_add(1)
        } else {
            0
        };
        self.observation_timeouts.store(timeouts, Ordering::Relaxed);

        match answer {
            Ok(Ok(process)) => Ok(process),
            Ok(Err(error)) => {
                tracing::debug!(unit = %self.settings.unit, error = %error.chain(), "PostgreSQL did not respond");
                self.record_failure(&error);
                self.close_sessions().await;

                // The server may have just exited.
                let stopped = self.is_stopped().await?;
                Ok(if stopped {
                    Process::Stopped {
                        sealed: self.sealed().await,
                    }
                } else {
                    Process::Starting
                })
            }
            Err(_) => {
                if timeouts.is_multiple_of(TIMEOUTS_PER_SESSION) {
                    self.close_sessions().await;
                }
                Ok(Process::Starting)
            }
        }
    }

    async fn query_state(&self) -> Result<Process, PostgresError> {
        let session = self.session().await?;
        let row: Observation = session
            .prepared_row("observe the database", OBSERVE)
            .await?;
        row.record(&mut lock(&self.monitor));
        self.files.drift().has_readers = row.has_readers;
        for (name, value) in [
            (SYNC_NAMES, &row.sync_names),
            ("primary_conninfo", &row.primary_conninfo),
            ("primary_slot_name", &row.primary_slot_name),
        ] {
            self.files.check_effective(name, value.clone());
        }

        if row.is_standby {
            // Every server starts as a standby, so the election that follows knows of a changed library. An inspection
            // that keeps timing out must not hide the replica, and is left to the periodic maintenance.
            if self.observation_timeouts.load(Ordering::Relaxed) < TIMEOUTS_PER_SESSION - 1 {
                self.inspect_after_start(&session).await;
            } else {
                *lock(&self.inspected_run) = self.current_run().map(|run| run.token);
            }
            self.standby(&row)
        } else {
            self.primary(&session, &row).await
        }
    }

    fn standby(&self, row: &Observation) -> Result<Process, PostgresError> {
        let (received, replayed) = (row.received, row.replayed);
        let receiving = row.receivers != 0;
        lock(&self.watched).streams = Vec::from_iter(row.streaming_receiver);

        // The end of WAL is known if more was received than replayed. Otherwise more may be on disk until
        // replay becomes idle.
        let idle = row
            .startup_waits_for
            .as_deref()
            .is_some_and(|event| IDLE.contains(&event));
        let end = if receiving || idle || received > replayed {
            received.max(replayed)
        } else {
            None
        };
        let position = match end {
            Some(end) => wal::timeline_at(&self.pg_wal(), end)
                .map_err(crate::error::file_error("read WAL in", &self.pg_wal()))?
                .map(|timeline| Position {
                    timeline,
                    flushed: end,
                }),
            None => None,
        };

        Ok(Process::Standby {
            upstream: self.state().upstream.map(|upstream| upstream.dc),
            receiving,
            streaming: row.streaming_receiver.is_some(),
            position,
            replayed,
        })
    }

    async fn primary(
        &self,
        session: &Session,
        row: &Observation,
    ) -> Result<Process, PostgresError> {
        let state = self.state();
        let timeline = row
            .segment
            .as_deref()
            .and_then(|name| u32::from_str_radix(name.get(..8)?, 16).ok());
        let position = timeline
            .zip(row.flushed)
            .map(|(timeline, flushed)| Position { timeline, flushed });
        let applied = state
            .sync_set
            .filter(|set| row.sync_names == sync_names(Some(set)));

        // Read on primaries only: a standby must remain electable if the fence was dropped.
        let fence = "SELECT greatest(max(epoch), 0) FROM dujiang.fence";
        let epoch = Epoch(session.prepared_row("read the fence", fence).await?);
        if state.open && state.primary_epoch != Some(epoch) {
            self.files.drift().record(FENCE, "changed epoch");
        }

        let senders = senders(session).await?;
        let streaming = senders.iter().filter(|sender| sender.is_streaming);
        lock(&self.watched).streams = streaming.map(|sender| sender.pid).collect();

        Ok(Process::Primary {
            epoch,
            open: state.open,
            applied,
            confirmed: None,
            standbys: by_name(senders),
            position,
            healthy: false,
        })
    }

    /// The position of the shutdown checkpoint, which follows the last commit, if this stopped replica was a primary
    /// and shut down cleanly. Otherwise `None`, also if the control file cannot be read. The result is cached.
    async fn sealed(&self) -> Option<Position> {
        if let SealCache::Read(cached) = *lock(&self.sealed) {
            return cached;
        }

        let sealed = match self.state().primary_epoch {
            Some(_) if self.data() == Data::Present => match self.control_data().await {
                Ok(control) => control.sealed(),
                Err(error) => {
                    tracing::warn!(unit = %self.settings.unit, error = %error.chain(), "cannot read the control file");
                    return None;
                }
            },
            _ => None,
        };
        *lock(&self.sealed) = SealCache::Read(sealed);

        sealed
    }

    /// Runs `pg_controldata` on the replica's data directory, and returns the cluster's state, system identifier and
    /// latest checkpoint. Works while PostgreSQL is stopped.
    pub(crate) async fn control_data(&self) -> Result<ControlData, PostgresError> {
        let run = Tool {
            program: "pg_controldata",
            args: vec!["-D".to_owned(), self.pgdata().display().to_string()],
            env: BTreeMap::new(),
            input: String::new(),
            timeout: CONTROL_TIMEOUT,
            marker: &self.tool_marker(),
            priority: Priority::Critical,
        };

        let text = self.settings.installation.run(run).await?;
        ControlData::parse(&text).ok_or_else(|| {
            PostgresError::State("cannot parse the output of pg_controldata".to_owned())
        })
    }
}

/// Lists the standbys that are connected to the primary of `session`, by their `application_name`, each with its
/// streaming state, flushed WAL position and lag in bytes.
pub(crate) async fn standbys(
    session: &Session,
) -> Result<BTreeMap<DcId, StandbyReport>, PostgresError> {
    senders(session).await.map(by_name)
}

async fn senders(session: &Session) -> Result<Vec<Sender>, PostgresError> {
    session
        .prepared_rows("list the standbys", STANDBYS)
        .await?
        .all()
}

fn by_name(senders: Vec<Sender>) -> BTreeMap<DcId, StandbyReport> {
    let parse = |sender: Sender| {
        let report = StandbyReport {
            streaming: sender.is_streaming,
            flushed: sender.flush_lsn,
            lag_bytes: sender.lag_bytes,
        };
        // Skips base backups, whose names are not data center names.
        Some((sender.application_name?.parse::<DcId>().ok()?, report))
    };

    senders.into_iter().filter_map(parse).collect()
}

/// The contents of PostgreSQL's control file, as printed by `pg_controldata`: the cluster's state, system identifier
/// and latest checkpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ControlData {
    pub(crate) system_identifier: u64,
    state: String,
    pub(crate) checkpoint: Position,
    /// The WAL position at which replay from the latest checkpoint begins.
    pub(crate) redo: Lsn,
    /// Timeline of the minimum recovery point; 0 if there is none.
    min_recovery_timeline: u32,
}

impl ControlData {
    fn parse(text: &str) -> Option<Self> {
        let value = |key: &str| {
            let line = text
                .lines()
                .find_map(|line| line.strip_prefix(key)?.strip_prefix(':'))?;
            Some(line.trim())
        };
        Some(Self {
            system_identifier: value("Database system identifier")?.parse().ok()?,
            state: value("Database cluster state")?.to_owned(),
            checkpoint: Position {
                timeline: value("Latest checkpoint's TimeLineID")?.parse().ok()?,
                flushed: value("Latest checkpoint location")?.parse().ok()?,
            },
            redo: value("Latest checkpoint's REDO location")?.parse().ok()?,
            min_recovery_timeline: value("Min recovery ending loc's timeline")?.parse().ok()?,
        })
    }

    /// True after a clean shutdown of a primary or a standby.
    pub(crate) fn is_clean(&self) -> bool {
        self.state.starts_with("shut down")
    }

    /// The highest timeline that the data has reached.
    pub(crate) fn timeline(&self) -> u32 {
        self.checkpoint.timeline.max(self.min_recovery_timeline)
    }

    /// The shutdown checkpoint, if the data belongs to a primary that has shut down cleanly.
    pub(crate) fn sealed(&self) -> Option<Position> {
        (self.state == "shut down").then_some(self.checkpoint)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_control_data() {
        let text = |state: &str| {
            format!(
                "Database system identifier:           7589000000000000001\n\
                 Database cluster state:               {state}\nLatest checkpoint location:           0/3000028\n\
                 Latest checkpoint's TimeLineID:       2\nLatest checkpoint's PrevTimeLineID:   1\n\
                 Latest checkpoint's REDO location:    0/2000028\n\
                 Min recovery ending loc's timeline:   3\n"
            )
        };
        let sealed = ControlData::parse(&text("shut down")).unwrap();
        assert_eq!(
            sealed.sealed(),
            Some(Position {
                timeline: 2,
                flushed: Lsn(0x300_0028)
            })
        );
        assert_eq!(sealed.timeline(), 3, "the minimum recovery timeline counts");

        let standby = ControlData::parse(&text("shut down in recovery")).unwrap();
        assert_eq!((standby.sealed(), standby.is_clean()), (None, true));

        let crashed = ControlData::parse(&text("in production")).unwrap();
        assert_eq!((crashed.sealed(), crashed.is_clean()), (None, false));
        assert_eq!(ControlData::parse("nonsense"), None);
    }
}
