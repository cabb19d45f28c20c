//! The supervisor behind `dujiang up` and `dujiang down`: starts, restarts and stops the platform's processes.

mod children;
pub mod first_user;
mod lifecycle;
pub(crate) mod merge;
pub(crate) mod preflight;
pub mod readiness;

pub use lifecycle::{Options, Reporter, STOPPING, Supervisor, shut_down};
