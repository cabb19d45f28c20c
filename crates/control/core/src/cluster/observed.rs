//! The latest reports of agents and gateways. They are in memory only: after a restart everything is unknown.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Instant;

use dujiang_api::protocol::AgentReport;
use dujiang_api::protocol::report::GatewayReport;
use dujiang_types::validation::join;
use dujiang_types::version::COMPONENT;
use dujiang_types::{DcId, HostId, UnitId};
use dujiang_unit::path::{Responses, Shedding, Writes};
use dujiang_unit::rpo::LagTracker;

use super::clock::Clock;
use super::transitions::Transitions;
use crate::cache::ResourceCache;

/// How many former sessions of an agent are remembered, so that delayed reports from before a restart of the agent are
/// ignored.
const ENDED_SESSIONS_MAX: usize = 8;

/// What the agents and gateways last reported to this server, and the history derived from those reports. It is kept
/// only in memory.
#[derive(Debug, Default)]
pub struct Observed {
    /// The latest report of each host's agent, with the time of its arrival.
    pub agents: BTreeMap<HostId, AgentObservation>,
    /// For each host, the agent session from which this server last received a report of the host's tasks. An agent in
    /// another session is asked to send that report again.
    pub work_sessions: BTreeMap<HostId, String>,
    /// The latest report of each host's gateway, with the time of its arrival.
    pub gateways: BTreeMap<HostId, GatewayObservation>,
    /// When any agent of a data center last reported.
    pub(crate) data_centers: BTreeMap<DcId, Instant>,
    /// For each unit, the recent WAL positions of its replicas, from which replication lag is computed.
    progress: BTreeMap<UnitId, LagTracker>,
    /// By unit, the recent responses, rejections and writes that all gateways have reported. The unit's health verdict
    /// uses these counts.
    pub(crate) responses: BTreeMap<UnitId, (Responses, Shedding, Writes)>,
    /// The recent state changes of each unit's replicas. They are used only for the timelines of evidence reports.
    pub transitions: Transitions,
}

/// The latest status report that this server has received from one host's agent, with its time of arrival.
#[derive(Debug)]
pub struct AgentObservation {
    /// The latest report received from the agent.
    pub report: AgentReport,
    /// When the report arrived.
    pub at: Instant,
    ended_sessions: VecDeque<String>,
}

/// The latest status report that this server has received from one host's gateway, with its time of arrival.
#[derive(Debug)]
pub struct GatewayObservation {
    /// The latest report received from the gateway.
    pub report: GatewayReport,
    /// When the report arrived.
    pub at: Instant,
}

impl Observed {
    /// Stores an agent's report as the host's latest, and records any changes of replica state. Returns `false` and
    /// ignores the report if it is not newer than the latest one, or comes from an ended session of the agent.
    pub(crate) fn agent(&mut self, host: &HostId, report: AgentReport, clock: &Clock) -> bool {
        let at = clock.instant();
        self.data_centers.insert(report.dc.clone(), at);
        let Some(latest) = self.agents.get_mut(host) else {
            let ended_sessions = VecDeque::new();
            self.transitions.record(None, &report, clock.now());
            self.agents.insert(
                host.clone(),
                AgentObservation {
                    report,
                    at,
                    ended_sessions,
                },
            );
            return true;
        };

        let same = latest.report.session == report.session;
        if same && report.sequence <= latest.report.sequence
            || latest.ended_sessions.contains(&report.session)
        {
            return false;
        }

        if !same {
            latest
                .ended_sessions
                .push_back(latest.report.session.clone());
            if latest.ended_sessions.len() > ENDED_SESSIONS_MAX {
                latest.ended_sessions.pop_front();
            }
        }

        self.transitions
            .record(Some(&latest.report), &report, clock.now());
        latest.report = report;
        latest.at = at;
        true
    }

    /// A copy of the recent history of the WAL positions of a unit's replicas, from which replication lag is computed.
    /// Empty if no replica has reported.
    pub fn progress(&self, unit: &UnitId) -> LagTracker {
        self.progress.get(unit).cloned().unwrap_or_default()
    }

    /// Adds the WAL positions in a host's latest agent report to each unit's history of replication lag. Replicas that
    /// are no longer placed on that host are ignored.
    pub(crate) fn update_progress(&mut self, host: &HostId, cache: &ResourceCache, now_ms: u64) {
        let Some(latest) = self.agents.get(host) else {
            return;
        };

        let is_placed = |unit| {
            cache
                .units
                .get(unit)
                .is_some_and(|unit| unit.status.placement_on(host).is_some())
        };

        for (unit, report) in latest
            .report
            .units
            .iter()
            .filter(|(unit, _)| is_placed(*unit))
        {
            let stats = latest
                .report
                .replica_stats
                .get(unit)
                .copied()
                .unwrap_or_default();
            self.progress.entry(unit.clone()).or_default().observe(
                &latest.report.dc,
                report,
                &stats,
                now_ms,
            );
        }
    }

    /// The version of Dujiang that a host's agent has last reported.
    pub fn version_of(&self, host: &HostId) -> Option<String> {
        self.agents
            .get(host)?
            .report
            .versions
            .get(COMPONENT)
            .cloned()
    }

    /// The software versions that agents have reported, keyed by `COMPONENT@DC`. If the hosts of a data center differ,
    /// the value lists all their versions.
    pub fn versions(&self) -> BTreeMap<String, String> {
        let mut all = BTreeMap::<String, BTreeSet<&str>>::new();
        for AgentObservation { report, .. } in self.agents.values() {
            for (component, version) in &report.versions {
                all.entry(format!("{component}@{}", report.dc))
                    .or_default()
                    .insert(version);
            }
        }

        all.into_iter()
            .map(|(key, versions)| (key, join(versions)))
            .collect()
    }

    /// Stores `report`, which arrived at the time `at`, as the latest report of the host's gateway.
    pub(crate) fn gateway(&mut self, host: HostId, report: GatewayReport, at: Instant) {
        self.gateways
            .insert(host, GatewayObservation { report, at });
    }

    /// Adds the successful and failed responses that a gateway has sent since its previous report to each unit's
    /// counts, for the health verdict. Call this before [`Self::gateway`], which replaces the previous report.
    pub(crate) fn count_responses(
        &mut self,
        host: &HostId,
        report: &GatewayReport,
        cache: &ResourceCache,
        now_ms: u64,
    ) {
        // The counters of a first report cover an unknown time.
        let Some(previous) = self.gateways.get(host) else {
            return;
        };

        for (unit, totals) in &report.requests {
            let before = previous
                .report
                .requests
                .get(unit)
                .copied()
                .unwrap_or_default();

            // Counters that have decreased belong to a restarted gateway, or to a report that was overtaken.
            if totals.total >= before.total && cache.units.contains_key(unit) {
                let succeeded = totals.succeeded().saturating_sub(before.succeeded());

                // A request that waits for a lock is retried until its hold ends. Its 5xx response would come too late.
                let retried = totals.retried.saturating_sub(before.retried);
                let failed = totals.failed.saturating_sub(before.failed);
                let (responses, shedding, writes) = self.responses.entry(unit.clone()).or_default();
                responses.record(succeeded, failed.saturating_add(retried), now_ms);

                let shed = totals.shed.saturating_sub(before.shed);
                shedding.record(totals.total - before.total, shed, now_ms);
                writes.record(
                    totals
                        .writes_succeeded
                        .saturating_sub(before.writes_succeeded),
                    totals.writes_failed.saturating_sub(before.writes_failed),
                    now_ms,
                );
            }
        }
    }

    /// Forgets the reports and history of the hosts, data centers and units that no longer exist in `cache`.
    pub fn retain(&mut self, cache: &ResourceCache) {
        self.progress
            .retain(|unit, _| cache.units.contains_key(unit));
        self.responses
            .retain(|unit, _| cache.units.contains_key(unit));
        self.work_sessions
            .retain(|host, _| cache.hosts.contains_key(host));
        self.agents.retain(|host, _| cache.hosts.contains_key(host));
        self.gateways
            .retain(|host, _| cache.hosts.contains_key(host));
        self.data_centers
            .retain(|dc, _| cache.datacenters.contains_key(dc));
        self.transitions
            .retain(|unit| cache.units.contains_key(unit));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::fixture::report;

    #[test]
    fn ignores_stale_reports() {
        let mut observed = Observed::default();
        let mut take = |session, sequence| {
            observed.agent(
                &"a".parse().unwrap(),
                report(session, sequence),
                &Clock::default(),
            )
        };
        assert!(take("s1", 1));
        assert!(take("s1", 3));
        assert!(!take("s1", 2), "reordered");
        assert!(!take("s1", 3), "sent twice");
        assert!(take("s2", 1), "the agent was restarted");
        assert!(!take("s1", 9), "the session has ended");
        assert!(take("s2", 2));
    }
}
