//! The failover service: the unit controller, placement, drills, evidence and upgrades of Dujiang.

mod controller;
mod drills;
pub(crate) mod evidence;
mod hosts;
mod readiness;
pub(crate) mod recovery;
pub(crate) mod upgrade;
pub(crate) mod workflows;
