//! Replaces the control store without a control plane: restores a backup, or recovers from a surviving etcd member.
//!
//! Both create an etcd cluster of one member in a new store generation. The agents of the other members notice the new
//! generation, and join that cluster.

mod access;
mod authn;
mod control_host;
mod etcd;
mod records;
pub mod recovery;
mod restore;
mod secrets;

pub use authn::authenticate;
pub use control_host::ControlHost;
pub use records::Replacement;
pub use restore::{RestoreOptions, reinstall, restore};
