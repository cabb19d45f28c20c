//! The failover state machine: pure decisions about a unit.
//!
//! Inputs are records, reports and time; outputs are decisions with a reason. There is no IO, clock or async
//! code, so the control plane, the agents and the simulator all run exactly this logic.
//!
//! Start at [`controller`] (the control plane's side) or [`agent`] (one replica's side). [`election`] and
//! [`lease`] hold the two safety arguments: no lost commit, and no second primary.

pub mod agent;
pub mod controller;
pub mod damage;
mod durability;
pub mod election;
mod fencing;
pub mod leadership;
pub mod lease;
pub mod path;
pub mod placement;
pub mod readiness;
pub mod rebuild;
pub mod restart;
pub mod rpo;
pub mod safety;
pub mod singleton_lease;
pub mod stand_in;
pub mod timing;
mod view;

pub use durability::durability;
pub use timing::Timing;
