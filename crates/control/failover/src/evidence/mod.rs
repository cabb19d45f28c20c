//! Composes, signs, stores and serves the evidence reports of finished operations.

mod compose;
pub(crate) mod handlers;
pub(crate) mod recorder;
pub(crate) mod reports;
