//! Composes, signs, stores and serves the evidence reports of finished operations.

pub(crate) mod archive;
mod compose;
pub(crate) mod handlers;
pub(crate) mod recorder;
pub(crate) mod signing;
