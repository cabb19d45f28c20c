//! Both sides of an application's hooks: the programs that generate load, check data and decode lost writes.
//!
//! A hook written in Rust uses the [`protocol`], its [`environment`] and the workload [`journal`]. Drills and the command line
//! start hooks with [`Hook`]. This crate is separate from the SDK, so that an application's server does not compile the
//! control API's client and resource kinds. See `docs/applications/hooks.md`.

mod control;
pub mod environment;
mod hook;
pub mod journal;
pub mod losses;
pub mod protocol;
mod remote;
pub mod summary;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod write_gap;

pub use control::connect;
pub use hook::{Hook, smoke_test};
