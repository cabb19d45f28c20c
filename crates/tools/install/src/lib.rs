//! Installs a platform from its manifest: `init` and `join` on each host, the supervisor that runs them on one machine
//! (`dujiang up`), and the recovery of the control store.

mod batch;
pub mod data_dir;
mod duration;
mod failure;
pub mod first_user;
pub mod host;
mod identities;
pub mod initial_keys;
pub mod manifest;
mod merge;
mod os_user;
pub mod processes;
pub mod readiness;
mod reporter;
pub mod store;
pub mod supervisor;

pub use batch::validate_batch;
pub use data_dir::{DataDir, RunState, VERSION, operator_file};
pub use duration::{DurationError, parse_duration};
pub use failure::Failure;
pub use os_user::current_user;
pub use reporter::Reporter;
