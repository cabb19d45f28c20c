//! Integration tests of `dujiang-bank-rules`.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod audit;
mod china;
mod floating;
mod loans;
mod products;
