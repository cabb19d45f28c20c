//! Tests of the checker of strict serializability.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod anomalies;
mod executors;
