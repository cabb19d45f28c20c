//! The leases that let only one host run an application's singletons and mount its volume.

pub(crate) mod leases;
pub(crate) mod promises;
pub(crate) mod state_dir;
