//! Integration tests of `dujiang-history`.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod anomalies;
mod executors;
