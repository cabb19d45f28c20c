//! Backups and restores of replicated volumes and buckets, which hosts of the object store carry out with restic.
//! The code is generic over both kinds, and calls either resource `files`.

pub(crate) mod backup;
pub(crate) mod recover;
pub(crate) mod restore;
pub(crate) mod schedule;
pub(crate) mod task;
