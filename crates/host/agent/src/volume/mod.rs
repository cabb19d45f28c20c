//! Mounts an application's replicated volume from the object store (ADR 0149).
//!
//! Each mount lives in a mount namespace of its own, which the application's sidecars enter. The kernel therefore
//! removes the mount together with its processes, and no command on the host can traverse a tenant's files by accident.

mod copy;
mod fuse;
mod restic;
mod server;

pub(crate) use copy::run_task;
pub use copy::{ENV_JOB, run_job};
pub(crate) use fuse::MountSource;
pub(crate) use server::MountStatus;
pub use server::{MountSettings, serve};
