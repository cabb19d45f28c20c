//! What applications and units declare about PostgreSQL, and what a replica's files report.

pub mod access;
pub mod dependency;
pub(crate) mod durability;
pub mod extensions;
pub mod health;
pub mod options;
pub mod parameters;
