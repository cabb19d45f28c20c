//! Deterministic simulation testing of `dujiang-unit`.
//!
//! Three data centers with agents, guards, databases and gateways, a control plane and clients run in virtual
//! time. A seed determines all network, disk, clock and process faults. Decisions come from the production
//! state machine; only its IO and PostgreSQL are modelled. Invariants are checked against global state after
//! every event.
//!
//! [`transfer`] is a separate, coarser model of two units, in which a failover is one event.
//!
//! [`history`] checks the transactions that clients of a real platform have recorded. Like the simulator, it does no I/O and is
//! bound by the CPU, so this crate is optimized in every profile.

pub mod actions;
pub mod client;
pub mod control;
pub mod database;
pub mod event;
pub mod faults;
pub mod gateway;
pub mod history;
pub mod host;
pub mod invariants;
pub mod liveness;
pub mod network;
mod options;
pub mod parts;
pub mod postgres;
pub mod process;
pub mod replication;
pub mod run;
pub mod state;
pub mod topology;
pub mod trace;
pub mod transfer;
pub mod world;

pub use options::{InjectedBug, Options, Scenario};
pub use run::{Outcome, run, run_many};
