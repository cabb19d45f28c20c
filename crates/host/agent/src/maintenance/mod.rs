//! Maintenance of a replica beside its failover state machine: parameters, backups, copies and the control plane's jobs.

mod commands;
mod jobs;
mod state;
mod tasks;

pub(crate) use state::Maintenance;
