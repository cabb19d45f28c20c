//! What a replica reports about its database: counters, sessions and pending restarts.

pub(crate) mod inspection;
mod stats;
