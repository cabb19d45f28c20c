//! Load shedding: limits a unit's concurrent requests while it has a standing queue.
//!
//! By Little's law, a unit responds within [`LATENCY_TARGET`] if it has no more requests in flight than it completes in that time.
//! A burst, such as the requests that were held during a move, drains by itself and is not limited. Neither is a unit that
//! completes nothing, whose requests the gateways retry.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use dujiang_service::lock;

const WINDOW: Duration = Duration::from_secs(1);
const LATENCY_TARGET: Duration = Duration::from_millis(500);
/// Consecutive windows with a standing queue before requests are rejected.
const WINDOWS_BEFORE_LIMIT: u32 = 3;
/// Enough to fill batches, and for a few slow requests not to look like a queue.
const LIMIT_MIN: u64 = 64;

/// The admission state of one unit.
#[derive(Debug, Default)]
pub(crate) struct Admission(Arc<Mutex<State>>);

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
    completed: u64,
    arrivals: u64,
    /// The sum of the requests in flight that each arrival found.
    in_flight_sum: u64,
    has_rejected: bool,
}

/// An admitted request, until it is dropped.
pub(crate) struct Permit(Arc<Mutex<State>>);

impl Admission {
    /// Returns `None` if the request must be rejected.
    pub(crate) fn admit(&self, now: Instant) -> Option<Permit> {
        let state = &mut *lock(&self.0);
        if let Some(window) = state.window.take_if(|window| now - window.start >= WINDOW) {
            let capacity =
                u128::from(window.completed) * LATENCY_TARGET.as_micros() / (now - window.start).as_micros();
            let capacity = u64::try_from(capacity).unwrap_or(u64::MAX).max(LIMIT_MIN);
            let is_saturated = window.completed > 0
                && (window.has_rejected || window.in_flight_sum / window.arrivals > capacity);
            state.saturated_windows =
                if is_saturated { state.saturated_windows.saturating_add(1) } else { 0 };
            state.limit = (state.saturated_windows >= WINDOWS_BEFORE_LIMIT).then_some(capacity);
        }
        let new = Window { start: now, completed: 0, arrivals: 0, in_flight_sum: 0, has_rejected: false };
        let window = state.window.get_or_insert(new);
        window.arrivals += 1;
        window.in_flight_sum += state.in_flight;
        if state.limit.is_some_and(|limit| state.in_flight >= limit) {
            window.has_rejected = true;
            return None;
        }
        state.in_flight += 1;
        Some(Permit(Arc::clone(&self.0)))
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let state = &mut *lock(&self.0);
        state.in_flight -= 1;
        if let Some(window) = &mut state.window {
            window.completed += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// Runs phases of (seconds, arrivals, completions), both per 10 ms. Returns each phase's rejections and final queue length.
    fn simulate(phases: &[(u32, usize, usize)]) -> Vec<(usize, usize)> {
        let (admission, mut now, mut queue) = (Admission::default(), Instant::now(), VecDeque::new());
        let run = |&(seconds, arrivals, completions): &(u32, usize, usize)| {
            let mut rejected = 0;
            for _ in 0..seconds * 100 {
                now += Duration::from_millis(10);
                let before = queue.len();
                queue.extend((0..arrivals).filter_map(|_| admission.admit(now)));
                rejected += before + arrivals - queue.len();
                queue.drain(..completions.min(queue.len()));
            }
            (rejected, queue.len())
        };
        phases.iter().map(run).collect()
    }

    #[test]
    fn bounds_a_standing_queue_until_the_overload_ends() {
        let results = simulate(&[(5, 9, 10), (30, 20, 10), (5, 9, 10), (5, 9, 10)]);
        assert_eq!([results[0], results[3]], [(0, 0); 2]);
        assert!(results[1].0 > 29_000 && (400..=500).contains(&results[1].1), "{results:?}");
    }

    #[test]
    fn limits_a_queue_that_drains_in_large_batches() {
        let (admission, mut now, mut queue) = (Admission::default(), Instant::now(), Vec::new());
        let mut rejected = 0;
        for tick in 0..600 {
            now += Duration::from_millis(10);
            if tick % 100 == 50 {
                queue.drain(..queue.len().min(1_000));
            }
            let before = queue.len();
            queue.extend((before..2_000).filter_map(|_| admission.admit(now)));
            rejected += 2_000 - queue.len();
        }
        assert!(rejected > 0 && queue.len() <= 500, "{rejected} {}", queue.len());
    }

    #[test]
    fn rejects_nothing_during_or_after_a_pause() {
        let results = simulate(&[(2, 5, 10), (4, 5, 0), (5, 5, 15)]);
        assert_eq!(results, [(0, 0), (0, 2_000), (0, 0)]);
    }
}
