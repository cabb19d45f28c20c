//! Runs a host's share of application instances as Pods of its data center's cluster.
//!
//! Each host has its own Deployments and credentials, so rollouts, routing and revocation work as they do for processes.

mod cluster;
mod command;
mod containers;
mod garbage;
mod logs;
mod manifests;
mod number_grants;
mod numbers;
mod pods;
mod probes;
mod reconciler;
mod refusals;
mod stateful;
mod watcher;
mod workload;

pub use command::{CommandError, CommandPod};
pub use manifests::DesiredState;
pub use pods::SingletonPod;
pub use reconciler::KubernetesRuntime;
pub use workload::{IDENTITY_FILE, KEYRING_FILE, SingletonProcess, UNITS_FILE, Workload};
