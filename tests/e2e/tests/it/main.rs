//! End-to-end tests of the platform.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod platform;
