//! Decides which hosts hold a durable cache, and which of them is its primary (ADR 0086).
//!
//! A switchover, a restart and a failover all end in the same election. They differ only in how long it waits: not at all
//! for a server that provably has every write, and otherwise until the old primary has fenced itself.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use dujiang_api::cache::{CacheMember, CacheReport, CacheStatus, READY, REPLICATED};
use dujiang_api::{Condition, ConditionStatus};
use dujiang_types::{DcId, Epoch, HostId};
use jiff::Timestamp;

/// How long a server that has itself restarted waits for the primary, which is probably starting too.
const RESTART_GRACE_MS: u64 = 60_000;
/// Replicas acknowledge once per second, so a lower bound would change the record all the time.
const LAG_S_MIN: u64 = 2;

/// A host on which the application is placed.
#[derive(Debug, Clone)]
pub struct CacheHost {
    /// Its data center.
    pub dc: DcId,
    /// The address that it reserves for the cache.
    pub address: SocketAddr,
    /// Whether the application is leaving it.
    pub is_leaving: bool,
    /// Whether it or its data center is drained.
    pub is_drained: bool,
    /// The fresh report of its server.
    pub report: Option<CacheReport>,
}

/// The inputs of one decision.
#[derive(Debug, Clone)]
pub struct CacheView {
    /// The data centers that should each have a member.
    pub data_centers: BTreeSet<DcId>,
    /// The application's hosts.
    pub hosts: BTreeMap<HostId, CacheHost>,
    /// Whether a replica that is not in sync may be promoted.
    pub unclean_failover: bool,
    /// Longer than a primary takes to fence itself once it is cut off.
    pub failover_after_ms: u64,
    /// Monotonic time.
    pub now_ms: u64,
    /// Wall-clock time, for conditions.
    pub now: Timestamp,
}

/// What a leader remembers between decisions. Losing it only delays a failover.
#[derive(Debug, Clone, Copy, Default)]
pub struct ElectionTimer {
    started_ms: Option<u64>,
}

impl CacheView {
    /// The next status.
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

    /// The reports of the members.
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

    /// Gives each data center a member on a host that stays.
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

    /// Whether some data has the seal of the current epoch, or a later epoch, as it does after a restore of the store.
    fn has_epoch_ended(&self, status: &CacheStatus) -> bool {
        self.reports(status).iter().any(|(_, report)| {
            (report.marker.epoch, report.marker.is_sealed) > (status.epoch, false)
        })
    }

    /// The report of the elected process, while its epoch lasts.
    fn elected_server(&self, status: &CacheStatus) -> Option<&CacheReport> {
        self.report(status.primary.as_ref()?)
            .filter(|report| report.run_id == status.run_id && !self.has_epoch_ended(status))
    }

    /// Whether only the primary's agent is lost. Nothing would fence that primary.
    fn has_unreported_primary(&self, status: &CacheStatus) -> bool {
        let reports = self.reports(status);
        let is_reported = reports.iter().any(|(host, _)| status.is_primary(host));
        let is_followed = reports
            .iter()
            .any(|(_, report)| report.is_streaming && report.marker.epoch == status.epoch);

        is_followed && !is_reported && !self.has_epoch_ended(status)
    }

    /// Records the lag, removes replaced members, and starts a switchover if the primary should leave its host.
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

    /// Starts the next epoch on the server with the newest data, unless a better one may yet report.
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

/// The status of the cache of a suspended or deleted application.
pub fn stopped(current: &CacheStatus, now: Timestamp) -> CacheStatus {
    let mut status = current.clone();
    let reason = "the application is stopped, and the data is kept";

    set_conditions(&mut status, ConditionStatus::False, reason, now);
    status
}

/// What the loss of the primary's data center would lose.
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
