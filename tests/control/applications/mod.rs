//! The applications service: processes, secrets and hostnames.

mod domains;
pub(crate) mod workflows;
