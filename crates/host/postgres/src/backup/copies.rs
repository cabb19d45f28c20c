//! Copies of a unit's database in `copies/NAME` of a replica's directory, and their activation.
//!
//! A copy is complete once its record `copy.json` exists. A copy runs only on demand: either as a standby without an
//! upstream that admits the read-only role, or, during a restore, writable for agents. The copy's guard stops the
//! server unless the agent renews the copy's lease.

use std::fs;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dujiang_api::unit::Activation;
use dujiang_database::command::CopyEndpoint;
use dujiang_database::report::{DatabaseCopy, REPLACED_COPY_PREFIX};
use dujiang_service::files;
use dujiang_service::ports::Reservation;
use dujiang_types::ids::check_name;
use jiff::Timestamp;

use crate::configuration::settings::{Settings, Tuning};
use crate::configuration::state::{self, State};
use crate::error::{PostgresError, file_error};
use crate::replica::Replica;
use crate::rows::UnixMicros;
use crate::{shared_memory, test_promotion};

const RECORD: &str = "copy.json";
/// The name of the unmasked database within a masked copy that is being made.
pub(super) const UNMASKED: &str = "unmasked";
/// A file in the data directory with the Unix time of its last activation. Clones and rewinds copy it with the data.
pub(super) const ACTIVATED_FILE: &str = "dujiang_activated";
/// The shared buffers of a copy's server, which are small because a copy serves few sessions.
const SHARED_BUFFERS_MB: u32 = 16;
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
const QUERY_TIMEOUT: Duration = Duration::from_secs(60);

/// A PostgreSQL server that runs a copy of a database beside the replica, such as a restored backup.
#[derive(Debug)]
pub struct CopyServer {
    pub(super) recovered_until: Timestamp,
    pub(super) is_writable: bool,
    pub(super) replica: Replica,
    _port: Reservation,
}

impl CopyServer {
    /// Prepares a server for the database copy `name` on a free port, with the binaries that the copy's data needs, but
    /// does not start it. Stops any server that still runs on that copy.
    pub(super) async fn new(owner: &Settings, name: &str) -> Result<Self, PostgresError> {
        let reservation =
            Reservation::new().map_err(file_error("allocate a port for", Path::new(name)))?;
        let address = SocketAddr::new(owner.address.ip(), reservation.port);
        let settings = copy_settings(owner, name)?;
        let installation = owner.installation.matching(None, &settings.dir).await?;
        let replica = Replica::open(Settings {
            address,
            installation,
            ..settings
        })
        .await?;

        // The server of an earlier agent listens on another port.
        replica.stop_now().await?;
        Ok(Self {
            recovered_until: Timestamp::UNIX_EPOCH,
            is_writable: false,
            replica,
            _port: reservation,
        })
    }

    /// Starts a complete copy, and waits until it accepts queries.
    pub async fn start(owner: &Settings, name: &str) -> Result<Self, PostgresError> {
        let record = list_copies(owner)?
            .into_iter()
            .find(|copy| copy.name == name);
        let record = record.ok_or_else(|| {
            PostgresError::State(format!("there is no copy {name} in {}", owner.dc))
        })?;
        let mut server = Self::new(owner, name).await?;

        server.launch(record).await.map(|_| server)
    }

    /// Starts the copy's server and waits for its WAL replay. Then writes `record` with the time of the copy's last
    /// commit, which marks the copy as complete, and returns that record.
    pub(super) async fn launch(
        &mut self,
        mut record: DatabaseCopy,
    ) -> Result<DatabaseCopy, PostgresError> {
        self.replica.start().await?;
        self.replica.wait_for_replay().await?;

        let sql = "SELECT (extract(epoch FROM written_at) * 1e6)::bigint FROM dujiang.probe";
        let session = self.replica.session().await?;
        let rows = session
            .rows_within(QUERY_TIMEOUT, "read the last commit's time", sql)
            .await?;
        let UnixMicros(time) = rows
            .first()?
            .ok_or_else(|| PostgresError::State("the copy has no probe row".to_owned()))?;
        self.recovered_until = time;
        record.recovered_until = Some(time);

        let path = self.replica.settings.dir.join(RECORD);
        files::write_json(&path, &record)
            .map_err(file_error("write", &path))
            .map(|()| record)
    }

    /// The [`Replica`] through which the copy's PostgreSQL server is queried and controlled. It is distinct from the
    /// unit's own replica.
    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    /// The address at which the copy's server listens, the time up to which it has data, and the secret version of its
    /// passwords.
    pub fn endpoint(&self) -> CopyEndpoint {
        let Settings { dc, address, .. } = &self.replica.settings;
        CopyEndpoint {
            dc: dc.clone(),
            address: *address,
            recovered_until: self.recovered_until,
            secret_version: self.replica.secret_version(),
        }
    }

    /// Renews the lease of the copy's server, so that the server runs for another 30 seconds, and reloads its
    /// certificate if that has changed. Fails if the server has stopped.
    pub async fn renew(&self) -> Result<(), PostgresError> {
        self.replica.extend_copy_lease().await?;
        self.replica.reload_certificate().await
    }

    /// Stops the copy's PostgreSQL server with a fast shutdown, or with an immediate shutdown if that takes more than
    /// ten seconds. The copy's data is kept.
    pub async fn stop(&self) -> Result<(), PostgresError> {
        self.replica.stop_gracefully(STOP_TIMEOUT).await
    }
}

pub(super) fn copies_dir(owner: &Settings) -> PathBuf {
    owner.dir.join("copies")
}

pub(super) fn copy_settings(owner: &Settings, name: &str) -> Result<Settings, PostgresError> {
    check_name(name).map_err(|error| PostgresError::State(error.to_string()))?;
    let dir = copies_dir(owner).join(name);
    let tuning = Tuning {
        shared_buffers_mb: SHARED_BUFFERS_MB,
        // The budget is sized for requests, and must not make the checks of a restore fail.
        memory_mib: None,
        ..owner.tuning
    };
    Ok(Settings {
        run: dir.join("run"),
        log: dir.join("log"),
        dir,
        tuning,
        parameters: [].into(),
        ..owner.clone()
    })
}

/// Lists the complete database copies beside a replica, such as restored backups, sorted by name. Blocks on the disk.
pub fn list_copies(owner: &Settings) -> Result<Vec<DatabaseCopy>, PostgresError> {
    let dir = copies_dir(owner);
    let mut copies = Vec::<DatabaseCopy>::new();
    for entry in files::if_exists(dir.read_dir())
        .map_err(file_error("list", &dir))?
        .into_iter()
        .flatten()
        .flatten()
    {
        let record = entry.path().join(RECORD);
        if entry.path().join("pgdata").exists() {
            copies.extend(
                files::read_json::<DatabaseCopy>(&record).map_err(file_error("read", &record))?,
            );
        }
    }

    copies.sort_by(|left, right| left.name.cmp(&right.name));
    Ok(copies)
}

/// Stops and removes a copy, complete or not, if it exists.
pub async fn delete_copy(owner: &Settings, name: &str) -> Result<(), PostgresError> {
    let settings = copy_settings(owner, name)?;
    let record = settings.dir.join(RECORD);
    files::remove_file(&record).map_err(file_error("remove", &record))?;
    Box::pin(test_promotion::remove_copy(copy_settings(
        &settings, UNMASKED,
    )?))
    .await?;
    test_promotion::remove_copy(settings).await
}

/// Applies the activation of a restored copy to a replica that is not open, unless that was done before. The replica's
/// current data is kept as the copy `replaced-EPOCH`. With `is_source`, the activated copy becomes the replica's data;
/// otherwise the replica is left without data.
///
/// The epoch is persisted last, so an interrupted call is repeated.
pub async fn install_activated_copy(
    owner: &Settings,
    activation: &Activation,
    is_source: bool,
) -> Result<(), PostgresError> {
    let before = match State::load(&owner.dir) {
        Err(PostgresError::File { source, .. })
            if matches!(
                source.kind(),
                ErrorKind::InvalidData | ErrorKind::UnexpectedEof
            ) =>
        {
            State::default()
        }
        loaded => loaded?,
    };
    if before.epoch_seen >= activation.epoch {
        return Ok(());
    }

    Replica::open(owner.clone()).await?.stop_now().await?;
    let data = owner.dir.join("pgdata");
    let source = copy_settings(owner, &activation.copy)?;
    let source_data = source.dir.join("pgdata");
    if is_source && !source.dir.join(RECORD).exists() {
        return Err(PostgresError::Missing(format!(
            "the copy {} is missing; restore the application again",
            activation.copy
        )));
    }

    let is_installed = is_source && !source_data.exists();
    if data.exists() && !is_installed {
        retire(owner, &data, activation, &before)?;
    }

    if is_source && !is_installed {
        Replica::open(source.clone()).await?.stop_now().await?;
        shared_memory::release(&owner.installation, &source_data);

        let marker = source_data.join(ACTIVATED_FILE);
        let seconds = activation.at.as_second().to_string();
        files::write_durably(&marker, seconds.as_bytes(), files::MODE_SECRET)
            .map_err(file_error("write", &marker))?;
        owner.installation.chown(&marker)?;
        rename(&source_data, &data)?;
    }

    State {
        epoch_seen: activation.epoch,
        ..State::default()
    }
    .write(&owner.dir.join(state::FILE))?;
    tracing::warn!(unit = %owner.unit, epoch = %activation.epoch, copy = activation.copy, "replaced the replica's data");

    if is_source {
        delete_copy(owner, &activation.copy).await
    } else {
        Ok(())
    }
}

/// Moves a replica's data directory to the copy `replaced-EPOCH`, so that an activation keeps the data that it
/// replaces.
fn retire(
    owner: &Settings,
    data: &Path,
    activation: &Activation,
    before: &State,
) -> Result<(), PostgresError> {
    let mut name = format!("{REPLACED_COPY_PREFIX}{}", activation.epoch);
    // The name is taken if the replica has lost its state file since the activation.
    if copies_dir(owner).join(&name).join("pgdata").exists() {
        name = format!("{name}-{}", Timestamp::now().as_second());
    }

    let dir = copies_dir(owner).join(&name);
    let timeline = u32::try_from(before.epoch_seen.next().0).unwrap_or(u32::MAX);
    let primary_epoch = before.primary_epoch;
    let record = DatabaseCopy {
        name,
        operation: None,
        backup: None,
        recovered_until: None,
        timeline,
        primary_epoch,
    };
    fs::create_dir_all(&dir)
        .and_then(|()| files::write_json(&dir.join(RECORD), &record))
        .map_err(file_error("create", &dir))?;
    State::default().write(&dir.join(state::FILE))?;
    shared_memory::release(&owner.installation, data);

    rename(data, &dir.join("pgdata"))
}

fn rename(from: &Path, to: &Path) -> Result<(), PostgresError> {
    let sync = |path| files::sync_dir(files::parent(path));
    fs::rename(from, to)
        .and_then(|()| sync(to))
        .and_then(|()| sync(from))
        .map_err(file_error("move", from))
}
