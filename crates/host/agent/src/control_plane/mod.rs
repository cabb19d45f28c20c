//! The agent's connections to the control servers.

pub(crate) mod discovery;
pub(crate) mod download;
pub(crate) mod endpoint;
