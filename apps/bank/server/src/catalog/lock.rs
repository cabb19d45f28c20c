//! The advisory lock shared by all catalog writers.

/// Serializes catalog changes.
pub(crate) const LOCK_CATALOG: &str = "SELECT pg_advisory_xact_lock(1684826988, 3)";
