//! The databases service: backups, restores, splits, upgrades and imports, on fake hosts.

mod data_integrity;
pub(crate) mod imports;
pub(crate) mod lineage;
mod masking;
mod repositories;
mod restores;
mod sequences;
pub(crate) mod workflows;
