//! The applications service: processes, secrets and hostnames.

mod certificates;
mod domains;
mod durability;
pub(crate) mod workflows;
