//! Backups and restores of replicated volumes, which hosts of the object store carry out with restic (ADR 0149).

pub(crate) mod backup;
pub(crate) mod restore;
pub(crate) mod schedule;
mod task;
