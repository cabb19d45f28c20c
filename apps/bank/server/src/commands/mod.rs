//! Maintenance subcommands of the executable.

pub(crate) mod archive;
pub(crate) mod audit;
pub(crate) mod convert;
pub(crate) mod journal;
mod local_units;
pub(crate) mod seed;
