//! The state of the platform as one control server knows it, and the runtime of the controllers that act on it.
//!
//! [`Cluster`] joins the store and its cache, the leader election, the hosts' reports, the leases of primaries and the
//! routing table. It knows nothing of callers, root keys or admission, which the API server adds. See ADR 0078.

pub mod cell;
pub mod clock;
pub mod codec;
pub mod controller;
pub mod election;
pub mod error;
pub mod events;
#[cfg(test)]
mod fixture;
pub mod leader;
pub mod leases;
pub mod metrics;
pub mod observed;
mod request_path;
mod routing;
mod state;
pub mod transitions;
pub mod unit_state;

pub use state::Cluster;
