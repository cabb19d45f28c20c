//! The installation of hosts: `dujiang init` on the first, `dujiang join` on each other, and the agent service of both.

mod agent;
mod config;
mod etcd_admin;
mod init;
mod join;
mod service;
mod token;

pub use agent::run_agent;
pub use config::HostConfig;
pub use init::{apply, init};
pub use join::join;
pub use service::{Service, ServiceManager};
pub use token::create_token;
