//! Installs the commit module (`crates/host/commit-module`) beside a replica's configuration.
//!
//! The agent carries the library, so neither a package nor PostgreSQL's directories need it. A server without the module
//! is only slower, because sidecars then prove each transaction.

use std::fs;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use nix::sys::statvfs::{FsFlags, statvfs};

use crate::error::PostgresError;
use crate::programs::installation::{Installation, data_major};

const LIBRARY: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/libdujiang_commit.so"));
/// The major versions of PostgreSQL on which the module is tested.
const MAJORS: RangeInclusive<u32> = 15..=18;

/// The parameter that makes the module take the sync set from [`sync_set_file`].
pub(crate) const PIN_SYNC_SET: &str = "dujiang.pin_sync_set";

pub(super) fn library_file(conf: &Path) -> PathBuf {
    conf.join("dujiang_commit.so")
}

pub(super) fn sync_set_file(conf: &Path) -> PathBuf {
    conf.join("sync_set")
}

/// Writes the library into `conf`, for a server that is about to start on `data`. Returns false if that server could
/// not load the library.
pub(super) fn install(
    conf: &Path,
    data: &Path,
    installation: &Installation,
) -> Result<bool, PostgresError> {
    let major = data_major(data);
    let is_noexec = statvfs(conf).is_ok_and(|mount| mount.flags().contains(FsFlags::ST_NOEXEC));
    if is_noexec || !major.is_some_and(|major| MAJORS.contains(&major)) {
        tracing::warn!(
            major,
            is_noexec,
            "PostgreSQL starts without the commit module"
        );
        return Ok(false);
    }

    let file = library_file(conf);
    if fs::read(&file).ok().as_deref() != Some(LIBRARY) {
        installation.write_private(&file, LIBRARY)?;
    }
    Ok(true)
}

/// Whether the configuration file `main`, which an earlier agent process has written, loads the module.
pub(super) fn is_loaded_by(main: &Path) -> bool {
    fs::read_to_string(main).is_ok_and(|text| text.contains(PIN_SYNC_SET))
}
