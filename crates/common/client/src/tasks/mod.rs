//! A host's side of the task protocol: runs each assigned task once, and reports its outcome until it is acknowledged.
//!
//! What a task does is up to an [`Executor`]. The agent and the fake host of the tests each have their own.

mod reporter;
mod runner;

pub use reporter::WorkReporter;
pub use runner::{Executor, TaskError, TaskHandle, TaskRunner};
