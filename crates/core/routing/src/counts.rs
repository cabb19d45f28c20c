//! The latency buckets of gateways, and the counts of direct calls that sidecars contribute to them.

use std::time::Duration;

use dujiang_types::UnitId;
use serde::{Deserialize, Serialize};

/// The upper bounds, in seconds, of the histogram buckets in which the latencies of requests are counted.
pub const LATENCY_BOUNDS: [f64; 16] = [
    0.000_25,
    0.000_5,
    0.001,
    0.002_5,
    0.005,
    0.01,
    0.025,
    0.05,
    0.1,
    0.25,
    0.5,
    1.0,
    2.5,
    5.0,
    10.0,
    f64::INFINITY,
];

/// The index of the first of [`LATENCY_BOUNDS`] that a duration does not exceed.
pub fn latency_bucket(duration: Duration) -> usize {
    let seconds = duration.as_secs_f64();
    LATENCY_BOUNDS
        .iter()
        .position(|bound| seconds <= *bound)
        .unwrap_or_default()
}

/// The counts of the direct calls from one caller to one unit, since the gateway's last readiness probe. A sidecar
/// answers that probe with a list of these counts.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct CallCounts {
    /// The calling application.
    pub caller: String,
    /// The callee's unit that served the calls; `None` for calls that belong to no unit.
    pub unit: Option<UnitId>,
    /// The number of responses in each status class, from 1xx to 5xx.
    pub responses: [u64; 5],
    /// The number of responses in each latency bucket; see [`latency_bucket`].
    pub latency: [u64; LATENCY_BOUNDS.len()],
    /// The sum of the latencies of all counted calls.
    pub duration: Duration,
}

impl CallCounts {
    /// Adds one response to these counts, by its status class and its latency.
    pub fn record(&mut self, status: u16, duration: Duration) {
        self.responses[usize::from(status / 100).clamp(1, 5) - 1] += 1;
        self.latency[latency_bucket(duration)] += 1;
        self.duration += duration;
    }
}
