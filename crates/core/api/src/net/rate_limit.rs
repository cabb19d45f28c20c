//! Rate limiting with the generic cell rate algorithm (GCRA, ITU-T I.371), which is equivalent to a token bucket.
//!
//! `now` is the time since any origin that is fixed for the limiter's lifetime.

use std::time::Duration;

/// The parameters of a rate limit: how many events may occur at once, and the sustained interval between events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rate {
    burst: u32,
    interval: Duration,
}

impl Rate {
    /// Allows `burst` events at once, then one per `interval`.
    pub const fn new(burst: u32, interval: Duration) -> Self {
        Self { burst, interval }
    }

    /// Allows `count` events per second, with a burst of one second's events.
    pub fn per_second(count: u32) -> Self {
        Self::new(count, Duration::from_secs(1) / count.max(1))
    }
}

/// Converts a wall-clock time to the duration since the Unix epoch, which a rate limiter takes as its `now` argument.
/// An earlier time gives zero.
pub fn since_epoch(at: jiff::Timestamp) -> Duration {
    at.as_duration().try_into().unwrap_or_default()
}

/// The state of one rate-limited key. Limiters are ordered from least to most used.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct RateLimiter {
    /// The time, on the caller's clock, at which the limiter again allows a full burst of events. Each counted event
    /// moves this time forward by the rate's interval.
    idle_at: Duration,
}

impl RateLimiter {
    /// Counts one event and returns `true` if `rate` allows the event at `now`. Otherwise returns `false`, and does not
    /// count the event.
    pub fn try_acquire(&mut self, rate: Rate, now: Duration) -> bool {
        let allowed = self.retry_after(rate, now).is_none();
        if allowed {
            self.idle_at = self.idle_at.max(now) + rate.interval;
        }
        allowed
    }

    /// Reverses one successful [`Self::try_acquire`], so that the event no longer counts toward the rate limit.
    pub fn refund(&mut self, rate: Rate) {
        self.idle_at = self.idle_at.saturating_sub(rate.interval);
    }

    /// Time until the next event is allowed; `None` if it is allowed now.
    pub fn retry_after(self, rate: Rate, now: Duration) -> Option<Duration> {
        let backlog = self.idle_at.saturating_sub(now) + rate.interval;
        backlog
            .checked_sub(rate.interval * rate.burst)
            .filter(|wait| !wait.is_zero())
    }

    /// True if the full burst is available, so that the limiter can be dropped.
    pub fn is_idle(self, now: Duration) -> bool {
        self.idle_at <= now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_burst_then_sustained_rate() {
        let ms = Duration::from_millis;
        let rate = Rate::new(200, ms(50));
        let mut limiter = RateLimiter::default();
        let allowed = |limiter: &mut RateLimiter, at| {
            let mut count = 0_usize;
            for _ in 0..1_000 {
                if limiter.try_acquire(rate, ms(at)) {
                    count += 1;
                }
            }
            count
        };
        assert_eq!(allowed(&mut limiter, 1_000), 200);
        assert_eq!(allowed(&mut limiter, 1_049), 0);
        assert_eq!(limiter.retry_after(rate, ms(1_049)), Some(ms(1)));
        assert_eq!(allowed(&mut limiter, 2_000), 20);
        assert!(!limiter.is_idle(ms(11_999)) && limiter.is_idle(ms(12_000)));

        limiter.refund(rate);
        assert_eq!(allowed(&mut limiter, 2_000), 1);
        assert_eq!(allowed(&mut limiter, 60_000), 200);
    }
}
