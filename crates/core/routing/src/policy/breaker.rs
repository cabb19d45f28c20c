//! A circuit breaker over a sliding time window.

use std::collections::VecDeque;
use std::time::Duration;

use dujiang_api::traffic::policy::CircuitBreakerSpec;

/// The requests that have ended within one second.
#[derive(Debug)]
struct Bucket {
    second: u64,
    requests: u64,
    failures: u64,
}

#[derive(Debug)]
pub(super) struct Breaker {
    spec: CircuitBreakerSpec,
    window: VecDeque<Bucket>,
    /// When the next trial request is admitted; `None` while the breaker is closed.
    trial_at: Option<Duration>,
    /// The number of times that the breaker has opened or closed. A request that was admitted in an earlier generation
    /// says nothing about the present, so a late success cannot close the breaker.
    generation: u64,
}

impl Breaker {
    /// Creates a closed breaker, which ignores the requests that its `predecessor` has admitted.
    pub(super) fn new(spec: CircuitBreakerSpec, predecessor: Option<&Self>) -> Self {
        Self {
            spec,
            window: VecDeque::new(),
            trial_at: None,
            generation: predecessor.map_or(0, |breaker| breaker.generation + 1),
        }
    }

    pub(super) fn is_open(&self) -> bool {
        self.trial_at.is_some()
    }

    /// The time until the breaker admits a request; `None` if the breaker admits a request now.
    pub(super) fn retry_after(&self, now: Duration) -> Option<Duration> {
        self.trial_at?
            .checked_sub(now)
            .filter(|wait| !wait.is_zero())
    }

    /// Notes an admitted request, and returns the generation for [`Self::record`].
    pub(super) fn admit(&mut self, now: Duration) -> u64 {
        // The next trial is scheduled now, because this trial may never report a result.
        if self.is_open() {
            self.schedule_trial(now);
        }
        self.generation
    }

    pub(super) fn record(&mut self, generation: u64, has_failed: bool, now: Duration) {
        if generation != self.generation {
            return;
        }

        if self.is_open() {
            if has_failed {
                self.schedule_trial(now);
            } else {
                *self = Self::new(self.spec, Some(self));
            }
            return;
        }

        self.count(has_failed, now.as_secs());
        if has_failed && self.is_over_threshold() {
            self.generation += 1;
            self.schedule_trial(now);
        }
    }

    fn schedule_trial(&mut self, now: Duration) {
        self.trial_at = Some(now + Duration::from_secs(self.spec.open_s.into()));
    }

    fn count(&mut self, has_failed: bool, second: u64) {
        let failures = u64::from(has_failed);
        match self.window.back_mut() {
            Some(bucket) if bucket.second >= second => {
                bucket.requests += 1;
                bucket.failures += failures;
            }
            _ => {
                let window_s = u64::from(self.spec.window_s);
                self.window
                    .retain(|bucket| bucket.second + window_s > second);
                self.window.push_back(Bucket {
                    second,
                    requests: 1,
                    failures,
                });
            }
        }
    }

    fn is_over_threshold(&self) -> bool {
        let requests: u64 = self.window.iter().map(|bucket| bucket.requests).sum();
        let failures: u64 = self.window.iter().map(|bucket| bucket.failures).sum();

        requests >= u64::from(self.spec.minimum_requests)
            && failures * 100 >= requests * u64::from(self.spec.failure_percent)
    }
}
