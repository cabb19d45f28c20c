//! Seeded sequences of operations on an application's databases, checked against a record of acknowledged writes.
//!
//! [`run_sequence`] drives a [`Platform`]: either an [`Operator`], who uses the API of a real control plane over fake or real
//! hosts, or a [`Simulation`], which is fast enough for thousands of seeds. Every violation is a panic.

#![expect(clippy::unwrap_used, reason = "these are the assertions of tests")]

mod fake_workload;
mod generator;
mod operator;
mod oracle;
mod platform;
mod runner;
mod seeds;
mod simulation;
mod step;

pub use operator::{Deployment, Operator, block_on};
pub use platform::{Platform, Refusal, UnitData, Workload};
pub use runner::{Coverage, run_sequence};
pub use seeds::run_seeds;
pub use simulation::{InjectedBug, Simulation};
pub use step::{Fault, RestorePoint, SLOTS, Step, Write};
