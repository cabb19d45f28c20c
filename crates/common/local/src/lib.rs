//! A platform as seen from one of its machines: the data directory, the running processes and the operating system user.
//!
//! The agent, the installer, drills and the command line share this view without depending on each other.

pub mod data_dir;
mod losses;
pub mod os_user;
pub mod processes;

pub use data_dir::{DataDir, RunState, VERSION, operator_file};
pub use losses::loss_manifests;
pub use os_user::current_user;
