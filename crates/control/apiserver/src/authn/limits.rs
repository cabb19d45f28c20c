//! Per-server rate limits: login failures by client address, against password spraying, and requests by user.
//!
//! Many users may share one address behind a proxy, so an address is throttled for seconds only.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Mutex;

use dujiang_access::limits::{LOGIN_FAILURES, REQUESTS};
use dujiang_api::net::rate_limit::{RateLimiter, since_epoch};
use dujiang_service::lock;
use jiff::{SignedDuration, Timestamp};

/// The maximum number of client addresses whose login failures are tracked. At the limit, the address with the fewest
/// failures is evicted.
const ADDRESSES_MAX: usize = 10_000;
/// The number of users with a request rate limiter at which the limiters of idle users are evicted.
const USERS_MAX: usize = 1_000;

#[derive(Debug, Default)]
pub(crate) struct Limits {
    failures: Mutex<BTreeMap<IpAddr, RateLimiter>>,
    requests: Mutex<BTreeMap<String, RateLimiter>>,
}

/// Maps every loopback address to 127.0.0.1. A local process can choose any loopback address, so all loopback addresses
/// must share one login limit.
fn normalize(from: IpAddr) -> IpAddr {
    if from.is_loopback() {
        Ipv4Addr::LOCALHOST.into()
    } else {
        from
    }
}

impl Limits {
    /// Returns how long a client at this address must wait before the next login attempt, or `None` if the address is
    /// not throttled.
    pub(crate) fn login_retry_after(&self, from: IpAddr, now: Timestamp) -> Option<SignedDuration> {
        lock(&self.failures)
            .get(&normalize(from))?
            .retry_after(LOGIN_FAILURES, since_epoch(now))?
            .try_into()
            .ok()
    }

    pub(crate) fn record_login_failure(&self, from: IpAddr, now: Timestamp) {
        let mut failures = lock(&self.failures);
        let from = normalize(from);
        if failures.len() >= ADDRESSES_MAX
            && !failures.contains_key(&from)
            && let Some((&least, _)) = failures.iter().min_by_key(|(_, limiter)| **limiter)
        {
            failures.remove(&least);
        }

        failures
            .entry(from)
            .or_default()
            .try_acquire(LOGIN_FAILURES, since_epoch(now));
    }

    pub(crate) fn allow_request(&self, user: &str, now: Timestamp) -> bool {
        let mut requests = lock(&self.requests);
        let now = since_epoch(now);
        if requests.len() >= USERS_MAX {
            requests.retain(|_, limiter| !limiter.is_idle(now));
        }

        requests
            .entry(user.to_owned())
            .or_default()
            .try_acquire(REQUESTS, now)
    }
}
