//! Rate limits for users of the control API.

use std::time::Duration;

use dujiang_api::net::rate_limit::Rate;

/// The rate limit for one user's requests: a burst of 200, enough for several console page loads, then 20 per second.
pub const REQUESTS: Rate = Rate::new(200, Duration::from_millis(50));
/// The rate limit for the requests of all users of one tenant together: a burst of 1,000, then 50 per second.
pub const TENANT_REQUESTS: Rate = Rate::new(1_000, Duration::from_millis(20));
/// The rate limit for failed logins from one client address: a burst of 20, then one every 10 seconds. The allowance
/// refills quickly, because many users can share an address.
pub const LOGIN_FAILURES: Rate = Rate::new(20, Duration::from_secs(10));
/// The rate limit for the audit entries that one user or tenant causes: a burst of 500, then one per minute. Changes
/// and denied requests are counted separately.
pub const AUDIT_ENTRIES: Rate = Rate::new(500, Duration::from_secs(60));
/// A reserve of audit entries with which an account can still sign in and disable users after [`AUDIT_ENTRIES`] is used
/// up. The rate is low, because a tenant can have 200 accounts.
pub const RESERVED_AUDIT_ENTRIES: Rate = Rate::new(50, Duration::from_secs(600));
