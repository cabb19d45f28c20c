//! The delivery service: pipelines, releases and rollouts.

mod deployments;
pub(crate) mod drills;
mod pipelines;
pub(crate) mod releases;
mod singletons;
mod timers;
pub(crate) mod workflows;
