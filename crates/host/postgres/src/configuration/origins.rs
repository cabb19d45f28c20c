//! Configures PostgreSQL for enough replication origins, with which sessions prove their commits.

use std::fs;
use std::path::Path;

use crate::error::{PostgresError, file_error};
use crate::programs::installation::{Installation, data_major};

/// The number of replication origins that every server must allow: the origins that `fence.sql` creates, plus the
/// origins of a subscription. WAL replay fails on a server that allows too few.
pub(crate) const ORIGINS_MAX: u32 = 384;
/// The first major version that has the parameter `max_active_replication_origins`. In earlier versions,
/// `max_replication_slots` limits the origins too.
const OWN_PARAMETER_SINCE: u32 = 18;

/// The name of the PostgreSQL parameter that limits replication origins in the major version of the data directory
/// `data`. The parameter must be set to [`ORIGINS_MAX`].
pub(crate) fn parameter(data: &Path) -> &'static str {
    match data_major(data) {
        Some(major) if major >= OWN_PARAMETER_SINCE => "max_active_replication_origins",
        _ => "max_replication_slots",
    }
}

/// Sets the limit of replication origins in the data directory's own `postgresql.conf`. Every backup includes that
/// file, so a restore that runs without the agent's configuration has the limit too.
pub(crate) fn configure(data: &Path, installation: &Installation) -> Result<(), PostgresError> {
    let path = data.join("postgresql.conf");
    let defaults = fs::read_to_string(&path).map_err(file_error("read", &path))?;

    installation.write_private(
        &path,
        &format!("{defaults}{} = {ORIGINS_MAX}\n", parameter(data)),
    )
}
