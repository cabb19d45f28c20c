//! Limits how many payees one customer can look up, because account numbers are consecutive and names can be guessed.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher as _, RandomState};
use std::time::{Duration, Instant};

/// How many different pairs of an account and a name a customer can look up in one period, at one instance.
pub(super) const LOOKUPS_MAX: usize = 30;
const PERIOD: Duration = Duration::from_secs(3_600);

/// The lookups of the current period, as hashes by customer.
#[derive(Default)]
pub(super) struct PayeeLookups {
    since: Option<Instant>,
    hasher: RandomState,
    by_customer: HashMap<String, HashSet<u64>>,
}

impl PayeeLookups {
    /// Counts a lookup, and returns false if it exceeds the limit. A repeated lookup reveals nothing new, and is free.
    pub(super) fn admit(
        &mut self,
        customer: &str,
        lookup: (&str, Option<&str>),
        now: Instant,
    ) -> bool {
        if self
            .since
            .is_none_or(|since| now.duration_since(since) >= PERIOD)
        {
            self.since = Some(now);
            self.by_customer = HashMap::new();
        }

        let hash = self.hasher.hash_one(lookup);
        let made = self.by_customer.entry(customer.to_owned()).or_default();
        if made.len() < LOOKUPS_MAX {
            made.insert(hash);
        }
        made.contains(&hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_is_for_one_customer_and_one_hour() {
        let mut lookups = PayeeLookups::default();
        let start = Instant::now();
        for account in 0..LOOKUPS_MAX {
            assert!(lookups.admit("li", (&account.to_string(), None), start));
        }

        assert!(!lookups.admit("li", ("0", Some("Wang")), start + PERIOD / 2));
        assert!(lookups.admit("li", ("0", None), start));
        assert!(lookups.admit("gu", ("0", Some("Wang")), start));
        assert!(lookups.admit("li", ("0", Some("Wang")), start + PERIOD));
    }
}
