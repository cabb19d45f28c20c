//! Runs untrusted programs with their own user, file system view, network namespace and cgroup.
//!
//! The process that creates a [`Sandbox`] is its supervisor, and stays outside. The program's network leads nowhere,
//! and the supervisor provides on its loopback interface whatever the program may reach.

mod bandwidth;
pub mod broker;
mod bubblewrap;
mod budget;
mod cgroup;
mod disk;
mod egress;
mod fuse;
mod host_files;
mod image;
mod launcher;
mod layout;
mod mount_namespace;
mod network;
mod open_guard;
mod policy;
mod refusals;
mod release_errors;
mod root;
mod seccomp;
mod spec;
mod volume;

pub use bandwidth::check_disk_weights;
pub use budget::Budget;
pub use cgroup::Cgroup;
pub use disk::Eviction;
pub use fuse::pass_fuse_device;
pub use host_files::is_visible;
pub use image::enter_image;
pub use launcher::{Entry, Sandbox, Support};
pub use network::Network;
pub use policy::{read_isolation, read_policy};
pub use refusals::read_refused_writes;
pub use spec::{
    APP_DIR, Backing, EPHEMERAL_STORAGE_MIB, ImageRoot, Limits, Machine, Mount, NetworkMode,
    ReadOnlyRoot, Spec, WritablePath,
};
