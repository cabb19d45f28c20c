//! Single-writer counters, which avoid locked instructions on the request path.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// A statistics counter that only one thread may change, and that any thread may read. With a single writer, updates
/// need no locked instructions.
#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, by: u64) {
        self.0.store(
            self.0.load(Ordering::Relaxed).wrapping_add(by),
            Ordering::Relaxed,
        );
    }

    pub(crate) fn sub(&self, by: u64) {
        self.0.store(
            self.0.load(Ordering::Relaxed).wrapping_sub(by),
            Ordering::Relaxed,
        );
    }

    pub(crate) fn set(&self, to: u64) {
        self.0.store(to, Ordering::Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Sets the counter to `to`, and returns its previous value. Only the counter's one writer may call this.
    pub(crate) fn replace(&self, to: u64) -> u64 {
        let before = self.get();
        self.set(to);
        before
    }
}

/// Converts a duration to whole microseconds, or to `u64::MAX` if it is too long.
pub(crate) fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
