//! The latest reports of agents and gateways. They are in memory only: after a restart everything is unknown.

use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use dujiang_api::protocol::AgentReport;
use dujiang_api::report::GatewayReport;
use dujiang_api::{DcId, UnitId};
use dujiang_unit::rpo::LagTracker;
use jiff::Timestamp;

use crate::cache::ResourceCache;
use crate::transitions::Transitions;

/// Ended sessions remembered per agent, so that their delayed reports are ignored.
const ENDED_SESSIONS_MAX: usize = 8;

/// The latest reports, and the history derived from them.
#[derive(Debug, Default)]
pub struct Observed {
    /// Agents by data center.
    pub agents: BTreeMap<DcId, AgentObservation>,
    /// Gateways by data center.
    pub gateways: BTreeMap<DcId, GatewayObservation>,
    /// WAL progress by unit.
    progress: BTreeMap<UnitId, LagTracker>,
    /// Replica state transitions, used only for evidence.
    pub transitions: Transitions,
}

/// An agent's latest report.
#[derive(Debug)]
pub struct AgentObservation {
    /// The report.
    pub report: AgentReport,
    /// When it arrived.
    pub at: Instant,
    ended_sessions: VecDeque<String>,
}

/// A gateway's latest report.
#[derive(Debug)]
pub struct GatewayObservation {
    /// The report.
    pub report: GatewayReport,
    /// When it arrived.
    pub at: Instant,
}

impl Observed {
    /// Records an agent's report. Returns `false` if it is stale.
    pub(crate) fn agent(&mut self, report: AgentReport, at: Instant) -> bool {
        let Some(latest) = self.agents.get_mut(&report.dc) else {
            let ended_sessions = VecDeque::new();
            self.transitions.record(None, &report, Timestamp::now());
            self.agents.insert(report.dc.clone(), AgentObservation { report, at, ended_sessions });
            return true;
        };
        let same = latest.report.session == report.session;
        if same && report.sequence <= latest.report.sequence
            || latest.ended_sessions.contains(&report.session)
        {
            return false;
        }
        if !same {
            latest.ended_sessions.push_back(latest.report.session.clone());
            if latest.ended_sessions.len() > ENDED_SESSIONS_MAX {
                latest.ended_sessions.pop_front();
            }
        }
        self.transitions.record(Some(&latest.report), &report, Timestamp::now());
        (latest.report, latest.at) = (report, at);
        true
    }

    /// The WAL progress of a unit's replicas.
    pub fn progress(&self, unit: &UnitId) -> LagTracker {
        self.progress.get(unit).cloned().unwrap_or_default()
    }

    /// Updates the WAL progress of existing units from an agent's latest report.
    pub(crate) fn update_progress(&mut self, dc: &DcId, cache: &ResourceCache, now_ms: u64) {
        let Some(latest) = self.agents.get(dc) else { return };
        for (unit, report) in latest.report.units.iter().filter(|(unit, _)| cache.units.contains_key(*unit)) {
            let stats = latest.report.replica_stats.get(unit).copied().unwrap_or_default();
            self.progress.entry(unit.clone()).or_default().observe(dc, report, &stats, now_ms);
        }
    }

    /// Reported software versions, keyed by `COMPONENT@DC`.
    pub fn versions(&self) -> BTreeMap<String, String> {
        let of = |(dc, latest): (&DcId, &AgentObservation)| {
            let dc = dc.clone();
            let versions = latest.report.versions.clone();
            versions.into_iter().map(move |(component, version)| (format!("{component}@{dc}"), version))
        };
        self.agents.iter().flat_map(of).collect()
    }

    /// Records a gateway's report.
    pub(crate) fn gateway(&mut self, dc: DcId, report: GatewayReport, at: Instant) {
        self.gateways.insert(dc, GatewayObservation { report, at });
    }

    /// Drops deleted data centers and units.
    pub fn retain(&mut self, cache: &ResourceCache) {
        self.progress.retain(|unit, _| cache.units.contains_key(unit));
        self.agents.retain(|dc, _| cache.datacenters.contains_key(dc));
        self.gateways.retain(|dc, _| cache.datacenters.contains_key(dc));
        self.transitions.retain(|unit| cache.units.contains_key(unit));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::report;

    #[test]
    fn ignores_stale_reports() {
        let mut observed = Observed::default();
        let mut take = |session, sequence| observed.agent(report(session, sequence), Instant::now());
        assert!(take("s1", 1));
        assert!(take("s1", 3));
        assert!(!take("s1", 2), "reordered");
        assert!(!take("s1", 3), "sent twice");
        assert!(take("s2", 1), "the agent was restarted");
        assert!(!take("s1", 9), "the session has ended");
        assert!(take("s2", 2));
    }
}
