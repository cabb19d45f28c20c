//! Integration tests of `dujiang-bank-parties`.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod relations;
mod states;
