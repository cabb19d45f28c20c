//! Integration tests of `dujiang-store`.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

mod conformance;
mod etcd;
mod fenced;
mod mtls;
mod redb;
mod resources;
mod restored;
mod suite;
