//! Replaces the control store without a control plane: restores a backup, or recovers the last etcd member.
//!
//! Both create a cluster of one member in a new generation. The other members' agents notice that, and join it.

mod authn;
mod control_host;
mod etcd;
mod records;
pub mod recovery;
mod restore;

pub use authn::authenticate;
pub use control_host::ControlHost;
pub use records::Replacement;
pub use restore::{RestoreOptions, reinstall, restore};
