//! The hosts service: assignments, tasks, durable caches and buckets.

mod addresses;
mod assignments;
mod buckets;
mod caches;
mod documents;
mod singletons;
pub(crate) mod stateful;
pub(crate) mod store_recovery;
