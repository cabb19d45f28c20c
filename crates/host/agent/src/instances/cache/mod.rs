//! Runs the Redis or Valkey servers of applications' caches.

pub(crate) mod backup;
pub(crate) mod driver;
pub(crate) mod servers;
