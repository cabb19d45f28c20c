//! Seeded sequences of operations on an application's databases, checked against a record of acknowledged writes.
//!
//! [`run_sequence`] draws steps from a seed, and an [`Operator`] performs them through the API of a real control plane. The
//! hosts are fake in `tests/control`, and real in `tests/lab`. Every violation is a panic.

mod fake_workload;
mod generator;
mod operator;
mod oracle;
mod runner;
mod seeds;
mod step;
mod workload;

pub use operator::{Deployment, Operator, block_on};
pub use runner::{Coverage, run_sequence};
pub use seeds::{fresh_seeds, run_seeds};
pub use step::{Fault, RestorePoint, SLOTS, Step, Write};
pub use workload::{UnitData, Workload};
