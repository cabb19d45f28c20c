//! The host's assignment: the agent's copy in memory, and the copy on disk for restarts.

mod cache;
pub(crate) mod cache_file;

pub(crate) use cache::{ResourceCache, sync, wait_for_change};
