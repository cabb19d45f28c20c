//! The applications service: processes, secrets and hostnames.

mod certificates;
mod change_feeds;
mod domains;
mod durability;
mod instance_faults;
mod plain_secrets;
mod traffic_policies;
pub(crate) mod workflows;
