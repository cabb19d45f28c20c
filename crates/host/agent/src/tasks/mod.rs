//! Carries out tasks: the work that the assignment asks the host to do once. The [`executor`] dispatches each task.

pub(crate) mod builds;
mod command;
mod dumps;
pub(crate) mod executor;
mod preflight;
mod service_member;
pub(crate) mod session;
mod upgrade;
