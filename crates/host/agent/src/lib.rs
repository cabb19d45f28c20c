//! The host agent: watches its host's assignment, runs the databases, processes and tasks in it, and reports their state.
//!
//! [`run`] starts the agent, and [`join()`] enrolls a new host.

mod actions;
mod agent;
mod application_files;
mod builds;
mod cache;
mod cache_backup;
mod cache_file;
mod certificates;
mod commands;
pub mod diagnosis;
mod discovery;
mod download;
mod dumps;
pub mod encryption;
mod endpoint;
mod error;
mod etcd_admin;
mod executor;
mod faults;
mod file_quota;
#[cfg(test)]
mod fixtures;
mod handle;
mod host_addresses;
mod host_key;
mod host_stats;
mod instances;
mod join;
mod jwks;
mod key_delivery;
mod keyring;
mod loaded_keys;
mod losses;
mod maintenance;
pub mod member;
mod member_tasks;
mod metrics;
mod options;
mod outages;
mod preflight;
mod purge;
mod reporter;
mod reserve;
mod resync;
mod runners;
mod runtime;
mod server;
mod shared;
mod singleton_leases;
mod state_dir;
mod storage;
mod supervised;
mod task;
mod trust;
mod units_file;
mod upgrade;
mod versions;
pub mod volume;

pub use agent::run;
pub use error::AgentError;
pub use etcd_admin::{ConnectEtcd, EtcdAdmin};
pub use join::{JoinError, join};
pub use options::{IdentityDir, MemberOptions, Options};
pub use versions::run_selected_version;
