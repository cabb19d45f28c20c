//! The data of each simulated component. Its event handlers are in the top-level module of the same name.

pub mod client;
pub mod control;
pub mod faults;
pub mod gateway;
pub mod host;
pub mod invariants;
pub mod liveness;
pub mod parts;
pub mod plan;
mod region_faults;
