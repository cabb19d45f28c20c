//! Integration tests of `dujiang-bank-domain`.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod controls;
mod end_of_day;
mod general_ledger;
mod messages;
mod parties;
mod rules;
