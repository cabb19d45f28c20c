//! Disaster recovery drills for any application: inject a fault under load, measure the outage, verify the data and submit evidence.
//!
//! Load generation and verification are hooks that the application declares; see [`dujiang_hooks::protocol`].

mod checker;
mod context;
mod crash;
mod evidence;
pub mod faults;
pub mod health;
mod injector;
pub mod lock;
mod moves;
mod operation;
mod outage;
pub mod plan;
pub mod readiness;
mod recorder;
mod region;
mod report;
mod runner;
mod scenario;
pub mod violations;
mod workflow;

pub use checker::check;
pub use evidence::export_report;
pub use operation::{execute, request_and_run};
pub use report::Report;
pub use runner::run_requested;
pub use scenario::{LoadSpec, Options, Scenario};
pub use workflow::run;
