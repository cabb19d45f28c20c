//! The test harness, which runs a real control plane without real hosts or engines.
//!
//! A test starts a [`server::TestServer`], which has every service and a real store. The test then adds the fakes that
//! it needs, such as [`fake_hosts`] or [`fake_incus`], and acts through the API: as an operator with a certificate, or
//! as a user with a [`browser::Browser`]. The tests themselves are in `tests/control`.
//!
//! Every helper reports a failure by panicking.

#![allow(clippy::unwrap_used, reason = "these are the assertions of tests")]

pub mod approvals;
pub mod browser;
pub mod fake_hosts;
pub mod fake_incus;
pub mod fake_migration;
pub mod fleet;
pub mod host_model;
pub mod recording_store;
pub mod sequences;
pub mod server;
pub mod sse;
pub mod tenants;
