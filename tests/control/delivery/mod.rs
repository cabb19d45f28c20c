//! The delivery service: pipelines, releases and rollouts.

mod deployments;
mod pipelines;
pub(crate) mod releases;
pub(crate) mod workflows;
