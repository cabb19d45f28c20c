//! Offline replacement of the control store: restore from a backup, and recovery from the last etcd member.

mod authn;
mod etcd;
pub mod recovery;
mod replace;

pub use authn::authenticate;
pub(crate) use etcd::etcdctl;
pub(crate) use replace::resume;
pub use replace::{Replacement, restore};
