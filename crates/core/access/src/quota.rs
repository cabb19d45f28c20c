//! Per-user quota of audit entries, so that one user cannot flood the log and evict the entries of others.
//!
//! Changes over the quota are throttled. Denials over the quota are counted and summarized in one entry.

use std::collections::BTreeMap;
use std::mem;

use dujiang_api::Scope;
use dujiang_api::rate_limit::{RateLimiter, since_epoch};
use jiff::{SignedDuration, Timestamp};
use serde_json::json;

use crate::Action;
use crate::audit::{AuditEvent, DONE};
use crate::limits::AUDIT_ENTRIES;
use crate::member::quota_holder;

/// Distinct denials that a summary lists.
const COUNTED_MAX: usize = 20;
/// Summary key of all further denials.
const OTHERS: &str = "others";

/// One user's quota and suppressed denials.
#[derive(Debug, Default)]
pub struct AuditQuota {
    limiter: RateLimiter,
    /// Counts by user, action and error code.
    suppressed: BTreeMap<String, u64>,
    /// The most recent suppressed denial.
    last: Option<AuditEvent>,
}

/// The quota that an event is charged to. Failed logins share one, because the caller chooses the user name.
pub fn quota_key(event: &AuditEvent) -> &str {
    let is_failed_login = event.action == Action::SessionsCreate.as_str() && event.result != DONE;
    if is_failed_login {
        ""
    } else {
        quota_holder(&event.user)
    }
}

impl AuditQuota {
    /// Reserves an entry for a change, or returns the time until one is available.
    pub fn try_acquire(&mut self, now: Timestamp) -> Result<(), SignedDuration> {
        let wait = self.limiter.retry_after(AUDIT_ENTRIES, since_epoch(now));
        self.limiter.try_acquire(AUDIT_ENTRIES, since_epoch(now));
        wait.map_or(Ok(()), |wait| {
            Err(wait.try_into().unwrap_or(SignedDuration::MAX))
        })
    }

    /// Returns a reservation that was not used.
    pub fn refund(&mut self) {
        self.limiter.refund(AUDIT_ENTRIES);
    }

    /// Returns true if the denial gets its own entry; otherwise counts it for the summary.
    pub fn record_denial(&mut self, event: &AuditEvent) -> bool {
        if self.last.is_none()
            && self
                .limiter
                .try_acquire(AUDIT_ENTRIES, since_epoch(event.at))
        {
            return true;
        }

        let denial = format!("{} {} {}", event.user, event.action, event.result);
        let is_known = self.suppressed.contains_key(&denial) || self.suppressed.len() < COUNTED_MAX;
        *self
            .suppressed
            .entry(if is_known { denial } else { OTHERS.to_owned() })
            .or_default() += 1;
        self.last = Some(event.clone());

        false
    }

    /// The summary of suppressed denials, once the quota allows another entry.
    pub fn take_summary(&mut self, now: Timestamp) -> Option<AuditEvent> {
        if self.last.is_none() || !self.limiter.try_acquire(AUDIT_ENTRIES, since_epoch(now)) {
            return None;
        }

        let after = json!({"denials": mem::take(&mut self.suppressed)});
        self.last.take().map(|last| AuditEvent {
            at: now,
            // It counts the denials in all scopes.
            scope: Scope::PLATFORM,
            after,
            ..last
        })
    }

    /// True if the quota is unused and can be dropped.
    pub fn is_idle(&self, now: Timestamp) -> bool {
        self.last.is_none() && self.limiter.is_idle(since_epoch(now))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::audit::AuthMethod;

    fn denial(user: &str, action: Action, at: Timestamp) -> AuditEvent {
        AuditEvent {
            at,
            user: user.to_owned(),
            via: AuthMethod::Session,
            from: "127.0.0.1".to_owned(),
            action: action.to_string(),
            object: "units/unit-1".to_owned(),
            scope: Scope::PLATFORM,
            before: Value::Null,
            after: Value::Null,
            approval: None,
            result: "identity.forbidden".to_owned(),
        }
    }

    #[test]
    fn denial_flood_is_summarized() {
        let mut quota = AuditQuota::default();
        let mut individual = 0;
        let mut summaries = 0;
        let mut summary = 0;
        let mut summarize = |quota: &mut AuditQuota, now: Timestamp| {
            let Some(event) = quota.take_summary(now) else {
                return;
            };

            summaries += 1;
            summary += event.after["denials"]
                .as_object()
                .unwrap()
                .values()
                .filter_map(Value::as_u64)
                .sum::<u64>();
        };

        let seconds = 24 * 60 * 60;
        for second in 0..seconds {
            let now = Timestamp::from_second(second).unwrap();
            for action in [Action::AuditRead, Action::UsersRead] {
                individual += u64::from(quota.record_denial(&denial("li", action, now)));
            }
            if second % 60 == 59 {
                summarize(&mut quota, now);
            }
        }

        summarize(&mut quota, Timestamp::from_second(seconds + 60).unwrap());
        assert_eq!(
            individual + summary,
            2 * 24 * 60 * 60,
            "every denial is counted"
        );
        assert!(
            individual + summaries < 2_000,
            "{individual} and {summaries} entries"
        );
    }

    #[test]
    fn throttles_changes_and_refunds() {
        let mut quota = AuditQuota::default();
        let now = Timestamp::UNIX_EPOCH;
        let taken = (0..1_000)
            .filter(|_| quota.try_acquire(now).is_ok())
            .count();
        assert_eq!(taken, 500);
        assert_eq!(quota.try_acquire(now), Err(SignedDuration::from_mins(1)));

        quota.refund();
        assert_eq!(quota.try_acquire(now), Ok(()));
        assert!(!quota.record_denial(&denial("li", Action::AuditRead, now)));
        assert!(quota.take_summary(now).is_none() && !quota.is_idle(now));

        let later = now + SignedDuration::from_mins(1);
        assert_eq!(
            quota.take_summary(later).unwrap().after,
            json!({"denials": {"li audit.read identity.forbidden": 1}})
        );
        assert!(
            quota
                .take_summary(later + SignedDuration::from_hours(1))
                .is_none(),
            "the summary is emitted once"
        );
    }

    #[test]
    fn failed_logins_share_one_quota() {
        let mut quota = AuditQuota::default();
        let now = Timestamp::UNIX_EPOCH;
        let failed = |index: u32| denial(&format!("name-{index}"), Action::SessionsCreate, now);
        assert_eq!(quota_key(&failed(1)), quota_key(&failed(2)));
        assert_eq!(quota_key(&denial("li", Action::AuditRead, now)), "li");
        assert_eq!(
            (0..10_000)
                .filter(|index| quota.record_denial(&failed(*index)))
                .count(),
            500
        );

        let summary = quota
            .take_summary(now + SignedDuration::from_mins(1))
            .unwrap();
        let counts = summary.after["denials"].as_object().unwrap();
        assert_eq!(
            (counts.len(), &counts[OTHERS]),
            (COUNTED_MAX + 1, &json!(9_500 - COUNTED_MAX))
        );
    }
}
