//! Runs the host's PostgreSQL replicas.
//!
//! Each replica has a [`driver`], which decides its role, and [`maintenance`] for all other work. The rest of the agent
//! sees a replica through its [`handle`].

mod actions;
pub(crate) mod driver;
pub(crate) mod handle;
pub(crate) mod maintenance;
