//! The host agent: watches its host's assignment, runs the databases, processes and tasks in it, and reports their state.
//!
//! [`run`] starts the agent, and [`join()`] enrolls a new host.

mod agent;
mod assignment;
mod control_plane;
pub mod diagnosis;
mod drill;
pub mod encryption;
mod error;
mod etcd_admin;
pub mod etcd_member;
#[cfg(test)]
mod fixtures;
mod host;
mod instances;
mod keys;
mod metrics;
mod object_store;
mod options;
mod process_set;
mod purge;
mod replica;
mod report;
mod runners;
mod server;
mod shared;
mod singleton;
mod tasks;
pub mod volume;

pub use agent::run;
pub use error::AgentError;
pub use etcd_admin::{ConnectEtcd, EtcdAdmin};
pub use etcd_member as member;
pub use host::versions::run_selected_version;
pub use keys::join::{JoinError, join};
pub use options::{IdentityDir, MemberOptions, Options};
