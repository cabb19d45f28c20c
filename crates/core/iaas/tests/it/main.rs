//! Tests of admission, flow policy, metering and rating against an in-memory inventory.

#![allow(clippy::unwrap_used, reason = "test helpers fail by panicking")]

mod admission;
mod backups;
mod billing;
mod fixture;
mod flows;
