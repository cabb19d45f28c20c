//! The leader's in-memory queue of preflight checks that their agents have not started yet.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use dujiang_api::HostId;
use dujiang_api::protocol::AgentReport;
use dujiang_api::readiness::{PreflightCheck, PreflightStatus};

/// How long a check waits for its agent, which receives it with the response to its next report.
const START_TIMEOUT: Duration = Duration::from_secs(15);

/// Pending checks, at most one per host.
#[derive(Debug, Default)]
pub struct PreflightQueue(BTreeMap<HostId, Pending>);

#[derive(Debug)]
struct Pending {
    check: PreflightCheck,
    at: Instant,
}

impl PreflightQueue {
    /// Queues a check. Fails if the host has one pending or running.
    pub fn enqueue(
        &mut self,
        host: &HostId,
        check: PreflightCheck,
        latest: Option<&PreflightStatus>,
        now: Instant,
    ) -> Result<(), String> {
        if let Some(busy) = latest.filter(|latest| latest.findings.is_none()) {
            return Err(format!(
                "{host} is running a preflight check of {}: {}",
                busy.unit, busy.progress
            ));
        }

        if let Some(pending) = self
            .0
            .get(host)
            .filter(|pending| now.duration_since(pending.at) < START_TIMEOUT)
        {
            return Err(format!(
                "{host} has a pending preflight check of {}",
                pending.check.unit
            ));
        }

        self.0.insert(host.clone(), Pending { check, at: now });
        Ok(())
    }

    /// The check to deliver to a reporting agent. Started and expired checks leave the queue.
    pub(crate) fn pending_for(
        &mut self,
        host: &HostId,
        report: &AgentReport,
        now: Instant,
    ) -> Option<PreflightCheck> {
        let pending = self.0.get(host)?;
        let started = report
            .preflight
            .as_ref()
            .is_some_and(|status| status.id == pending.check.id);
        if started || now.duration_since(pending.at) >= START_TIMEOUT {
            self.0.remove(host);
            return None;
        }

        Some(pending.check.clone())
    }

    /// The status of a check that is still queued.
    pub fn waiting(&self, id: &str, now: Instant) -> Option<PreflightStatus> {
        let waits = |pending: &&Pending| {
            pending.check.id == id && now.duration_since(pending.at) < START_TIMEOUT
        };
        let pending = self.0.values().find(waits)?;
        let id = pending.check.id.clone();
        let unit = pending.check.unit.clone();
        Some(PreflightStatus {
            id,
            unit,
            progress: "waiting for the agent".to_owned(),
            findings: None,
        })
    }
}

#[cfg(test)]
mod tests {
    use dujiang_api::readiness::Findings;

    use super::*;
    use crate::fixture::{host, report};

    fn check(id: &str) -> PreflightCheck {
        PreflightCheck {
            id: id.to_owned(),
            unit: dujiang_api::UnitId::new("unit-1").unwrap(),
            test_promotion: true,
        }
    }

    fn status(id: &str, finished: bool) -> PreflightStatus {
        let findings = finished.then(|| Findings {
            certificates: Vec::new(),
            test_promotion: None,
        });
        PreflightStatus {
            id: id.to_owned(),
            unit: check(id).unit,
            progress: "copying".to_owned(),
            findings,
        }
    }

    #[test]
    fn delivers_one_check_until_started() {
        let mut queue = PreflightQueue::default();
        let now = Instant::now();
        queue.enqueue(&host("a"), check("x"), None, now).unwrap();
        assert!(
            queue.enqueue(&host("a"), check("y"), None, now).is_err(),
            "x waits"
        );

        queue.enqueue(&host("b"), check("z"), None, now).unwrap();
        let mut agent = report("s", 1);
        assert_eq!(queue.pending_for(&host("a"), &agent, now), Some(check("x")));
        assert_eq!(
            queue.pending_for(&host("a"), &agent, now),
            Some(check("x")),
            "the response may have been lost"
        );
        assert_eq!(queue.waiting("x", now).unwrap().unit, check("x").unit);

        agent.preflight = Some(status("x", false));
        assert_eq!(queue.pending_for(&host("a"), &agent, now), None);
        assert_eq!(
            queue.waiting("x", now),
            None,
            "the agent now reports the status"
        );
        assert!(
            queue
                .enqueue(&host("a"), check("y"), agent.preflight.as_ref(), now)
                .is_err(),
            "x is running"
        );

        queue
            .enqueue(&host("a"), check("y"), Some(&status("x", true)), now)
            .unwrap();

        // An agent that reconnects later does not receive an expired check.
        let later = now + START_TIMEOUT;
        assert_eq!(queue.waiting("y", later), None);
        assert_eq!(queue.pending_for(&host("a"), &report("s", 2), later), None);

        queue.enqueue(&host("b"), check("w"), None, later).unwrap();
    }
}
