//! The leader's in-memory queue of preflight checks that their agents have not started yet.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use dujiang_api::DcId;
use dujiang_api::protocol::AgentReport;
use dujiang_api::readiness::{PreflightCheck, PreflightStatus};

/// How long a check waits for its agent, which receives it with the response to its next report.
const START_TIMEOUT: Duration = Duration::from_secs(15);

/// Pending checks, at most one per data center.
#[derive(Debug, Default)]
pub struct PreflightQueue(BTreeMap<DcId, Pending>);

#[derive(Debug)]
struct Pending {
    check: PreflightCheck,
    at: Instant,
}

impl PreflightQueue {
    /// Queues a check. Fails if the data center has one pending or running.
    pub fn enqueue(
        &mut self,
        dc: &DcId,
        check: PreflightCheck,
        latest: Option<&PreflightStatus>,
        now: Instant,
    ) -> Result<(), String> {
        if let Some(busy) = latest.filter(|latest| latest.findings.is_none()) {
            return Err(format!("{dc} is running a preflight check of {}: {}", busy.unit, busy.progress));
        }
        if let Some(pending) = self.0.get(dc).filter(|pending| now.duration_since(pending.at) < START_TIMEOUT)
        {
            return Err(format!("{dc} has a pending preflight check of {}", pending.check.unit));
        }
        self.0.insert(dc.clone(), Pending { check, at: now });
        Ok(())
    }

    /// The check to deliver to a reporting agent. Started and expired checks leave the queue.
    pub(crate) fn pending_for(&mut self, report: &AgentReport, now: Instant) -> Option<PreflightCheck> {
        let pending = self.0.get(&report.dc)?;
        let started = report.preflight.as_ref().is_some_and(|status| status.id == pending.check.id);
        if started || now.duration_since(pending.at) >= START_TIMEOUT {
            self.0.remove(&report.dc);
            return None;
        }
        Some(pending.check.clone())
    }

    /// The status of a check that is still queued.
    pub fn waiting(&self, id: &str, now: Instant) -> Option<PreflightStatus> {
        let waits =
            |pending: &&Pending| pending.check.id == id && now.duration_since(pending.at) < START_TIMEOUT;
        let pending = self.0.values().find(waits)?;
        let (id, unit) = (pending.check.id.clone(), pending.check.unit.clone());
        Some(PreflightStatus { id, unit, progress: "waiting for the agent".to_owned(), findings: None })
    }
}

#[cfg(test)]
mod tests {
    use dujiang_api::readiness::Findings;

    use super::*;
    use crate::fixture::{dc, report};

    fn check(id: &str) -> PreflightCheck {
        PreflightCheck {
            id: id.to_owned(),
            unit: dujiang_api::UnitId::new("unit-1").unwrap(),
            test_promotion: true,
        }
    }

    fn status(id: &str, finished: bool) -> PreflightStatus {
        let findings = finished.then(|| Findings { certificates: Vec::new(), test_promotion: None });
        PreflightStatus { id: id.to_owned(), unit: check(id).unit, progress: "copying".to_owned(), findings }
    }

    #[test]
    fn delivers_one_check_until_started() {
        let (mut queue, now) = (PreflightQueue::default(), Instant::now());
        queue.enqueue(&dc("a"), check("x"), None, now).unwrap();
        assert!(queue.enqueue(&dc("a"), check("y"), None, now).is_err(), "x waits");
        queue.enqueue(&dc("b"), check("z"), None, now).unwrap();
        let mut agent = report("s", 1);
        assert_eq!(queue.pending_for(&agent, now), Some(check("x")));
        assert_eq!(queue.pending_for(&agent, now), Some(check("x")), "the response may have been lost");
        assert_eq!(queue.waiting("x", now).unwrap().unit, check("x").unit);
        agent.preflight = Some(status("x", false));
        assert_eq!(queue.pending_for(&agent, now), None);
        assert_eq!(queue.waiting("x", now), None, "the agent now reports the status");
        assert!(queue.enqueue(&dc("a"), check("y"), agent.preflight.as_ref(), now).is_err(), "x is running");
        queue.enqueue(&dc("a"), check("y"), Some(&status("x", true)), now).unwrap();
        // An agent that reconnects later does not receive an expired check.
        let later = now + START_TIMEOUT;
        assert_eq!(queue.waiting("y", later), None);
        assert_eq!(queue.pending_for(&report("s", 2), later), None);
        queue.enqueue(&dc("b"), check("w"), None, later).unwrap();
    }
}
