//! End-to-end tests of the platform, and tests of the list-append application that some of them run.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod lists;
mod platform;
