//! Reads the state of a cache server. The server runs its tenant's scripts, so none of its replies is trusted to be
//! well-formed.

use std::collections::{BTreeMap, VecDeque};

use dujiang_api::storage::cache::{CacheReport, CacheStatus, EpochMarker};
use dujiang_types::{Epoch, HostId};

use crate::connection::Connection;
use crate::credentials::CLIENT_PREFIX;
use crate::error::Error;
use crate::marker::{READ_MARKER, READ_SYNC_STATE, SyncState, if_defined, parse_marker};

/// The offset of a server that has replicated nothing: 0 in Redis 7.0, and up to this in Valkey.
const INITIAL_OFFSET_MAX: u64 = 1;
const RUN_ID_LEN: usize = 40;
const INFO_SEPARATORS: &[char] = &[':', ','];
/// How many seconds a replica may hear nothing from its primary and still count as streaming. A primary pings its
/// replicas every second.
const STREAMING_IDLE_S_MAX: u64 = 2;
/// How long a primary's offsets are remembered, in milliseconds. A replica that lags more counts as not replicating.
const HISTORY_MS: u64 = 64_000;

/// The value of `name=value` in a line of `INFO` or `CLIENT LIST`.
pub(crate) fn attribute<'a>(line: &'a str, separators: &[char], name: &str) -> Option<&'a str> {
    line.split(separators)
        .find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

/// Which clients can log in as the ACL user of an epoch. The state advances in the order of the variants,
/// except that a lock ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Admission {
    Subscribers,
    Everyone,
    /// The user has no password, because a restore is replacing the data.
    Locked,
    Closed,
}

/// Parses a line of `ACL LIST` into the epoch of a client user, such as `client-7`, and who can log in as that user.
/// Returns `None` for any other user.
fn parse_user(line: &str) -> Option<(Epoch, Admission)> {
    let (epoch, rules) = line
        .strip_prefix("user ")?
        .strip_prefix(CLIENT_PREFIX)?
        .split_once(' ')?;
    let passwords = rules.matches('#').count();
    let admission = if rules.split(' ').any(|rule| rule == "off") {
        Admission::Closed
    } else if passwords == 0 {
        Admission::Locked
    } else if passwords > 1 {
        Admission::Everyone
    } else {
        Admission::Subscribers
    };

    Some((Epoch(epoch.parse().ok()?), admission))
}

/// The reply to `INFO`.
#[derive(Debug)]
pub(crate) struct Info(pub(crate) String);

impl Info {
    fn field(&self, name: &str) -> Option<&str> {
        self.0
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
    }

    fn number(&self, name: &str) -> Option<u64> {
        self.field(name)?.parse().ok()
    }

    /// The end of the server's replication stream, in bytes.
    pub(crate) fn offset(&self) -> Option<u64> {
        self.number("master_repl_offset")
    }

    /// The position in this primary's replication stream, in bytes, that the replica on `host` has acknowledged. `None`
    /// if that replica is not online, or has replicated nothing.
    pub(crate) fn acknowledged(&self, host: &HostId) -> Option<u64> {
        self.0
            .lines()
            .filter(|line| line.starts_with("slave"))
            .filter(|line| {
                attribute(line, INFO_SEPARATORS, "ip") == Some(host.as_str())
                    && attribute(line, INFO_SEPARATORS, "state") == Some("online")
            })
            .filter_map(|line| {
                attribute(line, INFO_SEPARATORS, "offset")?
                    .parse::<u64>()
                    .ok()
            })
            .filter(|offset| *offset > INITIAL_OFFSET_MAX)
            .max()
    }
}

#[derive(Debug)]
pub(crate) struct Observation {
    pub(crate) marker: EpochMarker,
    pub(crate) users: BTreeMap<Epoch, Admission>,
    pub(crate) sync: SyncState,
    info: Info,
}

impl Observation {
    /// Reads the server's epoch marker, ACL users and `INFO`. Fails while the server is loading its data.
    pub(crate) async fn read(connection: &mut Connection) -> Result<Self, Error> {
        let marker = match if_defined(connection.run(READ_MARKER).await)? {
            Some(text) => parse_marker(&text).ok_or(Error::Protocol)?,
            None => EpochMarker::default(),
        };
        let sync = match if_defined(connection.run(READ_SYNC_STATE).await)? {
            Some(text) => SyncState::parse(&text).ok_or(Error::Protocol)?,
            None => SyncState::default(),
        };
        let users = connection.run("ACL LIST").await?;
        let info = connection
            .run("INFO replication server memory persistence")
            .await?;

        Ok(Self {
            marker,
            users: users.lines().filter_map(parse_user).collect(),
            sync,
            info: Info(info),
        })
    }

    /// Whether the cache server is a primary that has not yet ended its epoch by writing the sealed marker, so that it
    /// may still accept writes.
    pub(crate) fn is_unsealed_primary(&self) -> bool {
        self.info.field("role") == Some("master") && !self.marker.is_sealed
    }

    pub(crate) fn run_id(&self) -> Option<&str> {
        self.info.field("run_id")?.get(..RUN_ID_LEN)
    }

    /// The bytes that were appended to the append-only file since its last rewrite.
    pub(crate) fn aof_growth_bytes(&self) -> u64 {
        let current = self.info.number("aof_current_size").unwrap_or_default();
        let base = self.info.number("aof_base_size").unwrap_or_default();
        current.saturating_sub(base)
    }

    pub(crate) fn report(
        &self,
        status: &CacheStatus,
        history: &mut OffsetHistory,
        now_ms: u64,
    ) -> Option<CacheReport> {
        let offset = self.info.offset()?;
        history.record(self.marker.epoch, offset, now_ms);

        let lag_ms = status.members.keys().filter_map(|host| {
            Some((
                host.clone(),
                history.lag_ms(self.info.acknowledged(host)?, now_ms)?,
            ))
        });
        let idle_s = self.info.number("master_last_io_seconds_ago");
        let admission = self.users.get(&self.marker.epoch);

        Some(CacheReport {
            run_id: self.run_id()?.to_owned(),
            marker: self.marker,
            offset: if offset > INITIAL_OFFSET_MAX {
                offset
            } else {
                0
            },
            sync_version: self.sync.version,
            position: self.sync.position,
            discarded_at: None,
            is_damaged: false,
            is_open: matches!(admission, Some(Admission::Everyone | Admission::Locked)),
            is_locked: admission == Some(&Admission::Locked),
            is_streaming: idle_s.is_some_and(|idle_s| idle_s <= STREAMING_IDLE_S_MAX),
            lag_ms: lag_ms.collect(),
            used_kib: u32::try_from(self.info.number("used_memory")? / 1024).ok()?,
        })
    }
}

/// Samples of a cache primary's replication offset over about the last minute. They turn the offset that a replica has
/// acknowledged into the replica's lag in milliseconds.
#[derive(Debug, Default)]
pub(crate) struct OffsetHistory {
    epoch: Epoch,
    /// Pairs of a time in milliseconds and the offset at that time, oldest first.
    samples: VecDeque<(u64, u64)>,
}

impl OffsetHistory {
    fn record(&mut self, epoch: Epoch, offset: u64, now_ms: u64) {
        if std::mem::replace(&mut self.epoch, epoch) != epoch {
            self.samples.clear();
        }

        self.samples
            .retain(|(at_ms, _)| at_ms + HISTORY_MS >= now_ms);
        self.samples.push_back((now_ms, offset));
    }

    /// Estimates the lag, in milliseconds, of a replica that has acknowledged the offset `acknowledged`: the time since
    /// the primary was last seen at or before that offset. `None` if the replica is behind all remembered samples.
    fn lag_ms(&self, acknowledged: u64, now_ms: u64) -> Option<u64> {
        let (at_ms, _) = self
            .samples
            .iter()
            .rfind(|(_, offset)| *offset <= acknowledged)?;
        Some(now_ms.saturating_sub(*at_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_is_never_understated() {
        let mut history = OffsetHistory::default();
        for (now_ms, offset) in [(0, 10), (100, 10), (200, 50)] {
            history.record(Epoch(1), offset, now_ms);
        }

        let lags = [9, 10, 49, 50].map(|acknowledged| history.lag_ms(acknowledged, 200));
        assert_eq!(lags, [None, Some(100), Some(100), Some(0)]);
    }
}
