//! Runs untrusted programs with their own user, file system view, network namespace and cgroup.
//!
//! The process that creates a [`Sandbox`] is its supervisor, and stays outside. The program has only a loopback interface,
//! on which the supervisor provides whatever it may reach.

mod bandwidth;
pub mod broker;
mod bubblewrap;
mod budget;
mod cgroup;
mod disk;
mod egress;
mod fuse;
mod host_files;
mod launcher;
mod network;
mod policy;
mod seccomp;
mod spec;
mod volume;
mod written;

pub use bandwidth::check_disk_weights;
pub use budget::Budget;
pub use cgroup::Cgroup;
pub use disk::Eviction;
pub use fuse::pass_fuse_device;
pub use host_files::is_visible;
pub use launcher::{Sandbox, Support};
pub use network::{DUMMY_ADDRESS, Network};
pub use policy::{read_isolation, read_policy};
pub use spec::{APP_DIR, EPHEMERAL_STORAGE_MIB, Limits, Mount, NetworkMode, Spec};
pub use written::read_written_files;
