//! The applications service: processes, secrets and hostnames.

mod domains;
mod durability;
pub(crate) mod workflows;
