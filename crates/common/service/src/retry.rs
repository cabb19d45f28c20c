//! Repeats an attempt until it succeeds, or polls until a condition holds.
//!
//! A [`Retry`] says how long to pause and when to give up. The first attempt is always made, without a pause.

use std::time::Duration;

use tokio::time::{Instant, sleep};

/// The pauses between attempts, and the limits of the attempts. Without a limit, the attempts never end.
///
/// Times count from the creation of the value. A limit never interrupts an attempt.
#[derive(Debug, Clone)]
#[must_use]
pub struct Retry {
    pauses: Pauses,
    started: Instant,
    limit: Option<Duration>,
    attempts_left: Option<u32>,
}

#[derive(Debug, Clone)]
enum Pauses {
    Doubling {
        next: Duration,
        max: Duration,
    },
    Proportional {
        divisor: u32,
        min: Duration,
        max: Duration,
    },
}

impl Retry {
    fn new(pauses: Pauses) -> Self {
        Self {
            pauses,
            started: Instant::now(),
            limit: None,
            attempts_left: None,
        }
    }

    /// Always pauses for the same time.
    pub fn every(pause: Duration) -> Self {
        Self::doubling(pause, pause)
    }

    /// Pauses for `first`, and then twice as long each time, up to `max`.
    pub fn doubling(first: Duration, max: Duration) -> Self {
        Self::new(Pauses::Doubling { next: first, max })
    }

    /// Pauses for the elapsed time divided by `divisor`, but for at least `min` and at most `max`. A short wait thus
    /// ends promptly, and a long wait needs few attempts.
    pub fn proportional(divisor: u32, min: Duration, max: Duration) -> Self {
        Self::new(Pauses::Proportional { divisor, min, max })
    }

    /// Gives up after the first attempt that ends when `limit` has passed.
    pub fn within(mut self, limit: Duration) -> Self {
        self.limit = Some(limit);
        self
    }

    /// Gives up after `count` attempts, including the first attempt.
    pub fn attempts(mut self, count: u32) -> Self {
        self.attempts_left = Some(count);
        self
    }

    /// Counts a failed attempt. Returns the pause before the next attempt, or `None` if a limit is reached.
    fn next_pause(&mut self, elapsed: Duration) -> Option<Duration> {
        self.attempts_left = self.attempts_left.map(|left| left.saturating_sub(1));
        if self.attempts_left == Some(0) || self.limit.is_some_and(|limit| elapsed >= limit) {
            return None;
        }

        Some(match &mut self.pauses {
            Pauses::Doubling { next, max } => {
                let pause = *next;
                *next = pause.saturating_mul(2).min(*max);
                pause
            }
            Pauses::Proportional { divisor, min, max } => (elapsed / *divisor).clamp(*min, *max),
        })
    }

    /// Pauses after a failed attempt, and returns true. Returns false at once if a limit is reached. For a loop whose
    /// attempts change local variables, or that has several exits.
    pub async fn pause(&mut self) -> bool {
        let Some(pause) = self.next_pause(self.started.elapsed()) else {
            return false;
        };

        sleep(pause).await;
        true
    }

    /// Like [`Self::pause`], but blocks the thread.
    pub fn pause_blocking(&mut self) -> bool {
        let pause = self.next_pause(self.started.elapsed());
        pause.map(std::thread::sleep).is_some()
    }

    /// Repeats `attempt` while it fails with an error for which `is_transient` is true. Returns the last result.
    pub async fn run<T, E, F: Future<Output = Result<T, E>>>(
        mut self,
        mut attempt: impl FnMut() -> F,
        mut is_transient: impl FnMut(&E) -> bool,
    ) -> Result<T, E> {
        loop {
            let error = match attempt().await {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            if !is_transient(&error) || !self.pause().await {
                return Err(error);
            }
        }
    }

    /// Polls `condition` until it is true. Returns false if a limit is reached first. An error ends the polling.
    pub async fn until<E, F: Future<Output = Result<bool, E>>>(
        mut self,
        mut condition: impl FnMut() -> F,
    ) -> Result<bool, E> {
        while !condition().await? {
            if !self.pause().await {
                return Ok(false);
            }
        }

        Ok(true)
    }
}

/// Repeats `attempt` until it succeeds. Passes each error to `on_error`, and then pauses.
pub async fn forever<T, E, F: Future<Output = Result<T, E>>>(
    pause: Duration,
    mut attempt: impl FnMut() -> F,
    mut on_error: impl FnMut(E),
) -> T {
    loop {
        match attempt().await {
            Ok(value) => return value,
            Err(error) => on_error(error),
        }
        sleep(pause).await;
    }
}

/// Remembers the last error of a loop, so that the loop logs an error that repeats only once.
#[derive(Debug, Default)]
pub struct LastError(Option<String>);

impl LastError {
    /// Records an error, and returns whether the error differs from the previous error.
    pub fn is_new(&mut self, error: &str) -> bool {
        self.0.replace(error.to_owned()).as_deref() != Some(error)
    }

    /// Records a success, after which every error is new.
    pub fn clear(&mut self) {
        self.0 = None;
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// The pauses after attempts that end at the given times, until a limit is reached. All in milliseconds.
    fn pauses(mut retry: Retry, ends: &[u32]) -> Vec<u128> {
        let pauses = ends.iter().map_while(|end| retry.next_pause(MS * *end));
        pauses.map(|pause| pause.as_millis()).collect()
    }

    #[test]
    fn pauses_follow_the_schedule_until_a_limit() {
        let ends = [0, 40, 80, 400];
        assert_eq!(pauses(Retry::doubling(MS, 5 * MS), &ends), [1, 2, 4, 5]);
        assert_eq!(
            pauses(Retry::proportional(10, MS, 9 * MS), &ends),
            [1, 4, 8, 9]
        );
        assert_eq!(pauses(Retry::every(MS).attempts(4), &ends), [1, 1, 1]);
        assert_eq!(pauses(Retry::every(MS).within(80 * MS), &ends), [1, 1]);
    }

    #[tokio::test]
    async fn attempts_end_with_success_a_lasting_error_or_a_limit() {
        let retry = || Retry::every(MS).attempts(3);
        for (results, expected) in [
            ([Err(1), Ok(()), Err(3)], Ok(())),
            ([Err(1), Err(0), Ok(())], Err(0)),
            ([Err(1), Err(2), Err(3)], Err(3)),
        ] {
            let mut results = results.into_iter();
            let attempt = || ready(results.next().unwrap());
            assert_eq!(retry().run(attempt, |code| *code > 0).await, expected);
        }

        for result in [Ok(true), Ok(false), Err(())] {
            assert_eq!(retry().until(|| ready(result)).await, result);
        }
    }
}
