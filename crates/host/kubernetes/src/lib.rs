//! Runs a host's share of application instances as Pods of its data center's cluster.
//!
//! Each host has its own Deployments and credentials, so rollouts, routing and revocation work as they do for processes.

mod cluster;
mod command;
mod logs;
mod manifests;
mod pods;
mod reconciler;
mod watcher;

pub use command::{CommandError, CommandPod};
pub use manifests::{DesiredState, IDENTITY_FILE, KEYRING_FILE, UNITS_FILE, Workload};
pub use reconciler::KubernetesRuntime;
