//! A complete platform on one machine: its manifest, data directory and process supervisor (`dujiang up`),
//! offline maintenance of its control store, and the installation of the same manifest on real hosts.

mod batch;
pub mod data_dir;
mod duration;
pub mod evidence_key;
mod failure;
pub mod host;
mod identities;
pub mod manifest;
mod os_user;
pub mod processes;
pub mod store;
pub mod supervisor;

pub use batch::validate_batch;
pub use data_dir::{DataDir, RunState, VERSION, operator_file};
pub use duration::{DurationError, parse_duration};
pub use failure::Failure;
pub use os_user::current_user;
