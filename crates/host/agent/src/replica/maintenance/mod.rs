//! Maintenance of a replica beside its failover state machine: parameters, backups, copies, slot transfers and the control plane's jobs.

mod commands;
mod feeds;
mod import;
mod jobs;
mod last_wal;
mod move_preparation;
mod options;
mod periodic;
mod space;
mod state;
mod transfer;

pub(crate) use state::Maintenance;
