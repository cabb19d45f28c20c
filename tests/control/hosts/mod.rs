//! The hosts service: assignments, tasks, durable caches and buckets.

mod assignments;
mod buckets;
mod caches;
pub(crate) mod stateful;
