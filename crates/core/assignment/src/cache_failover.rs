//! Decides which hosts hold a durable cache, which replicas each write waits for, and which server is the primary.
//!
//! The invariant: a *proven* replica has every acknowledged write. A sidecar acknowledges a write only after all
//! replicas of the *sync set* have the write. The primary stores the set, with its version, in the replicated data.
//!
//! * A replica joins the set, and is proven once its data has the new version. That replica then has every earlier
//!   write, and every later write waits for that replica.
//! * A replica leaves the set and loses its proof in one record. Only afterwards do writes stop waiting.
//! * A proof names a process. A restarted server has read its data from files, which may be damaged.
//!
//! A switchover, a restart and a failover all end in the same election:
//!
//! 1. A server with a proof is the candidate. Its promotion also fences the old primary, whose writes wait for that
//!    server in vain.
//! 2. If every such server has restarted, their data is compared, and the data that reaches furthest wins. Data
//!    that contradicts its checksums takes no part.
//! 3. The epoch rises, and the candidate's agent promotes the candidate. The other servers copy its data.
//!
//! For example, the primary of epoch 3 in chengdu-1 has answered `INCR` with 1,015 when it crashes at 10:00:00. The
//! server restarts from a shortened file, with the value 701. The replica in chengdu-2 still has its proof, so it becomes
//! the primary of epoch 4, and chengdu-1 copies the value 1,015.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use dujiang_api::storage::cache::{
    CacheMember, CacheRepair, CacheReport, CacheStatus, CacheSyncSet, READY, REPLICATED,
};
use dujiang_api::{Condition, ConditionStatus};
use dujiang_types::{DcId, Epoch, HostId};
use jiff::{SignedDuration, Timestamp};

/// The largest lag of a replica in the sync set, in milliseconds. An idle replica acknowledges only once per second.
const SYNC_LAG_MS_MAX: u64 = 2_000;
/// How long the condition `Ready` mentions a repair.
const REPAIR_NOTICE: SignedDuration = SignedDuration::from_hours(24);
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
    /// Since when no replica in another data center has kept up with the primary.
    stalled_ms: Option<u64>,
}

impl CacheView {
    /// Computes the cache's next status: its members, its primary and its conditions.
    pub fn decide(&self, current: &CacheStatus, timer: &mut ElectionTimer) -> CacheStatus {
        let mut status = current.clone();
        let started_ms = timer.started_ms.take().unwrap_or(self.now_ms);
        let stalled_ms = timer.stalled_ms.take().unwrap_or(self.now_ms);
        self.add_members(&mut status);

        let (ready, reason) = match self.elected_server(&status) {
            Some(report) if report.is_open && report.marker.epoch == status.epoch => {
                self.serve(&mut status, report);
                if self.update_sync_set(&mut status, report, self.now_ms.saturating_sub(stalled_ms))
                {
                    readiness(&status)
                } else {
                    timer.stalled_ms = Some(stalled_ms);
                    (
                        ConditionStatus::False,
                        "writes wait for a replica in another data center",
                    )
                }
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
                    let reason = if self.lacks_intact_data(&status) {
                        "every reachable server with the latest writes has damaged files; to continue with that data or to restore a backup, set cache.unclean_failover"
                    } else {
                        "waiting for a server with the latest writes; if none can return, set cache.unclean_failover"
                    };
                    (ConditionStatus::False, reason)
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

    fn staying_member<'a>(&self, status: &'a CacheStatus, dc: &DcId) -> Option<&'a HostId> {
        status
            .members
            .iter()
            .find_map(|(host, member)| (member.dc == *dc && self.stays(host)).then_some(host))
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

        self.record_discarded_data(status);

        let before = status.clone();
        status.members.retain(|host, member| {
            let is_replaced = self
                .staying_member(&before, &member.dc)
                .is_some_and(|replacement| {
                    before.is_primary(replacement)
                        || before.sync.proven.contains_key(replacement)
                        || !member.is_in_sync()
                });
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

    /// Records as a repair that a replica's data is damaged, or that its agent has set aside data that it could not load.
    fn record_discarded_data(&self, status: &mut CacheStatus) {
        for (host, report) in self.reports(status) {
            let mut repairs = status.last_repair.iter();
            let is_known = repairs.any(|last| {
                last.host == *host && self.now.duration_since(last.time) < REPAIR_NOTICE
            });
            let found_at = (report.is_damaged && !is_known).then_some(self.now);

            if let (Some(time), Some(source)) = (found_at.or(report.discarded_at), &status.primary)
                && source != host
                && status
                    .last_repair
                    .as_ref()
                    .is_none_or(|last| last.time < time)
            {
                status.last_repair = Some(CacheRepair {
                    host: host.clone(),
                    source: source.clone(),
                    time,
                });
            }
        }
    }

    /// Makes the replicas that keep up with the `primary` the sync set, and records their proofs. Returns false while
    /// writes cannot be acknowledged.
    fn update_sync_set(
        &self,
        status: &mut CacheStatus,
        primary: &CacheReport,
        stalled_ms: u64,
    ) -> bool {
        // After a restore of the control store, the primary may have dropped replicas that the record still lists.
        if status.sync_set().is_none() || primary.sync_version > status.sync.version {
            status.sync = CacheSyncSet {
                epoch: status.epoch,
                version: status
                    .sync
                    .version
                    .max(primary.sync_version)
                    .saturating_add(1),
                ..CacheSyncSet::default()
            };
        }

        let keeps_up = |host: &&HostId| {
            let lag_ms = primary.lag_ms.get(*host);
            !status.is_primary(host) && lag_ms.is_some_and(|lag_ms| *lag_ms <= SYNC_LAG_MS_MAX)
        };
        let mut replicas: BTreeSet<HostId> =
            status.members.keys().filter(keeps_up).cloned().collect();

        // Writes wait for the last remote replicas, however slow those are. The primary continues alone only if the
        // other data centers are already lost.
        let mut is_stalled = false;
        if !replicas.iter().any(|host| is_remote(status, host)) {
            for host in &status.sync.replicas {
                let is_lost = self.report(host).is_none() && stalled_ms >= self.failover_after_ms;
                if is_remote(status, host) && !is_lost {
                    replicas.insert(host.clone());
                    is_stalled = true;
                }
            }
        }

        let sync = &mut status.sync;
        if replicas != sync.replicas {
            sync.proven.retain(|host, _| replicas.contains(host));
            sync.replicas = replicas;
            sync.version = sync.version.saturating_add(1);
        }

        for host in &sync.replicas {
            // Without `is_streaming`, the version could come from the files of a restarted server.
            if let Some(report) = self.report(host)
                && report.is_streaming
                && (report.marker.epoch, report.sync_version) == (sync.epoch, sync.version)
            {
                sync.proven.insert(host.clone(), report.run_id.clone());
            }
        }
        !is_stalled
    }

    /// Whether some server's data is newer than the record, as after a restore of the control store. The record's
    /// proofs are then worthless.
    fn is_outdated(&self, status: &CacheStatus) -> bool {
        let recorded = (status.epoch, status.sync.version);
        status.sync_set().is_none()
            || self
                .reports(status)
                .iter()
                .any(|(_, report)| (report.marker.epoch, report.sync_version) > recorded)
    }

    /// Whether data is damaged or all servers have lost their data, and no intact server that reports has had every
    /// acknowledged write.
    fn lacks_intact_data(&self, status: &CacheStatus) -> bool {
        let reports = self.reports(status);
        let has_intact_holder = reports.iter().any(|(host, report)| {
            is_intact(report) && (status.is_primary(host) || status.sync.proven.contains_key(*host))
        });

        // A missing directory takes its checksums with it, so its server reports no damage.
        let is_erased = reports.len() == status.members.len()
            && reports
                .iter()
                .all(|(_, report)| report.marker.epoch == Epoch(0));

        status.confirmed_epoch > Epoch(0)
            && !has_intact_holder
            && (is_erased || reports.iter().any(|(_, report)| report.is_damaged))
    }

    /// Returns the best server for the next epoch, and how long its election must wait for other servers, in
    /// milliseconds. `None` if no reporting server is known to have every acknowledged write.
    fn candidate(&self, status: &CacheStatus) -> Option<(&HostId, &CacheReport, u64)> {
        let reports = self.reports(status);
        let is_outdated = self.is_outdated(status);
        let is_reporting = |host: &HostId| self.report(host).is_some();
        let preference = |host: &HostId| {
            (
                self.suits_primary(host),
                status.is_primary(host),
                Reverse(&status.members[host].dc),
            )
        };

        let has_later_epoch = reports
            .iter()
            .any(|(_, report)| report.marker.epoch > status.epoch);
        let proven = reports.iter().filter(|(host, report)| {
            has_whole_epoch(status, report) && !has_later_epoch
                || !is_outdated && has_proof(status, host, report)
        });
        let best = proven.max_by_key(|(host, report)| {
            let offset = if has_whole_epoch(status, report) {
                u64::MAX
            } else {
                report.offset
            };
            // A server that has not restarted has read nothing from files.
            let is_unbroken = report.run_id == status.run_id || has_proof(status, host, report);
            let rank = (self.suits_primary(host), is_unbroken, preference(host));
            (report.marker.epoch, offset, rank)
        });
        if let Some(&(host, report)) = best {
            // A primary that is only cut off keeps answering reads until its lease ends.
            let has_ended = has_whole_epoch(status, report)
                || status.primary.as_ref().is_some_and(is_reporting);
            let awaits_successor = status.sealing && !self.suits_primary(host);
            let must_wait = !has_ended || awaits_successor;
            return Some((
                host,
                report,
                if must_wait { self.failover_after_ms } else { 0 },
            ));
        }

        if self.lacks_intact_data(status) && !self.unclean_failover {
            return None;
        }

        // Without a position, as in data that version 0.2 has written, the old primary has the most.
        let &(host, report) = reports.iter().max_by_key(|(host, report)| {
            (
                is_intact(report),
                extent(report),
                status.is_primary(host),
                preference(host),
            )
        })?;
        if reports.len() == status.members.len() {
            return Some((host, report, 0));
        }

        let is_comparable = !is_outdated && report.marker.epoch >= status.confirmed_epoch;
        let mut writers = status.primary.iter().chain(&status.sync.replicas);
        if is_comparable && status.primary.is_some() && writers.all(is_reporting) {
            return Some((host, report, 0));
        }

        // One restarted server alone could be the damaged one.
        let holders = status.primary.iter().chain(status.sync.proven.keys());
        let has_two_copies =
            is_comparable && holders.filter(|host| is_reporting(host)).count() >= 2;
        let is_new = status.confirmed_epoch == Epoch(0);
        (has_two_copies || is_new || self.unclean_failover).then_some((
            host,
            report,
            self.failover_after_ms,
        ))
    }

    /// Makes the best server the primary of the next epoch, and returns true. Returns false if the election must still
    /// wait, because a better server may report.
    fn elect(&self, status: &mut CacheStatus, waited_ms: u64) -> bool {
        let Some((host, report, wait_ms)) = self.candidate(status) else {
            return false;
        };
        if waited_ms < wait_ms {
            return false;
        }

        // A primary writes its file before it sends anything to a replica, so an intact primary is never behind.
        if let Some(old) = &status.primary
            && let Some(restarted) = self.report(old)
            && extent(restarted) < extent(report)
            && restarted.run_id != status.run_id
            && status.epoch == report.marker.epoch
        {
            status.last_repair = Some(CacheRepair {
                host: old.clone(),
                source: host.clone(),
                time: self.now,
            });
        }

        let mut replicas = self.reports(status);
        replicas.retain(|(id, _)| *id != host);
        let is_outdated = self.is_outdated(status);
        let proven = replicas.iter().filter(|(id, replica)| {
            !is_outdated && (has_proof(status, id, replica) || has_whole_epoch(status, replica))
        });
        let complete_since = status.sync_set().and_then(|sync| sync.complete_since);

        let epoch = Epoch(status.epoch.max(report.marker.epoch).0.saturating_add(1));
        status.sync = CacheSyncSet {
            epoch,
            version: status.sync.version.saturating_add(1),
            replicas: replicas.iter().map(|&(id, _)| id.clone()).collect(),
            proven: proven
                .map(|&(id, replica)| (id.clone(), replica.run_id.clone()))
                .collect(),
            complete_since: has_whole_epoch(status, report)
                .then_some(complete_since.unwrap_or(status.epoch)),
        };

        for (id, member) in &mut status.members {
            if id == host {
                member.lag_s = Some(0);
            } else if self.report(id).is_none() {
                member.lag_s = None;
            }
        }

        status.epoch = epoch;
        status.primary = Some(host.clone());
        status.run_id.clone_from(&report.run_id);
        status.sealing = false;
        self.record_discarded_data(status);
        true
    }
}

/// Whether a server's data ends with the seal of the recorded epoch, which follows every write of that epoch.
fn has_whole_epoch(status: &CacheStatus, report: &CacheReport) -> bool {
    report.marker.epoch == status.epoch && report.marker.is_sealed && !report.is_damaged
}

/// Whether a server has data, and no damage is known.
fn is_intact(report: &CacheReport) -> bool {
    report.marker.epoch > Epoch(0) && !report.is_damaged
}

/// The condition `Ready` of a cache whose primary can acknowledge writes.
fn readiness(status: &CacheStatus) -> (ConditionStatus, &'static str) {
    if status.is_locked() {
        let reason = "applications are locked out until a restore completes; if the restore has failed, run it again";
        (ConditionStatus::False, reason)
    } else {
        (ConditionStatus::True, "the primary accepts commands")
    }
}

/// Whether the reporting process is a proven replica. A replica is empty after it has failed to load a primary's data.
fn has_proof(status: &CacheStatus, host: &HostId, report: &CacheReport) -> bool {
    status.sync.proven.get(host) == Some(&report.run_id) && report.marker.epoch > Epoch(0)
}

/// How far a server's data reaches. Of two servers, the one with the greater extent has the later writes.
fn extent(report: &CacheReport) -> (Epoch, bool, u64, u64) {
    let marker = report.marker;
    (
        marker.epoch,
        marker.is_sealed,
        report.sync_version,
        report.position,
    )
}

/// Whether `host` has a member in another data center than the primary's.
fn is_remote(status: &CacheStatus, host: &HostId) -> bool {
    let dc_of = |host: &HostId| status.members.get(host).map(|member| &member.dc);
    dc_of(host).is_some_and(|dc| Some(dc) != status.primary.as_ref().and_then(dc_of))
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
fn replication(status: &CacheStatus) -> (ConditionStatus, &'static str) {
    if status
        .sync
        .proven
        .keys()
        .any(|host| is_remote(status, host))
    {
        (
            ConditionStatus::True,
            "every acknowledged write is in another data center",
        )
    } else {
        (
            ConditionStatus::False,
            "no replica in another data center is in sync; losing the primary's data center can lose any write",
        )
    }
}

fn set_conditions(status: &mut CacheStatus, ready: ConditionStatus, reason: &str, now: Timestamp) {
    let (replicated, risk) = if ready == ConditionStatus::True {
        replication(status)
    } else {
        (
            ConditionStatus::Unknown,
            "no primary reports the replication lag",
        )
    };
    let reason = match &status.last_repair {
        Some(CacheRepair { host, source, time })
            if ready == ConditionStatus::True && now.duration_since(*time) < REPAIR_NOTICE =>
        {
            format!(
                "the primary accepts commands; the damaged data on {host} was replaced by the data on {source}, so check the disk of {host}"
            )
        }
        _ => reason.to_owned(),
    };

    let previous = std::mem::take(&mut status.conditions);
    for (kind, value, reason) in [
        (READY, ready, reason),
        (REPLICATED, replicated, risk.to_owned()),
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
