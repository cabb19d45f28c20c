//! Rate limits for users of the control API.

use std::time::Duration;

use dujiang_api::rate_limit::Rate;

/// Requests per user: several console page loads at once, then 20 per second.
pub const REQUESTS: Rate = Rate::new(200, Duration::from_millis(50));
/// Requests of all users of one tenant together: five users' bursts, then 50 per second.
pub const TENANT_REQUESTS: Rate = Rate::new(1_000, Duration::from_millis(20));
/// Failed logins per client address. Recovers within seconds, because many users can share an address.
pub const LOGIN_FAILURES: Rate = Rate::new(20, Duration::from_secs(10));
/// Audit entries for the changes of one user or tenant, and separately for their denials.
pub const AUDIT_ENTRIES: Rate = Rate::new(500, Duration::from_secs(60));
/// Further audit entries with which one account can still sign in and disable users. The rate is low, because a tenant can
/// have 200 accounts.
pub const RESERVED_AUDIT_ENTRIES: Rate = Rate::new(50, Duration::from_secs(600));
