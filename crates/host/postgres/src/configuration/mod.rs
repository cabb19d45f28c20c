//! What a replica is told and remembers: its settings and state, and the PostgreSQL configuration that follows from
//! them.

pub(crate) mod commit_module;
pub(crate) mod config;
pub(crate) mod drift;
pub(crate) mod extension_policy;
pub(crate) mod origins;
pub(crate) mod settings;
pub(crate) mod size_parameters;
pub(crate) mod state;
