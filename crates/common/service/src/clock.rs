//! The monotonic clock for leases.

use nix::time::{ClockId, clock_gettime};

/// Milliseconds on `CLOCK_BOOTTIME`, which advances during suspend and ignores wall-clock changes.
pub fn boottime_ms() -> u64 {
    let now =
        clock_gettime(ClockId::CLOCK_BOOTTIME).expect("CLOCK_BOOTTIME exists since Linux 2.6.39");
    let seconds = u64::try_from(now.tv_sec()).unwrap_or_default();
    let nanos = u64::try_from(now.tv_nsec()).unwrap_or_default();
    seconds * 1000 + nanos / 1_000_000
}
