//! Installation on real hosts: `dujiang init` on the first, `dujiang join` on each other, and the agent service of both.

mod config;
mod init;
mod join;
mod membership;

pub use config::{HostConfig, Service, control_files, run_agent};
pub use init::init;
pub use join::join;
