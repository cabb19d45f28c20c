//! Integration tests of the telemetry collector with real Prometheus and Alertmanager processes.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod collectors;
mod external;
mod fixture;
mod full_disk;
mod receivers;
mod retention;
mod rules;
