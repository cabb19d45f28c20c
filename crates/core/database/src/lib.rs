//! The model of database maintenance: backups and their recovery windows, restored copies, and the commands and workflows
//! that act on them.
//!
//! This crate is pure. Agents execute the [`command`]s, and the control plane runs the [`operation`]s.

pub mod command;
pub mod fence;
pub mod health;
pub mod import;
pub mod kinds;
pub mod lineage;
pub mod masking;
pub mod operation;
mod publisher;
pub mod reconciliation;
pub mod replication;
pub mod report;
pub mod restore;
pub mod schema;
pub mod series;
