//! Exchanges the directories of a unit and its shadow on one host, so that a unit's data is always under the unit's own
//! name.
//!
//! The two databases have different major versions. The version therefore shows which database is in which directory,
//! however many exchanges the host has missed, and wherever an earlier attempt was interrupted.
//!
//! For example, unit-1 is upgraded from PostgreSQL 15 to 17. Before the cutover, `units/unit-1` has data of version 15
//! and the shadow's directory has version 17. The agent stops both servers, swaps the directories in one atomic rename,
//! and then persists the exchange's epoch. If the agent crashes in between, the next agent finds version 17 in
//! `units/unit-1`, and only persists the epoch.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use dujiang_api::unit::UnitStatus;
use dujiang_api::unit::ownership::Exchange;
use dujiang_service::files;
use dujiang_types::Epoch;
use dujiang_types::shadow::principal_id;
use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};

use crate::configuration::settings::Settings;
use crate::configuration::state::{self, State, StateFile};
use crate::error::{PostgresError, file_error};
use crate::replica::Replica;

/// The exchange, in which a major upgrade swaps the databases of a unit and its shadow, that the replica in `dir` has
/// not applied yet; `None` if there is none. A replica whose state file is unreadable is treated as having seen no
/// epoch.
pub fn pending<'a>(dir: &Path, status: &'a UnitStatus) -> Option<&'a Exchange> {
    status.exchange()?;
    status.exchange_after(State::load(dir).map_or(Epoch(0), |state| state.epoch_seen))
}

/// Whether [`install`] would swap the replica's directory `dir` with the directory of the other unit in a major
/// upgrade's exchange, judging by the major versions of their data. If so, the other unit's replica must not be in use.
pub fn needs_swap(dir: &Path, exchange: &Exchange) -> bool {
    let own = major_version(dir);
    let peer = major_version(&dir.with_file_name(exchange.peer.as_str()));
    let own_wanted = Some(exchange.major_version);
    let peer_wanted = Some(exchange.peer_major_version);

    own != own_wanted && peer != peer_wanted && (own == peer_wanted || peer == own_wanted)
}

/// Applies a major upgrade's exchange to a replica that is not open: if necessary, stops both PostgreSQL servers and
/// swaps the directories of the unit and its shadow. The exchange's epoch is persisted last, so an interrupted call is
/// repeated.
///
/// # Errors
/// If the directory would be left with data of another major version, or both directories have the same version. No
/// data is ever removed.
pub async fn install(
    settings: &Settings,
    status: &UnitStatus,
    exchange: &Exchange,
) -> Result<(), PostgresError> {
    let dir = &settings.dir;
    check_distinct(dir, exchange.peer.as_str())?;

    if needs_swap(dir, exchange) {
        let peer = Settings {
            unit: exchange.peer.clone(),
            dir: dir.with_file_name(exchange.peer.as_str()),
            ..settings.clone()
        };

        stop(settings).await?;
        stop(&peer).await?;
        swap(dir, &peer.dir)?;
        tracing::info!(unit = %settings.unit, peer = %peer.unit, "exchanged the directories");
    }

    let wanted = exchange.major_version;
    if let Some(found) = major_version(dir).filter(|found| *found != wanted) {
        return Err(PostgresError::State(format!(
            "{} holds data of PostgreSQL {found}, but the unit runs {wanted}; move it away, and the replica is cloned",
            dir.display()
        )));
    }

    // The new epoch would hide an activation that the replica has also missed. That is installed first, when it opens.
    fs::create_dir_all(dir).map_err(file_error("create", dir))?;
    let state_file = StateFile::read(dir.join(state::FILE))?;
    let epoch_seen = state_file.get().epoch_seen;
    if status
        .activation
        .as_ref()
        .is_some_and(|activation| epoch_seen < activation.epoch)
    {
        return Ok(());
    }

    state_file.update(|state| state.epoch_seen = epoch_seen.max(exchange.epoch))
}

/// Stops any PostgreSQL that an earlier agent has left running in a replica's directory. Creates the directory if it is
/// missing.
async fn stop(settings: &Settings) -> Result<(), PostgresError> {
    // Opening a replica searches all processes, while requests are held. A clean shutdown of intact data leaves none.
    let dir = &settings.dir;
    let is_shut_down = major_version(dir).is_some()
        && !dir.join("pgdata/postmaster.pid").exists()
        && State::load(dir).is_ok_and(|state| !state.broken);
    if is_shut_down {
        return Ok(());
    }

    Replica::open(settings.clone()).await?.stop_now().await
}

/// Fails if the directory `sibling` beside `dir` has data of the same major version as `dir`. The leftover data of a
/// replica that once left this host could otherwise be taken for the database that the unit receives, and be promoted
/// although it is outdated.
fn check_distinct(dir: &Path, sibling: &str) -> Result<(), PostgresError> {
    let other = dir.with_file_name(sibling);
    match major_version(dir) {
        Some(version) if other != dir && major_version(&other) == Some(version) => {
            Err(PostgresError::State(format!(
                "{} and {} both hold data of PostgreSQL {version}; move away the one that an earlier replica has left",
                dir.display(),
                other.display()
            )))
        }
        _ => Ok(()),
    }
}

/// The major version of a replica's data; `None` if it has none.
pub(crate) fn major_version(dir: &Path) -> Option<u64> {
    let text = fs::read_to_string(dir.join("pgdata/PG_VERSION")).ok()?;
    text.trim().parse().ok()
}

/// Exchanges two directories atomically, and syncs the parent of the first (`rename(2)`).
fn swap(first: &Path, second: &Path) -> Result<(), PostgresError> {
    renameat2(
        AT_FDCWD,
        first,
        AT_FDCWD,
        second,
        RenameFlags::RENAME_EXCHANGE,
    )
    .map_err(std::io::Error::from)
    .and_then(|()| files::sync_dir(files::parent(first)))
    .map_err(file_error("exchange", first))
}

/// Checks that the replica's directory can be atomically exchanged with a sibling directory. Run this before a cutover,
/// while no request is waiting for the exchange.
pub fn check_support(dir: &Path) -> Result<(), PostgresError> {
    let unit = dir.file_name().unwrap_or_default().to_string_lossy();
    check_distinct(dir, &principal_id(&unit))?;

    // A mount point cannot be renamed.
    let device = |path| fs::metadata(path).map(|metadata| metadata.dev());
    let own = device(dir).map_err(file_error("exchange", dir))?;
    if device(files::parent(dir)).map_err(file_error("exchange", dir))? != own {
        let cause = std::io::ErrorKind::CrossesDevices;
        return Err(file_error("exchange", dir)(cause.into()));
    }

    // Both probes are outside the directory, because an encrypted directory accepts nothing that has another key.
    let probes = ["probe", "other-probe"].map(|extension| dir.with_extension(extension));
    for probe in &probes {
        fs::create_dir_all(probe).map_err(file_error("create", probe))?;
    }

    let result = swap(&probes[0], &probes[1]);
    for probe in &probes {
        files::remove_dir(probe).map_err(file_error("remove", probe))?;
    }

    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn swaps_once_and_only_misplaced_data() {
        let exchange = Exchange {
            epoch: Epoch(2),
            peer: "unit-shadow".parse().unwrap(),
            major_version: 18,
            peer_major_version: 15,
        };

        for (own, peer, expected) in [
            ("15", "18", true),
            ("15", "", true),
            ("", "18", true),
            ("18", "15", false),
            ("", "15", false),
            ("15", "15", false),
            ("", "", false),
        ] {
            let root = tempfile::tempdir().unwrap();
            let dirs = ["unit", "unit-shadow"].map(|name| root.path().join(name));
            for (dir, version) in dirs.iter().zip([own, peer]) {
                fs::create_dir_all(dir.join("pgdata")).unwrap();
                fs::write(dir.join("pgdata/PG_VERSION"), version).unwrap();
            }

            check_support(&dirs[0]).unwrap();
            let is_ambiguous = own == peer && !own.is_empty();
            assert_eq!(
                check_support(&dirs[1]).is_err(),
                is_ambiguous,
                "{own}, {peer}"
            );

            assert_eq!(needs_swap(&dirs[0], &exchange), expected, "{own}, {peer}");
            if expected {
                swap(&dirs[0], &dirs[1]).unwrap();
                assert!(!needs_swap(&dirs[0], &exchange), "{own}, {peer}");
            }
        }
    }
}
