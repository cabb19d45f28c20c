//! Integration tests of `dujiang-bank-controls`.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod limits;
mod tampering;
