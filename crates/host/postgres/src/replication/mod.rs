//! Physical replication: how a replica gets its data, follows a primary, and becomes the primary.

pub(crate) mod bootstrap;
mod deleted_wal;
mod losses;
mod move_preparation;
pub(crate) mod partial_segments;
pub(crate) mod primary;
mod rebuild;
mod recovery_target;
mod recycled_segments;
pub(crate) mod repair;
pub(crate) mod standby;
