//! Runs the host's application instances and caches, its gateways and its telemetry process.
//!
//! The [`reconciler`] derives the [`workloads`] from the assignment, and gives each workload to a [`runtime`].

pub(crate) mod cache;
mod command_numbers;
pub(crate) mod commands;
pub(crate) mod dependencies;
mod dmz_gateway;
mod kubernetes;
mod pod_leases;
pub(crate) mod processes;
pub(crate) mod reconciler;
pub(crate) mod releases;
pub(crate) mod resync;
mod runtime;
pub(crate) mod sandboxed;
mod stateful;
mod units_file;
mod workloads;
