//! The bank's event feed.
//!
//! Events are derived from existing rows and numbered by the unit's entry sequence. Numbers are allocated
//! before commit, so a lower one can appear after a higher one. The feed therefore returns only events below
//! every in-flight number, and none that a failover could lose.

pub(crate) mod endpoint;
mod payload;
mod reader;
