//! Makes room for the replication origins with which sessions prove their commits (ADR 0103).

use std::fs;
use std::path::Path;

use crate::error::{PostgresError, file_error};
use crate::installation::Installation;

/// Those that `fence.sql` creates, and those of a subscription. Replay fails on a server with room for too few.
pub(crate) const ORIGINS_MAX: u32 = 384;
/// Before this major version, `max_replication_slots` limits origins too.
const OWN_PARAMETER_SINCE: u32 = 18;

/// The parameter that must be [`ORIGINS_MAX`] for a data directory.
pub(crate) fn parameter(data: &Path) -> &'static str {
    let version = fs::read_to_string(data.join("PG_VERSION")).unwrap_or_default();

    match version.trim().parse::<u32>() {
        Ok(major) if major >= OWN_PARAMETER_SINCE => "max_active_replication_origins",
        _ => "max_replication_slots",
    }
}

/// Sets the parameter in the data directory's own `postgresql.conf`. Every backup includes that file, so a recovery
/// without the agent's configuration has it too.
pub(crate) fn configure(data: &Path, installation: &Installation) -> Result<(), PostgresError> {
    let path = data.join("postgresql.conf");
    let defaults = fs::read_to_string(&path).map_err(file_error("read", &path))?;

    installation.write_private(
        &path,
        &format!("{defaults}{} = {ORIGINS_MAX}\n", parameter(data)),
    )
}
