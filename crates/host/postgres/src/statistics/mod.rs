//! What a replica reports about its database: metrics, counters, sessions and pending restarts.

pub(crate) mod inspection;
pub(crate) mod metrics;
mod stats;
