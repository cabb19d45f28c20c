//! Account lockout with exponential backoff after failed logins.

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

/// How long a user name is locked when repeated failed logins first cause a lockout. The duration doubles with each
/// further failure.
const LOCKOUT_MIN: SignedDuration = SignedDuration::from_secs(15);
/// The longest lockout. This duration allows about 100 guesses per day, and keeps an attacker from locking an account
/// permanently.
const LOCKOUT_MAX: SignedDuration = SignedDuration::from_mins(15);
/// The time without a failed login after which an account's count of failures starts again at zero.
const RESET_AFTER: SignedDuration = SignedDuration::from_hours(24);

/// The number of consecutive failed logins that cause no lockout. The next failure locks the account.
const FREE_ATTEMPTS: u32 = 4;

/// The number of consecutive failed logins for one user name, and the time of the last failure. They determine how long
/// the name is locked.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoginFailures {
    /// The number of consecutive failed logins, which determines the length of the lockout.
    pub count: u32,
    /// The time of the last failed login, from which a lockout is measured; `None` if no login has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last: Option<Timestamp>,
}

impl LoginFailures {
    /// Returns the count after one more failed login at `now`. If the previous failure is at least 24 hours old, the
    /// count starts again at one.
    #[must_use]
    pub fn with_failure(self, now: Timestamp) -> Self {
        let count = if self.is_expired(now) { 0 } else { self.count };
        Self {
            count: count.saturating_add(1),
            last: Some(now),
        }
    }

    /// End of the lockout; `None` if a login may be attempted.
    pub fn locked_until(self, now: Timestamp) -> Option<Timestamp> {
        let beyond = self.count.checked_sub(FREE_ATTEMPTS)?.checked_sub(1)?;
        let doubled = 2_i32
            .checked_pow(beyond)
            .and_then(|times| LOCKOUT_MIN.checked_mul(times));
        let until = self.last? + doubled.unwrap_or(LOCKOUT_MAX).min(LOCKOUT_MAX);
        (now < until).then_some(until)
    }

    /// True if the failed logins no longer count toward a lockout, because the last failure is at least 24 hours old,
    /// or there was none.
    pub fn is_expired(self, now: Timestamp) -> bool {
        self.last.is_none_or(|last| last + RESET_AFTER <= now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lockout_grows_and_expires() {
        let mut now = Timestamp::UNIX_EPOCH;
        let mut failures = LoginFailures::default();
        let mut waits = Vec::new();
        for _ in 0..FREE_ATTEMPTS + 9 {
            assert_eq!(failures.locked_until(now), None);
            failures = failures.with_failure(now);
            let until = failures.locked_until(now).unwrap_or(now);
            waits.push(until.duration_since(now).as_secs());
            now = until;
        }

        assert_eq!(
            waits,
            [0, 0, 0, 0, 15, 30, 60, 120, 240, 480, 900, 900, 900]
        );

        let tomorrow = now + RESET_AFTER;
        assert!(failures.is_expired(tomorrow));
        assert_eq!(failures.with_failure(tomorrow).count, 1);
        assert_eq!(
            LoginFailures {
                count: u32::MAX,
                last: Some(now)
            }
            .with_failure(now)
            .count,
            u32::MAX
        );
    }
}
