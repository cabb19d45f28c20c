//! A fake host: an agent and a gateway that speak the real protocol, over models that complete every step at once.
//!
//! The fake host runs tasks with the real agent's task runner. [`conformance`] checks that fake and real hosts behave
//! the same.

mod application;
mod cache;
pub mod conformance;
mod content;
mod database;
mod drill;
mod host;
mod injected_bug;
mod member;
mod next_build;
mod replica;
mod restore;
mod storage;
mod world;

pub use content::{Content, Row};
pub use host::{FakeHost, HostOptions};
pub use injected_bug::InjectedBug;
pub use next_build::NEXT_BUILD;
pub use replica::replica_report;
pub use world::{Database, SESSION_PID, Snapshot, VERSIONS, World, WorldState};
