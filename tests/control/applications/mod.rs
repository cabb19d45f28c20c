//! The applications service: processes, secrets and hostnames.

mod certificates;
mod domains;
mod durability;
mod traffic_policies;
pub(crate) mod workflows;
