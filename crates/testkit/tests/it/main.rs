//! Integration tests of `dujiang-testkit`.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod platform;
mod scratch;
mod verify;
