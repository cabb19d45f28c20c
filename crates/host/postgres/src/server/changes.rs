//! Tells the agent when a replica is worth another observation, so that an idle replica need not be queried.

use std::future::pending;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};
use std::{fs, io};

use dujiang_service::clock::boottime_ms;
use dujiang_service::{lock, process};
use dujiang_types::Position;
use futures_util::future::select_all;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::replica::Replica;
use crate::wal;

/// The kernel takes a file's time from a clock that lags by up to one tick.
const FILE_TIME_LAG: Duration = Duration::from_millis(20);
const KNOCK_PAUSE_MIN: Duration = Duration::from_millis(20);
/// Also the time limit of one attempt.
const KNOCK_PAUSE_MAX: Duration = Duration::from_secs(1);

impl Replica {
    /// Notes the end of the WAL that an observation has found, which began at `since`.
    pub(crate) fn watch_wal(&self, end: Option<Position>, since: SystemTime) {
        let name = |end: Position| format!("{:08X}{}", end.timeline, wal::segment(end.flushed));
        lock(&self.watched).segment = end.map(|end| (self.pg_wal().join(name(end)), since));
    }

    /// Returns when a replication connection of the last observation has ended.
    pub async fn wait_for_disconnect(&self) {
        let streams = lock(&self.watched).streams.clone();
        if streams.is_empty() {
            return pending().await;
        }

        let exits = streams.iter().map(|pid| Box::pin(process::exit_of(*pid)));
        select_all(exits).await;
        lock(&self.watched).streams.clear();
    }

    /// Returns when WAL may have been written since the last observation began. Looks once in each `interval`.
    pub async fn wait_for_wal(&self, interval: Duration) {
        let interval_ms = u64::try_from(interval.as_millis()).unwrap_or(u64::MAX);
        loop {
            // All replicas of a host look at the same moments, so the agent wakes once.
            sleep(Duration::from_millis(
                interval_ms - boottime_ms() % interval_ms,
            ))
            .await;

            let is_unchanged = |(file, since): &(PathBuf, SystemTime)| {
                let modified = fs::metadata(file).and_then(|metadata| metadata.modified());
                modified.is_ok_and(|at| at + FILE_TIME_LAG < *since)
            };
            if !lock(&self.watched)
                .segment
                .as_ref()
                .is_some_and(is_unchanged)
            {
                return;
            }
        }
    }
}

/// Returns when the server at `address` refuses a connection. A killed server does that at once, but so can a firewall.
pub async fn wait_for_refusal(address: SocketAddr) {
    let mut pause = KNOCK_PAUSE_MIN;
    loop {
        let result = timeout(KNOCK_PAUSE_MAX, TcpStream::connect(address)).await;
        if matches!(result, Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused) {
            return;
        }

        sleep(pause).await;
        pause = KNOCK_PAUSE_MAX.min(2 * pause);
    }
}
