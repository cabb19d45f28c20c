//! Authoritative DNS server that directs clients to healthy data centers.
//!
//! The zone arrives with the routing table, and other data centers are probed in the background. Queries use
//! only local state, so names resolve as long as one data center is up.

mod health;
mod rate_limit;
mod serve;
mod zone;

pub(crate) use serve::{Server, run};
