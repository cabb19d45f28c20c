//! The read lease, which keeps a replaced primary from answering with stale data.
//!
//! A primary whose standbys have detached cannot commit, but can still answer reads. A database's client therefore passes
//! a result on only if the sync set has confirmed a commit that the client began less than [`DURATION_MS`] ago. An election
//! waits that long after the standbys have detached.
//!
//! For example, a sidecar begins an empty commit at 10:00:00.000, which guiyang-1 confirms. The sidecar may pass reads on
//! until 10:00:00.300. guiyang-1 detaches at 10:00:00.100, so no new primary exists before 10:00:00.400.

/// How long a confirmed commit vouches for its primary, from the time at which the client sent the commit.
pub const DURATION_MS: u64 = 300;
/// The prefix of the logical message in a transaction that does nothing but renew a lease.
pub const MESSAGE_PREFIX: &str = "dujiang.lease";
/// The first character of the argument of `dujiang.replicated_snapshot`, if the caller minds the lease itself.
pub const HOLDER_MARK: char = '+';

/// The statement that makes an otherwise empty transaction write a commit record.
pub fn renewal_sql() -> String {
    format!("SELECT pg_catalog.pg_logical_emit_message(true, '{MESSAGE_PREFIX}', '')")
}

/// One process's lease on one primary. Times are milliseconds of a monotonic clock.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ReadLease {
    until_ms: u64,
    next_renewal_ms: u64,
}

impl ReadLease {
    /// Whether no other primary can have committed before `time_ms`.
    pub fn covers(self, time_ms: u64) -> bool {
        time_ms < self.until_ms
    }

    /// Whether the caller should begin a renewal. One caller in each half of a lease's duration gets true, so under load
    /// the lease never runs out, and nobody else waits.
    pub fn claim_renewal(&mut self, now_ms: u64) -> bool {
        let is_due = now_ms >= self.next_renewal_ms;
        if is_due {
            self.next_renewal_ms = now_ms + DURATION_MS / 2;
        }
        is_due
    }

    /// Extends the lease after the sync set has confirmed a commit that was sent at `sent_ms`.
    pub fn renew(&mut self, sent_ms: u64) {
        self.until_ms = self.until_ms.max(sent_ms + DURATION_MS);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_counts_from_the_latest_sent_commit() {
        let mut lease = ReadLease::default();
        assert!(!lease.covers(0));

        lease.renew(1_000);
        lease.renew(900);
        assert!(lease.covers(1_299) && !lease.covers(1_300));
    }

    #[test]
    fn one_caller_renews_in_each_half() {
        let mut lease = ReadLease::default();
        let claims = [1_000, 1_001, 1_149, 1_150].map(|now_ms| lease.claim_renewal(now_ms));
        assert_eq!(claims, [true, false, false, true]);
    }
}
