//! Integration tests of `dujiang-unit`.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod agent;
mod controller;
