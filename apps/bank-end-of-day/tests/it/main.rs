//! Integration tests of `dujiang-bank-end-of-day`.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod day;
mod deposits;
mod loans;
mod receivables;
mod simulation;
mod time_deposits;
