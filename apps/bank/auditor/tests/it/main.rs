//! Integration tests of the auditor.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod clearing;
mod corrections;
mod fees;
mod fixtures;
mod mutations;
