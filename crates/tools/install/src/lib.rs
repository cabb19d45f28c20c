//! Installs a platform from its manifest: `init` and `join` on each host, the supervisor that runs them on one machine
//! (`dujiang up`), and the restore and recovery of the control store.

mod batch;
pub mod first_user;
pub mod host;
mod identities;
pub mod initial_keys;
pub mod manifest;
mod merge;
pub mod processes;
mod purge;
pub mod readiness;
mod reporter;
pub mod store;
pub mod supervisor;

pub use batch::validate_batch;
pub use purge::{purge, purge_encrypted};
pub use reporter::Reporter;
