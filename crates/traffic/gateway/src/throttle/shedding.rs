//! Load shedding: limits a unit's concurrent requests while it has a standing queue.
//!
//! By Little's law, a unit responds within [`LATENCY_TARGET`] if it has no more requests in flight than it completes in
//! that time. For example, a unit that completes 1,000 requests a second meets a target of 500 ms with up to 500
//! requests in flight.
//!
//! A burst, such as the requests that were held during a move, drains by itself and is not limited. A unit that
//! completes nothing is not limited either, because its requests are held and retried.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use dujiang_service::lock;

const WINDOW: Duration = Duration::from_secs(1);
/// The length at which a measurement window shows that the overload is over. A window ends only with the next request,
/// so a window this long means that requests have paused.
const WINDOW_STALE: Duration = Duration::from_secs(3);
const LATENCY_TARGET: Duration = Duration::from_millis(500);
/// The overload score at which a unit's concurrency limit takes effect, and requests start to be rejected. Each
/// one-second window in which requests queue up adds one to the score, and each calm window subtracts one.
const WINDOWS_BEFORE_LIMIT: u32 = 3;
/// The highest overload score. Because it exceeds `WINDOWS_BEFORE_LIMIT`, the limit stays in force for several calm
/// windows after a sustained overload, and does not oscillate.
const WINDOWS_MAX: u32 = 8;
/// The lowest limit on a unit's concurrent requests that load shedding sets, per thread. It is high enough to fill
/// batches, and to keep a few slow requests from looking like a queue.
const LIMIT_MIN: u64 = 64;

/// Protects one unit from overload on one worker thread. While the unit's requests keep queueing up, it limits their
/// concurrency to what the unit can complete within the latency target, and rejects the rest.
#[derive(Debug, Default)]
pub(crate) struct LoadShedder(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    in_flight: u64,
    limit: Option<u64>,
    saturated_windows: u32,
    window: Option<Window>,
}

#[derive(Debug)]
struct Window {
    start: Instant,
    completed: u32,
    /// The sum of the latencies of the requests that completed in this measurement window, from which the load shedder
    /// sees whether requests queue up.
    latency: Duration,
    peak_in_flight: u64,
    has_rejected: bool,
}

/// The load shedder's permission for one request, which counts toward the unit's concurrency limit until the permit is
/// dropped.
pub(crate) struct Permit {
    state: Arc<Mutex<State>>,
    admitted: Instant,
}

impl LoadShedder {
    /// Admits a request to the unit, and returns a permit that counts it as in flight until dropped. Returns `None` if
    /// the unit is overloaded and at its concurrency limit, so that the request must be rejected.
    pub(crate) fn admit(&self, now: Instant) -> Option<Permit> {
        let state = &mut *lock(&self.0);
        if let Some(window) = state.window.take_if(|window| now - window.start >= WINDOW) {
            state.evaluate(&window, now - window.start);
        }

        let new = Window {
            start: now,
            completed: 0,
            latency: Duration::ZERO,
            peak_in_flight: 0,
            has_rejected: false,
        };
        let window = state.window.get_or_insert(new);
        if state.limit.is_some_and(|limit| state.in_flight >= limit) {
            window.has_rejected = true;
            return None;
        }

        state.in_flight += 1;
        window.peak_in_flight = window.peak_in_flight.max(state.in_flight);
        Some(Permit {
            state: Arc::clone(&self.0),
            admitted: now,
        })
    }
}

impl State {
    fn evaluate(&mut self, window: &Window, elapsed: Duration) {
        let capacity =
            u128::from(window.completed) * LATENCY_TARGET.as_micros() / elapsed.as_micros();
        let capacity = u64::try_from(capacity).unwrap_or(u64::MAX).max(LIMIT_MIN);
        let is_queueing =
            window.latency > LATENCY_TARGET * window.completed && window.peak_in_flight > capacity;
        self.saturated_windows = match self.saturated_windows {
            _ if window.completed == 0 || elapsed > WINDOW_STALE => 0,
            count if window.has_rejected || is_queueing => (count + 1).min(WINDOWS_MAX),
            count => count.saturating_sub(1),
        };
        self.limit = (self.saturated_windows >= WINDOWS_BEFORE_LIMIT).then_some(capacity);
    }
}

impl Permit {
    /// Counts the request as completed and records its latency, from which the load shedder estimates the unit's
    /// capacity. A permit that is only dropped, as for a cancelled request, does not count as completed.
    pub(crate) fn complete(self, now: Instant) {
        if let Some(window) = &mut lock(&self.state).window {
            window.completed += 1;
            window.latency += now - self.admitted;
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        lock(&self.state).in_flight -= 1;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// Runs phases of (seconds, arrivals, completions), both per 10 ms. Returns each phase's rejections and final queue length.
    fn simulate(phases: &[(u32, usize, usize)]) -> Vec<(usize, usize)> {
        let shedder = LoadShedder::default();
        let mut now = Instant::now();
        let mut queue = VecDeque::new();
        let run = |&(seconds, arrivals, completions): &(u32, usize, usize)| {
            let mut rejected = 0;
            for _ in 0..seconds * 100 {
                now += Duration::from_millis(10);
                let before = queue.len();
                queue.extend((0..arrivals).filter_map(|_| shedder.admit(now)));
                rejected += before + arrivals - queue.len();
                queue
                    .drain(..completions.min(queue.len()))
                    .for_each(|permit| permit.complete(now));
            }

            (rejected, queue.len())
        };

        phases.iter().map(run).collect()
    }

    #[test]
    fn bounds_a_standing_queue_until_the_overload_ends() {
        let results = simulate(&[(5, 9, 10), (30, 20, 10), (5, 9, 10), (5, 9, 10)]);
        assert_eq!([results[0], results[3]], [(0, 0); 2]);
        assert!(
            results[1].0 > 29_000 && (400..=500).contains(&results[1].1),
            "{results:?}"
        );
    }

    #[test]
    fn limits_a_queue_that_drains_in_large_batches() {
        let shedder = LoadShedder::default();
        let mut now = Instant::now();
        let mut queue = Vec::<Permit>::new();
        let mut rejected = 0;
        for tick in 0..500 {
            now += Duration::from_millis(10);
            if tick % 100 == 90 {
                queue.drain(..).for_each(|permit| permit.complete(now));
            }
            let before = queue.len();
            queue.extend((before..1_000).filter_map(|_| shedder.admit(now)));
            rejected += 1_000 - queue.len();
        }

        assert!(
            rejected > 0 && queue.len() <= 500,
            "{rejected} {}",
            queue.len()
        );
    }

    #[test]
    fn forgets_an_overload_while_idle() {
        let results = simulate(&[(10, 20, 10), (5, 0, 10), (1, 100, 100)]);
        assert!(results[0].0 > 0);
        assert_eq!(results[2], (0, 0));
    }

    #[test]
    fn rejects_nothing_during_or_after_a_pause() {
        let results = simulate(&[(2, 5, 10), (4, 5, 0), (5, 5, 15)]);
        assert_eq!(results, [(0, 0), (0, 2_000), (0, 0)]);
    }
}
