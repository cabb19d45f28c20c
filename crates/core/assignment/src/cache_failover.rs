//! Decides which hosts hold a durable cache, and which server is the cache's primary (ADR 0086).
//!
//! A cache replicates asynchronously, so a new primary should be the server with the newest data, and must not accept
//! writes while the old primary still does. A switchover, a restart and a failover all end in the same election:
//!
//! 1. The server with the highest epoch and the most data is the candidate.
//! 2. The election normally does not wait if the candidate provably has every write, or if all members report.
//!    Otherwise the candidate must be in sync, and the election waits until the old primary has fenced itself.
//! 3. The epoch rises, and the candidate's agent promotes it.
//!
//! For example, the primary of epoch 3 in chengdu-1 loses power at 10:00:00. The replica in chengdu-2 was at most 2 s
//! behind, and has a higher replication offset than guiyang-1. After `failover_after_ms`, chengdu-2 becomes the primary
//! of epoch 4, and the writes of up to 2 s are lost. In a planned switchover, chengdu-1 would seal its epoch first, and
//! nothing would be lost.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use dujiang_api::cache::{CacheMember, CacheReport, CacheStatus, READY, REPLICATED};
use dujiang_api::{Condition, ConditionStatus};
use dujiang_types::{DcId, Epoch, HostId};
use jiff::Timestamp;

/// How long an election waits for the missing primary if the candidate has just restarted, in milliseconds. The primary
/// is then probably starting too.
const RESTART_GRACE_MS: u64 = 60_000;
/// The smallest replication lag that is recorded for a cache replica, in seconds. Replicas acknowledge once per second,
/// so a smaller value would change the record all the time.
const LAG_S_MIN: u64 = 2;

/// A host on which an application is placed, with the facts that decide whether the host can run the application's
/// durable cache.
#[derive(Debug, Clone)]
pub struct CacheHost {
    /// The host's data center.
    pub dc: DcId,
    /// The address that the host reserves for the cache.
    pub address: SocketAddr,
    /// Whether the application is leaving this host.
    pub is_leaving: bool,
    /// Whether the host or its data center is drained.
    pub is_drained: bool,
    /// The report of the cache server on this host; `None` unless the report is fresh.
    pub report: Option<CacheReport>,
}

/// The facts from which the control plane decides the members and the primary of one durable cache: the application's
/// hosts, their reports, the failover settings and the time.
#[derive(Debug, Clone)]
pub struct CacheView {
    /// The data centers that should each have a member.
    pub data_centers: BTreeSet<DcId>,
    /// The application's hosts.
    pub hosts: BTreeMap<HostId, CacheHost>,
    /// Whether a replica that is not in sync may be promoted.
    pub unclean_failover: bool,
    /// How long an election waits for a lost primary, in milliseconds. This time must be longer than a primary takes to
    /// fence itself once it is cut off.
    pub failover_after_ms: u64,
    /// The current time of a monotonic clock in milliseconds, which measures how long an election has waited.
    pub now_ms: u64,
    /// The current wall-clock time, which is recorded when a condition of the cache changes.
    pub now: Timestamp,
}

/// The start time of a cache election, which the leading control server keeps in memory between decisions. Losing the
/// timer only delays a failover.
#[derive(Debug, Clone, Copy, Default)]
pub struct ElectionTimer {
    started_ms: Option<u64>,
}

impl CacheView {
    /// Computes the cache's next status: its members, its primary and its conditions.
    pub fn decide(&self, current: &CacheStatus, timer: &mut ElectionTimer) -> CacheStatus {
        let mut status = current.clone();
        let started_ms = timer.started_ms.take().unwrap_or(self.now_ms);
        self.add_members(&mut status);

        let (ready, reason) = match self.elected_server(&status) {
            Some(report) if report.is_open && report.marker.epoch == status.epoch => {
                self.serve(&mut status, report);
                (ConditionStatus::True, "the primary accepts commands")
            }
            Some(_) => (ConditionStatus::False, "the primary is being promoted"),
            None if self.reports(&status).is_empty() => {
                (ConditionStatus::Unknown, "no server reports")
            }
            None if self.has_unreported_primary(&status) => (
                ConditionStatus::Unknown,
                "the primary does not report, but its replicas still receive its writes",
            ),
            None => {
                if self.elect(&mut status, self.now_ms.saturating_sub(started_ms)) {
                    (ConditionStatus::False, "the primary is being promoted")
                } else {
                    timer.started_ms = Some(started_ms);
                    (
                        ConditionStatus::False,
                        "waiting for a server with the latest writes; if none can return, set cache.unclean_failover",
                    )
                }
            }
        };

        set_conditions(&mut status, ready, reason, self.now);
        status
    }

    fn report(&self, host: &HostId) -> Option<&CacheReport> {
        self.hosts.get(host)?.report.as_ref()
    }

    /// The fresh reports of the cache's member servers, each with its host. Members without a fresh report are left
    /// out.
    fn reports(&self, status: &CacheStatus) -> Vec<(&HostId, &CacheReport)> {
        self.hosts
            .iter()
            .filter(|(id, _)| status.members.contains_key(*id))
            .filter_map(|(id, host)| Some((id, host.report.as_ref()?)))
            .collect()
    }

    fn stays(&self, host: &HostId) -> bool {
        self.hosts.get(host).is_some_and(|host| !host.is_leaving)
    }

    fn suits_primary(&self, host: &HostId) -> bool {
        self.hosts
            .get(host)
            .is_some_and(|host| !host.is_leaving && !host.is_drained)
    }

    fn staying_member<'a>(&self, status: &'a CacheStatus, dc: &DcId) -> Option<&'a CacheMember> {
        status
            .members
            .iter()
            .find_map(|(host, member)| (member.dc == *dc && self.stays(host)).then_some(member))
    }

    /// Adds a cache server to `status` in each data center that has none on a host where the application stays. Also
    /// refreshes the addresses of the existing servers.
    fn add_members(&self, status: &mut CacheStatus) {
        for (id, host) in &self.hosts {
            if let Some(member) = status.members.get_mut(id) {
                member.address = host.address;
            } else if !host.is_leaving && self.staying_member(status, &host.dc).is_none() {
                let member = CacheMember {
                    dc: host.dc.clone(),
                    address: host.address,
                    lag_s: None,
                };
                status.members.insert(id.clone(), member);
            }
        }
    }

    /// Whether the recorded epoch is over, because some server's data has the seal of that epoch or has a later epoch.
    /// A later epoch occurs after a restore of the control store.
    fn has_epoch_ended(&self, status: &CacheStatus) -> bool {
        self.reports(status).iter().any(|(_, report)| {
            (report.marker.epoch, report.marker.is_sealed) > (status.epoch, false)
        })
    }

    /// The report of the cache server that was elected as primary. `None` if there is no primary, or if that server
    /// does not report, has restarted since its election, or its epoch has ended.
    fn elected_server(&self, status: &CacheStatus) -> Option<&CacheReport> {
        self.report(status.primary.as_ref()?)
            .filter(|report| report.run_id == status.run_id && !self.has_epoch_ended(status))
    }

    /// Whether the primary's agent does not report, although replicas still receive the primary's writes. No election
    /// may start then, because nothing would fence that primary.
    fn has_unreported_primary(&self, status: &CacheStatus) -> bool {
        let reports = self.reports(status);
        let is_reported = reports.iter().any(|(host, _)| status.is_primary(host));
        let is_followed = reports
            .iter()
            .any(|(_, report)| report.is_streaming && report.marker.epoch == status.epoch);

        is_followed && !is_reported && !self.has_epoch_ended(status)
    }

    /// Updates the status of a cache whose primary accepts commands: records each replica's lag, and removes replaced
    /// members. Starts a switchover if the primary should leave its host and an in-sync replica can take over.
    fn serve(&self, status: &mut CacheStatus, report: &CacheReport) {
        status.confirmed_epoch = status.epoch;
        for (host, member) in &mut status.members {
            member.lag_s = if status.primary.as_ref() == Some(host) {
                Some(0)
            } else {
                let lag_ms = report.lag_ms.get(host);
                lag_ms.map(|lag_ms| lag_ms.div_ceil(1_000).max(LAG_S_MIN).next_power_of_two())
            };
        }

        let before = status.clone();
        status.members.retain(|host, member| {
            let is_replaced = self
                .staying_member(&before, &member.dc)
                .is_some_and(|replacement| replacement.is_in_sync() || !member.is_in_sync());
            let is_needed = self.data_centers.contains(&member.dc) && !is_replaced;

            before.is_primary(host) || self.stays(host) || is_needed
        });

        let should_leave = status
            .primary
            .as_ref()
            .is_some_and(|host| !self.suits_primary(host));
        let has_successor = status
            .in_sync_replicas()
            .any(|(host, _)| self.suits_primary(host) && self.report(host).is_some());
        status.sealing |= should_leave && has_successor;
    }

    /// Makes the server with the newest data the primary of the next epoch, and returns true. Returns false if the
    /// election must still wait, because a better server may report.
    fn elect(&self, status: &mut CacheStatus, waited_ms: u64) -> bool {
        // A primary flushes each write before it replies, so it has them all even after a crash.
        let has_whole_epoch = |host: &HostId, report: &CacheReport| {
            status.is_primary(host) || report.is_open || report.marker.is_sealed
        };

        let reports = self.reports(status);
        let best = reports.iter().copied().max_by_key(|&(host, report)| {
            let member = &status.members[host];
            let progress = if has_whole_epoch(host, report) {
                (true, u64::MAX)
            } else {
                (member.is_in_sync(), report.offset)
            };
            let preference = (
                self.suits_primary(host),
                status.is_primary(host),
                Reverse(&member.dc),
            );

            (report.marker.epoch, progress, preference)
        });
        let Some((host, report)) = best else {
            return false;
        };

        let is_lossless = report.marker.epoch == status.epoch && has_whole_epoch(host, report);
        let is_in_sync =
            status.members[host].is_in_sync() && report.marker.epoch >= status.confirmed_epoch;
        let wait_ms = if is_lossless || reports.len() == status.members.len() {
            let awaits_successor = status.sealing && !self.suits_primary(host);
            if awaits_successor {
                self.failover_after_ms
            } else {
                0
            }
        } else if status.confirmed_epoch == Epoch(0) {
            self.failover_after_ms
        } else if !is_in_sync && !self.unclean_failover {
            return false;
        } else if report.offset == 0 {
            RESTART_GRACE_MS
        } else {
            self.failover_after_ms
        };
        if waited_ms < wait_ms {
            return false;
        }

        for (id, member) in &mut status.members {
            if id == host {
                member.lag_s = Some(0);
            } else if self.report(id).is_none() {
                member.lag_s = None;
            }
        }

        status.epoch = Epoch(status.epoch.max(report.marker.epoch).0.saturating_add(1));
        status.primary = Some(host.clone());
        status.run_id.clone_from(&report.run_id);
        status.sealing = false;
        true
    }
}

/// Returns the status for the durable cache of a suspended or deleted application. The members and the primary are
/// kept, `Ready` becomes false, and `Replicated` becomes unknown.
pub fn stopped(current: &CacheStatus, now: Timestamp) -> CacheStatus {
    let mut status = current.clone();
    let reason = "the application is stopped, and the data is kept";

    set_conditions(&mut status, ConditionStatus::False, reason, now);
    status
}

/// The cache's `Replicated` condition, with a reason that states which writes would be lost with the primary's data
/// center.
fn replication(status: &CacheStatus) -> (ConditionStatus, String) {
    let home = status
        .primary
        .as_ref()
        .and_then(|host| status.members.get(host));
    let lag_s = status
        .in_sync_replicas()
        .filter(|(_, member)| home.is_some_and(|home| home.dc != member.dc))
        .filter_map(|(_, member)| member.lag_s)
        .min();

    match lag_s {
        Some(lag_s) => (
            ConditionStatus::True,
            format!("a crash of the primary's data center can lose the writes of the last {lag_s} s; a partition also loses those on the primary's side"),
        ),
        None => (
            ConditionStatus::False,
            "no replica in another data center is in sync; losing the primary's data center can lose any write".to_owned(),
        ),
    }
}

fn set_conditions(status: &mut CacheStatus, ready: ConditionStatus, reason: &str, now: Timestamp) {
    let (replicated, risk) = if ready == ConditionStatus::True {
        replication(status)
    } else {
        (
            ConditionStatus::Unknown,
            "no primary reports the replication lag".to_owned(),
        )
    };

    let previous = std::mem::take(&mut status.conditions);
    for (kind, value, reason) in [
        (READY, ready, reason.to_owned()),
        (REPLICATED, replicated, risk),
    ] {
        let unchanged = previous
            .iter()
            .find(|old| old.kind == kind && old.status == value);
        status.conditions.push(Condition {
            kind: kind.to_owned(),
            status: value,
            reason,
            since: unchanged.map_or(now, |old| old.since),
        });
    }
}

#[cfg(test)]
mod tests;
