//! Disaster recovery drills for any application: inject a fault under load, measure the outage, verify the data and submit evidence.
//!
//! Load generation and verification are hooks that the application declares; see [`protocol`].

mod checker;
mod context;
mod crash;
pub mod environment;
mod evidence;
pub mod faults;
pub mod health;
mod hook;
pub mod journal;
pub mod lock;
pub mod losses;
mod moves;
mod operation;
mod outage;
pub mod plan;
pub mod protocol;
pub mod readiness;
mod recorder;
mod region;
mod remote;
mod report;
mod runner;
mod scenario;
pub mod summary;
pub mod violations;
mod workflow;
pub mod write_gap;

pub use checker::check;
pub use dujiang_agent::processes;
pub use dujiang_install::Failure;
pub use evidence::export_report;
pub use hook::smoke_test;
pub use operation::{execute, request_and_run};
pub use report::Report;
pub use runner::run_requested;
pub use scenario::{LoadSpec, Options, Scenario};
pub use workflow::run;
