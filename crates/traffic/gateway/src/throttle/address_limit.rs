//! The rate limit for anonymous requests that no traffic policy limits.
//!
//! The limit is per client address and application. A limit for the whole application would let one client use up the
//! allowance of all customers.

use std::hash::{BuildHasher as _, RandomState};
use std::net::IpAddr;
use std::sync::Mutex;
use std::time::Instant;

use dujiang_api::net::rate_limit::{Rate, RateLimiter};
use dujiang_service::lock;

/// The number of limiters, which bounds the memory. The keys that have the same hash share one limiter.
const LIMITERS: u16 = u16::MAX;

/// The limiters of all client addresses, which the worker threads share.
#[derive(Debug)]
pub(crate) struct AddressLimits {
    /// The hash is keyed at random, so that a client cannot choose whose limiter it shares.
    hasher: RandomState,
    limiters: Vec<Mutex<RateLimiter>>,
    origin: Instant,
}

impl Default for AddressLimits {
    fn default() -> Self {
        Self {
            hasher: RandomState::new(),
            limiters: (0..LIMITERS).map(|_| Mutex::default()).collect(),
            origin: Instant::now(),
        }
    }
}

impl AddressLimits {
    /// Counts a request from `address`, and returns whether the request is within the limit. The host's own programs,
    /// such as a load generator, have no limit.
    pub(crate) fn admit(
        &self,
        application: &str,
        address: IpAddr,
        per_second: u32,
        now: Instant,
    ) -> bool {
        // One subscriber has a whole /64 network of IPv6.
        let client = match address.to_canonical() {
            address if address.is_loopback() => return true,
            IpAddr::V4(address) => (4, u128::from(address.to_bits())),
            IpAddr::V6(address) => (6, address.to_bits() >> 64),
        };

        let index = self.hasher.hash_one((application, client)) % u64::from(LIMITERS);
        let limiter = &self.limiters[usize::try_from(index).unwrap_or_default()];
        lock(limiter).try_acquire(
            Rate::per_second(per_second),
            now.saturating_duration_since(self.origin),
        )
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn one_client_does_not_use_up_the_limit_of_others() {
        let limits = AddressLimits::default();
        let now = Instant::now();
        let admit = |application: &str, address: &str, at| {
            limits.admit(application, address.parse().unwrap(), 1, at)
        };

        assert!(admit("shop", "2001:db8::1", now));
        assert!(!admit("shop", "2001:db8::2", now));
        // Two keys can share a limiter by chance, so each check has a second key.
        assert!(admit("shop", "203.0.113.7", now) || admit("shop", "203.0.113.8", now));
        assert!(admit("blog", "2001:db8::1", now) || admit("wiki", "2001:db8::1", now));
        assert!(admit("shop", "127.0.0.1", now) && admit("shop", "127.0.0.1", now));
        assert!(admit("shop", "2001:db8::2", now + Duration::from_secs(1)));
    }
}
