//! Tests of the control plane, over real HTTP and a real store. Each service has a module.
//!
//! All modules form one test binary, because each further binary would compile the harness's futures and link the whole
//! control plane again. To run the tests of one service: `cargo test --workspace --test control billing::`.

#![allow(clippy::unwrap_used, reason = "test helpers fail by panicking")]

mod apiserver;
mod applications;
mod archive;
mod billing;
mod cloud;
mod console;
mod databases;
mod delivery;
mod failover;
mod hosts;
mod services;
mod waves;
mod workflows;
