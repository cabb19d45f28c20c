//! The running PostgreSQL server of a replica: its start and stop, and the observation of its state and health.

mod certificate;
pub(crate) mod changes;
mod health;
pub(crate) mod lifecycle;
pub(crate) mod observe;
pub(crate) mod postmaster;
