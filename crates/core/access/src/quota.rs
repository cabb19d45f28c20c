//! Quotas of audit entries, so that one user cannot flood the log and evict the entries of others.
//!
//! A user of the platform has a quota, and the members of a tenant share one. Changes over the quota are throttled. Denials
//! over the quota are counted, and summarized in one entry.
//!
//! An attacker must gain nothing by exhausting a quota:
//!
//! * Changes and denials are counted separately, so denied requests block no change.
//! * Each account has a reserve for signing in and for disabling users, which no other account can use up.
//! * A summary names every authenticated user whose denials it counts.
//!
//! A wrong password or code for an existing account is not subject to a quota at all, because the lockout limits such guesses.

use std::collections::BTreeMap;
use std::mem;

use dujiang_api::net::rate_limit::{RateLimiter, since_epoch};
use dujiang_types::{Code, Scope};
use jiff::{SignedDuration, Timestamp};
use serde_json::json;

use crate::Action;
use crate::audit::AuditEvent;
use crate::limits::{AUDIT_ENTRIES, RESERVED_AUDIT_ENTRIES};
use crate::member::quota_holder;

/// The maximum number of distinct combinations of user, action and error code that one summary of denied requests
/// lists. Further denials are counted as `others`.
const COUNTED_MAX: usize = 100;
/// The key under which a summary of denied requests counts the denials that no longer fit in its list.
const OTHERS: &str = "others";

/// Whether a change may use the account's reserve of audit entries when the normal quota is exhausted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Urgency {
    /// An ordinary change, which may not use the account's reserve. When the audit quota is exhausted, the change is
    /// refused until the quota refills.
    Routine,
    /// A change that a user needs in order to stop an attack, such as signing in, revoking a token or disabling a user.
    /// When the audit quota is exhausted, the change may use the account's reserve of audit entries.
    Urgent,
}

/// The allowance that paid for an audit entry, so that an unused entry can be refunded to the same allowance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Charge {
    /// The quota of the user, or of the user's tenant.
    Quota,
    /// The entry was charged to the account's own reserve for urgent changes, because the normal quota was exhausted.
    Reserve,
}

/// The audit quotas of all users on one server.
#[derive(Debug, Default)]
pub struct AuditQuotas {
    /// The quotas for changes, keyed by [`quota_holder`].
    changes: BTreeMap<String, RateLimiter>,
    /// Each account's reserve for urgent changes, keyed by user name.
    reserves: BTreeMap<String, RateLimiter>,
    denials: BTreeMap<Source, Denials>,
}

/// A group of senders whose denied requests count against one shared quota of audit log entries.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    /// Failed logins that prove nothing about the sender, who can invent any number of names.
    Anonymous,
    /// Failed logins as one user, by a sender who has that user's password or OIDC identity.
    SignIn(String),
    /// Denied requests other than logins, from one [`quota_holder`]: a user of the platform, or all members of a
    /// tenant.
    Holder(String),
}

impl Source {
    fn of(event: &AuditEvent) -> Self {
        let anonymous = [Code::InvalidCredentials, Code::SessionLocked];
        if event.action != Action::SessionsCreate.as_str() {
            Self::Holder(quota_holder(&event.user).to_owned())
        } else if anonymous.iter().any(|code| code.as_str() == event.result) {
            Self::Anonymous
        } else {
            Self::SignIn(event.user.clone())
        }
    }
}

/// The quota of one source of denials, and the denials that have exceeded it.
#[derive(Debug, Default)]
struct Denials {
    limiter: RateLimiter,
    /// The denied requests that got no audit entry of their own since the last summary, counted by user, action and
    /// error code.
    suppressed: BTreeMap<String, u64>,
    /// The most recent denial that got no audit entry of its own. The next summary is built from this event.
    last: Option<AuditEvent>,
}

impl Denials {
    /// Returns one audit event that summarizes the denials that exceeded the quota, and clears their counts. `None` if
    /// there are no such denials, or if the quota does not allow another entry yet.
    fn take_summary(&mut self, now: Timestamp) -> Option<AuditEvent> {
        if self.last.is_none() || !self.limiter.try_acquire(AUDIT_ENTRIES, since_epoch(now)) {
            return None;
        }

        let after = json!({"denials": mem::take(&mut self.suppressed)});
        self.last.take().map(|last| AuditEvent {
            at: now,
            // A summary counts denials from all scopes, so only the platform's auditors may read it.
            scope: Scope::PLATFORM,
            after,
            ..last
        })
    }
}

impl AuditQuotas {
    /// Reserves one audit entry for a change. If the quota is exhausted, the error is the time until an entry is
    /// available again.
    pub fn try_acquire(
        &mut self,
        event: &AuditEvent,
        urgency: Urgency,
    ) -> Result<Charge, SignedDuration> {
        let now = since_epoch(event.at);
        let holder = quota_holder(&event.user).to_owned();
        let quota = self.changes.entry(holder).or_default();
        let Some(wait) = quota.retry_after(AUDIT_ENTRIES, now) else {
            quota.try_acquire(AUDIT_ENTRIES, now);
            return Ok(Charge::Quota);
        };

        if urgency == Urgency::Urgent {
            let reserve = self.reserves.entry(event.user.clone()).or_default();
            if reserve.try_acquire(RESERVED_AUDIT_ENTRIES, now) {
                return Ok(Charge::Reserve);
            }
        }

        Err(wait.try_into().unwrap_or(SignedDuration::MAX))
    }

    /// Gives back an audit entry that `user` reserved and did not use.
    pub fn refund(&mut self, user: &str, charge: Charge) {
        let (limiter, rate) = match charge {
            Charge::Quota => (self.changes.get_mut(quota_holder(user)), AUDIT_ENTRIES),
            Charge::Reserve => (self.reserves.get_mut(user), RESERVED_AUDIT_ENTRIES),
        };
        if let Some(limiter) = limiter {
            limiter.refund(rate);
        }
    }

    /// Charges a denied request to its sender's audit quota. Returns `true` if the caller should write an audit entry
    /// for the denial, and `false` if the denial was only counted for a later summary.
    pub fn record_denial(&mut self, event: &AuditEvent) -> bool {
        let source = Source::of(event);
        let is_anonymous = source == Source::Anonymous;
        let denials = self.denials.entry(source).or_default();
        let now = since_epoch(event.at);
        if denials.last.is_none() && denials.limiter.try_acquire(AUDIT_ENTRIES, now) {
            return true;
        }

        let denial = format!("{} {} {}", event.user, event.action, event.result);
        let suppressed = &mut denials.suppressed;
        let key = if suppressed.contains_key(&denial) || suppressed.len() < COUNTED_MAX {
            denial
        } else if is_anonymous {
            OTHERS.to_owned()
        } else {
            format!("{} {OTHERS}", event.user)
        };
        *suppressed.entry(key).or_default() += 1;
        denials.last = Some(event.clone());

        false
    }

    /// Returns the audit events that summarize denials beyond a quota, for each sender whose quota allows an entry
    /// again. Clears the summarized counts, and forgets the quotas that are unused.
    pub fn take_summaries(&mut self, now: Timestamp) -> Vec<AuditEvent> {
        let due = self
            .denials
            .values_mut()
            .filter_map(|denials| denials.take_summary(now))
            .collect();

        let now = since_epoch(now);
        self.changes.retain(|_, limiter| !limiter.is_idle(now));
        self.reserves.retain(|_, limiter| !limiter.is_idle(now));
        self.denials
            .retain(|_, denials| denials.last.is_some() || !denials.limiter.is_idle(now));

        due
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::audit::{AuthMethod, DONE};

    const NOW: Timestamp = Timestamp::UNIX_EPOCH;

    fn event(user: &str, action: Action, result: &str) -> AuditEvent {
        AuditEvent {
            at: NOW,
            user: user.to_owned(),
            via: AuthMethod::Session,
            from: "127.0.0.1".to_owned(),
            action: action.to_string(),
            object: "units/unit-1".to_owned(),
            scope: Scope::PLATFORM,
            before: Value::Null,
            after: Value::Null,
            approval: None,
            result: result.to_owned(),
        }
    }

    fn denial(user: &str, action: Action) -> AuditEvent {
        event(user, action, Code::Forbidden.as_str())
    }

    /// How many of 1,000 changes the quotas admit.
    fn admitted(quotas: &mut AuditQuotas, user: &str, urgency: Urgency) -> usize {
        let change = event(user, Action::MembersWrite, DONE);
        let mut count = 0;
        for _ in 0..1_000 {
            if quotas.try_acquire(&change, urgency).is_ok() {
                count += 1;
            }
        }
        count
    }

    /// The counts of the only summary that is due after a minute.
    fn summarized(quotas: &mut AuditQuotas) -> Value {
        let summaries = quotas.take_summaries(NOW + SignedDuration::from_mins(1));
        assert_eq!(summaries.len(), 1);
        summaries[0].after["denials"].clone()
    }

    #[test]
    fn denial_flood_is_summarized() {
        let mut quotas = AuditQuotas::default();
        let mut individual = 0;
        let mut summaries = Vec::new();

        let seconds = 24 * 60 * 60;
        for second in 0..seconds {
            let at = Timestamp::from_second(second).unwrap();
            for action in [Action::AuditRead, Action::UsersRead] {
                let denial = AuditEvent {
                    at,
                    ..denial("li", action)
                };
                individual += u64::from(quotas.record_denial(&denial));
            }
            if second % 60 == 59 {
                summaries.extend(quotas.take_summaries(at));
            }
        }
        summaries.extend(quotas.take_summaries(Timestamp::from_second(seconds + 60).unwrap()));

        let counted: u64 = summaries
            .iter()
            .flat_map(|summary| summary.after["denials"].as_object().unwrap().values())
            .filter_map(Value::as_u64)
            .sum();
        assert_eq!(individual + counted, 2 * 24 * 60 * 60);
        assert!(individual + (summaries.len() as u64) < 2_000);
    }

    #[test]
    fn throttles_changes_and_refunds() {
        let mut quotas = AuditQuotas::default();
        let change = event("li", Action::ResourcesWrite, DONE);
        assert_eq!(admitted(&mut quotas, "li", Urgency::Routine), 500);
        assert_eq!(
            quotas.try_acquire(&change, Urgency::Routine),
            Err(SignedDuration::from_mins(1))
        );

        quotas.refund("li", Charge::Quota);
        assert_eq!(admitted(&mut quotas, "li", Urgency::Routine), 1);

        assert_eq!(admitted(&mut quotas, "li", Urgency::Urgent), 50);
        quotas.refund("li", Charge::Reserve);
        assert_eq!(admitted(&mut quotas, "li", Urgency::Routine), 0);
        assert_eq!(admitted(&mut quotas, "li", Urgency::Urgent), 1);
    }

    #[test]
    fn member_cannot_lock_out_its_administrator() {
        let mut quotas = AuditQuotas::default();
        for _ in 0..1_000 {
            quotas.record_denial(&denial("zhao@emei", Action::AuditRead));
        }

        // The denials have left the tenant's 500 changes, which the member uses up together with its own reserve.
        assert_eq!(admitted(&mut quotas, "zhao@emei", Urgency::Urgent), 550);
        assert_eq!(admitted(&mut quotas, "li@emei", Urgency::Routine), 0);
        assert_eq!(admitted(&mut quotas, "li@emei", Urgency::Urgent), 50);
    }

    #[test]
    fn summary_names_every_member() {
        let mut quotas = AuditQuotas::default();
        for number in 0..1_000 {
            let code = format!("code-{number}");
            quotas.record_denial(&event("zhao@emei", Action::AuditRead, &code));
        }

        assert!(!quotas.record_denial(&denial("wu@emei", Action::UsersRead)));
        assert_eq!(summarized(&mut quotas)["wu@emei others"], 1);
        let later = NOW + SignedDuration::from_hours(1);
        assert_eq!(quotas.take_summaries(later), []);
    }

    #[test]
    fn invented_names_share_one_quota() {
        let mut quotas = AuditQuotas::default();
        let failed = |name: &str, code: Code| event(name, Action::SessionsCreate, code.as_str());
        let individual = (0..10_000)
            .map(|number| failed(&format!("name-{number}"), Code::InvalidCredentials))
            .filter(|event| quotas.record_denial(event))
            .count();
        assert_eq!(individual, 500);

        let stolen_password = failed("li", Code::CodeRequired);
        assert!(quotas.record_denial(&stolen_password));

        let counts = summarized(&mut quotas);
        assert_eq!(counts.as_object().unwrap().len(), COUNTED_MAX + 1);
        assert_eq!(counts[OTHERS], 9_500 - COUNTED_MAX);
    }
}
