//! Integration tests of `dujiang-bank-messages`.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod refused;
mod round_trips;
