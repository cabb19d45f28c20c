//! A data directory: creation, format check, locking and removal.
//!
//! Each host has a data directory. `dujiang up` has one too, and keeps the data directories of its hosts under `dc/`.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, OpenOptions, Permissions, TryLockError};
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use dujiang_pki::KeyStore;
use dujiang_service::files::FileLock;
use dujiang_service::layout::{HOSTS_DIR, MARKER_FILE};
use dujiang_service::{control_servers, files};
use dujiang_types::{DcId, Failure};
use nix::unistd::{Uid, User};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The version number of the running Dujiang program, from its Cargo package.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The file with the last manifest that `dujiang up` applied. The next `dujiang up` uses that manifest by default.
pub const MANIFEST_FILE: &str = "manifest.yaml";
/// The file that holds the control store of a platform with a single control server.
pub const REDB_FILE: &str = "control/store.redb";
/// The name of the file in a data directory that holds the host's configuration. The file's presence shows that
/// `dujiang init` or `dujiang join` has set up the host.
pub const HOST_FILE: &str = "host.json";
/// A file in a replica's directory that says why the last shutdown could not archive all WAL. `dujiang down` prints the
/// file's text.
pub const UNARCHIVED_WAL_FILE: &str = "unarchived-wal.txt";
/// The path, relative to the data directory, of the log of the supervisor: the `dujiang up` process that runs a local
/// platform.
pub const SUPERVISOR_LOG: &str = "log/supervisor.log";
/// The file in which `dujiang up` stores its [`RunState`].
pub const RUN_STATE_FILE: &str = "run/platform.json";
const POWER_OFF_DIR: &str = "run/power-off";
/// The name of a marker file that exists while the data directory is being purged.
const PURGING: &str = "purging";
/// The version of the data directory's layout. A release that changes the layout must still open the previous layout,
/// because an upgrade's preflight checks refuse a release that does not accept the directory's format. Records in the
/// control store have their own format versions.
const FORMAT: u32 = 8;
/// The permissions of the data directory. The PostgreSQL user must be able to traverse the directory; secret files have
/// their own modes.
const MODE_DIR: u32 = 0o755;

/// Path of the local operator's certificate, which the CLI uses by default.
pub fn operator_file(data: &Path) -> PathBuf {
    data.join("operator.pem")
}

/// Whether `dujiang init` or `dujiang join` has set up the directory.
pub fn is_installed_host(data: &Path) -> bool {
    data.join(HOST_FILE).exists()
}

/// Whether `data` is the data directory of `dujiang up`, which runs a whole platform on one machine.
pub fn is_local_platform(data: &Path) -> bool {
    data.join(HOSTS_DIR).is_dir()
}

/// The data directories of the installed hosts, sorted by name: `data` itself for a single host, or the hosts'
/// directories within `data` under `dujiang up`.
pub fn host_dirs(data: &Path) -> Vec<PathBuf> {
    let mut dirs: Vec<PathBuf> = children(&data.join(HOSTS_DIR))
        .chain([data.to_owned()])
        .collect();
    dirs.retain(|dir| is_installed_host(dir));
    dirs.sort_unstable();

    dirs
}

/// The directory with the root keys: `data` itself or, under `dujiang up --ha`, the directory of a control host. A host
/// that is powered on is preferred, because its keys are current.
pub fn key_dir(data: &Path) -> PathBuf {
    let markers = data.join(POWER_OFF_DIR);
    host_dirs(data)
        .into_iter()
        .filter(|dir| operator_file(dir).exists())
        .min_by_key(|dir| dir.file_name().is_some_and(|dc| markers.join(dc).exists()))
        .unwrap_or_else(|| data.to_owned())
}

/// The base URLs of the control servers. An installed host returns the list that it last learned, and `dujiang up`
/// returns the servers that it runs. Fails as unreachable if `data` is neither an installed host nor a running local
/// platform.
pub fn control_urls(data: &Path) -> Result<Vec<String>, Failure> {
    if !is_installed_host(data) {
        return Ok(RunState::read(data)?.control);
    }

    control_servers::load(data).map_err(|error| {
        Failure::file("read the control servers in", data)(error)
            .hint("name one with `dujiang join --control URL`")
    })
}

/// The absolute path of the data directory: `explicit`, or the default for the current user.
pub fn locate(explicit: Option<&Path>) -> Result<PathBuf, Failure> {
    match explicit {
        Some(data) => std::path::absolute(data).map_err(Failure::file("resolve", data)),
        None if nix::unistd::geteuid().is_root() => Ok("/var/lib/dujiang".into()),
        None => xdg_dir("XDG_DATA_HOME", ".local/share")
            .map_err(|failure| failure.hint("pass --data DIR")),
    }
}

/// The `dujiang` directory under the XDG base directory that `variable` names, or else under `home_fallback` in the
/// home directory. A relative path in a variable is ignored, as the XDG specification requires.
pub fn xdg_dir(variable: &str, home_fallback: &str) -> Result<PathBuf, Failure> {
    let absolute = |name| {
        std::env::var_os(name)
            .map(PathBuf::from)
            .filter(|path| path.is_absolute())
    };
    let base = absolute(variable).or_else(|| Some(absolute("HOME")?.join(home_fallback)));
    Ok(base
        .ok_or_else(|| Failure::usage(format!("neither {variable} nor HOME is set")))?
        .join("dujiang"))
}

/// The content of the marker file that identifies a data directory. The marker is the first file written and the last
/// file removed.
#[derive(Debug, Serialize, Deserialize)]
struct Marker {
    format: u32,
    version: String,
    /// The operating system user ID of the directory's owner. Commands of any other user refuse the directory.
    uid: u32,
}

/// What `dujiang up` records in the data directory about the local platform that it has started, so that other commands
/// can find the control servers and the supervisor process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunState {
    /// The version of the binary that started the platform.
    pub version: String,
    /// The path of the binary that started the platform.
    pub program: PathBuf,
    /// The process ID of the supervisor, the `dujiang up` process that runs the local platform.
    pub supervisor: u32,
    /// The base URLs of the control servers that the local platform runs.
    pub control: Vec<String>,
    /// The platform's name.
    pub platform: String,
}

impl RunState {
    /// Reads what `dujiang up` has recorded about the local platform in `data`. Fails as unreachable if there is no
    /// such record, because no platform is running there.
    pub fn read(data: &Path) -> Result<Self, Failure> {
        Self::find(data)?.ok_or_else(|| {
            Failure::unreachable(format!("no platform is running in {}", data.display()))
                .hint("start one with `dujiang up -f MANIFEST`, or select another directory with --data DIR")
        })
    }

    /// Reads what `dujiang up` has recorded about the local platform in `data`. Returns `None` if no platform has been
    /// started there, or it has been stopped.
    pub fn find(data: &Path) -> Result<Option<Self>, Failure> {
        DataDir {
            path: data.to_owned(),
        }
        .read(RUN_STATE_FILE)
    }
}

/// A handle to the directory in which a host or a local platform keeps its databases, keys and logs. The directory has
/// been checked to belong to the current user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataDir {
    path: PathBuf,
}

impl DataDir {
    /// Opens or initializes the directory like [`Self::create`], before root keys are generated for it. Fails if the
    /// directory has databases but no root keys, because new keys would not yield the passwords of those databases.
    pub fn prepare(path: &Path) -> Result<Self, Failure> {
        let data = Self::create(path)?;
        data.check_root_keys().map(|()| data)
    }

    /// Opens the directory, initializing it if it is missing or empty. Rejects foreign files and other formats.
    pub fn create(path: &Path) -> Result<Self, Failure> {
        DirBuilder::new()
            .recursive(true)
            .mode(MODE_DIR)
            .create(path)
            .map_err(io_error("create", path))?;

        let mut entries = fs::read_dir(path).map_err(io_error("read", path))?;
        // An interrupted first start can leave the marker's temporary file. An HSM is configured before installation.
        let is_leftover = |name: &str| {
            name.starts_with("dujiang.json.")
                || name == "lost+found"
                || name == "keys" && path.join("keys/hsm.json").exists()
        };
        if entries
            .all(|entry| entry.is_ok_and(|entry| is_leftover(&entry.file_name().to_string_lossy())))
        {
            let marker = Marker {
                format: FORMAT,
                version: VERSION.to_owned(),
                uid: Uid::effective().as_raw(),
            };
            fs::set_permissions(path, Permissions::from_mode(MODE_DIR))
                .and_then(|()| files::write_json(&path.join(MARKER_FILE), &marker))
                .map_err(io_error("initialize", path))?;
        }

        let data = Self::open(path)?;
        let run = data.join("run");
        fs::create_dir_all(&run).map_err(io_error("create", &run))?;

        // Logs can contain users' data. A process of another user gets its log as an open file.
        let log = data.join("log");
        files::restrict_dir(&log).map_err(io_error("create", &log))?;

        Ok(data)
    }

    /// Opens or initializes the directory like [`Self::create`], and adds the subdirectories that `dujiang up` needs
    /// for its hosts and power-off markers.
    pub fn create_local_platform(path: &Path) -> Result<Self, Failure> {
        let data = Self::create(path)?;
        for dir in [POWER_OFF_DIR, HOSTS_DIR].map(|dir| data.join(dir)) {
            fs::create_dir_all(&dir)
                .and_then(|()| fs::set_permissions(&dir, Permissions::from_mode(MODE_DIR)))
                .map_err(io_error("create", &dir))?;
        }

        Ok(data)
    }

    /// Opens an existing data directory. Fails if it is missing, belongs to another user, has another format version,
    /// or was partly deleted by an interrupted purge.
    pub fn open(path: &Path) -> Result<Self, Failure> {
        let data = Self::find(path)?.ok_or_else(|| {
            Failure::unreachable(format!("there is no platform in {}", path.display()))
                .hint("select its directory with --data DIR")
        })?;
        data.check_intact()?;
        match data.marker()?.format {
            FORMAT => Ok(data),
            format => Err(Failure::failed(format!(
                "the data in {} has format {format}; this build needs format {FORMAT}",
                path.display()
            ))
            .hint(
                "run it with the build that created it, or start a new platform with --data DIR",
            )),
        }
    }

    /// Opens the data directory if it exists. Accepts older formats, so that an old platform can still be stopped and
    /// purged. Fails for a newer format, or for the directory of another user.
    pub fn find(path: &Path) -> Result<Option<Self>, Failure> {
        if !path.exists() {
            return Ok(None);
        }

        let data = Self {
            path: fs::canonicalize(path).map_err(io_error("resolve", path))?,
        };
        let Marker {
            format,
            version,
            uid,
        } = data.marker()?;
        let path = path.display();

        if format > FORMAT {
            return Err(Failure::failed(format!(
                "{path} was created by dujiang {version}; this is {VERSION}"
            ))
            .hint(format!(
                "use dujiang {version} or later, or another directory with --data DIR"
            )));
        }

        if uid != Uid::effective().as_raw() {
            let user = User::from_uid(Uid::from_raw(uid)).ok().flatten();
            let owner = user.map_or_else(|| format!("uid {uid}"), |user| user.name);
            return Err(
                Failure::failed(format!("the platform in {path} belongs to {owner}")).hint(
                    format!("run this as {owner}, or select another directory with --data DIR"),
                ),
            );
        }

        Ok(Some(data))
    }

    /// The data directory's canonical path. It also identifies which running processes belong to this platform.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The path of `file` within the local platform's data directory.
    pub fn join(&self, file: impl AsRef<Path>) -> PathBuf {
        self.path.join(file)
    }

    /// The path of a data center's power-off marker. While that file exists, the supervisor keeps the data center
    /// powered off.
    pub fn power_off_marker(&self, dc: &DcId) -> PathBuf {
        self.join(POWER_OFF_DIR).join(dc.as_str())
    }

    /// The data directory of the host that `dujiang up` runs for a data center.
    pub fn host_dir(&self, dc: &DcId) -> PathBuf {
        self.join(HOSTS_DIR).join(dc.as_str())
    }

    /// The units whose primaries could not archive their last WAL when they stopped, each with the cause.
    pub fn unarchived_wal(&self) -> BTreeMap<String, String> {
        let mut causes = BTreeMap::new();
        for dir in self.replica_dirs() {
            let cause = match files::if_exists(fs::read_to_string(dir.join(UNARCHIVED_WAL_FILE))) {
                Ok(None) => continue,
                Ok(Some(cause)) => cause,
                // This user may lack permission to read the replica's directory.
                Err(error) => error.to_string(),
            };
            let unit = dir.file_name().unwrap_or_default();
            causes.insert(unit.to_string_lossy().into_owned(), cause);
        }

        causes
    }

    /// The directories of the replicas, on this host or on all the hosts of `dujiang up`.
    pub fn replica_dirs(&self) -> impl Iterator<Item = PathBuf> {
        children(&self.join(HOSTS_DIR))
            .chain([self.path.clone()])
            .flat_map(|host| children(&host.join("units")))
    }

    /// Reads a JSON file of the directory; `None` if it does not exist.
    pub fn read<T: DeserializeOwned>(&self, file: &str) -> Result<Option<T>, Failure> {
        let path = self.join(file);
        files::read_json(&path).map_err(io_error("read", &path))
    }

    /// Writes `value` as JSON to `file` in the data directory, and durably replaces any earlier content.
    pub fn write(&self, file: &str, value: &impl Serialize) -> Result<(), Failure> {
        let path = self.join(file);
        files::write_json(&path, value).map_err(io_error("write", &path))
    }

    /// Removes a file of the directory, if it exists.
    pub fn remove(&self, file: &str) -> Result<(), Failure> {
        let path = self.join(file);
        files::remove_file(&path).map_err(io_error("remove", &path))
    }

    /// Tries to lock the directory without waiting. If another process holds the lock, the inner error is that
    /// process's ID, or 0 if the holder has not written its ID yet.
    pub fn lock(&self) -> Result<Result<FileLock, u32>, Failure> {
        let path = self.join("run/supervisor.lock");
        let try_lock = || -> io::Result<_> {
            // An interrupted purge may have removed the directory.
            fs::create_dir_all(self.join("run"))?;

            let mut file = OpenOptions::new()
                .read(true)
                .write(true)
                .create(true)
                .truncate(false)
                .open(&path)?;

            match FileLock::try_acquire(&file) {
                Ok(lock) => {
                    // Overwritten in place, so that an agent also starts on a full disk.
                    let pid = std::process::id().to_string();
                    file.write_all(pid.as_bytes())?;
                    file.set_len(pid.len() as u64)?;
                    Ok(Ok(lock))
                }
                Err(TryLockError::WouldBlock) => {
                    let mut pid = String::new();
                    file.read_to_string(&mut pid)?;
                    Ok(Err(pid.trim().parse().unwrap_or_default()))
                }
                Err(TryLockError::Error(error)) => Err(error),
            }
        };

        try_lock().map_err(io_error("lock", &path))
    }

    /// Fails if a purge was interrupted, because the remaining files are not a consistent platform.
    pub fn check_intact(&self) -> Result<(), Failure> {
        if !self.join(PURGING).exists() {
            return Ok(());
        }
        Err(Failure::failed(format!(
            "{} is incomplete: its removal was interrupted",
            self.path.display()
        ))
        .hint("repeat the interrupted command, or use another directory with --data DIR"))
    }

    /// Irreversibly deletes the data directory with everything in it, including databases and keys. An interrupted
    /// purge can be repeated.
    pub fn purge(&self) -> Result<(), Failure> {
        // Best effort: the disk may be full.
        let _ = fs::write(self.join(PURGING), "");

        for entry in fs::read_dir(&self.path).map_err(io_error("read", &self.path))? {
            let path = entry.map_err(io_error("read", &self.path))?.path();
            if !path.ends_with(MARKER_FILE) && !path.ends_with(PURGING) {
                let remove = if path.is_dir() {
                    fs::remove_dir_all
                } else {
                    fs::remove_file
                };
                remove(&path).map_err(io_error("remove", &path))?;
            }
        }

        self.remove(PURGING)?;
        self.remove(MARKER_FILE)?;

        // A mount point cannot be removed; leaving it empty is enough.
        let _ = fs::remove_dir(&self.path);
        Ok(())
    }

    fn marker(&self) -> Result<Marker, Failure> {
        self.read(MARKER_FILE)?.ok_or_else(|| {
            Failure::failed(format!(
                "{} is not a Dujiang data directory",
                self.path.display()
            ))
            .hint("select another directory with --data DIR; `up` needs a new or empty one")
        })
    }

    /// Fails if the directory has databases but no root keys. Newly generated root keys would not yield the passwords
    /// of the existing databases.
    fn check_root_keys(&self) -> Result<(), Failure> {
        if KeyStore::exists(self.path()) || self.replica_dirs().next().is_none() {
            return Ok(());
        }

        Err(Failure::failed(format!(
            "{} has databases, but their platform secret is missing",
            self.path().display()
        ))
        .hint("restore the file keys/root.json"))
    }
}

/// The entries of a directory; none if it cannot be read.
pub fn children(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
}

fn io_error(action: &str, path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| {
        let kind = error.kind();
        let failure = Failure::file(action, path)(error);
        match kind {
            ErrorKind::PermissionDenied => failure
                .hint("run this as the directory's owner, or select another one with --data DIR"),
            ErrorKind::StorageFull => failure.hint("free disk space and try again"),
            ErrorKind::ReadOnlyFilesystem | ErrorKind::NotADirectory | ErrorKind::AlreadyExists => {
                failure.hint("select a writable directory with --data DIR")
            }
            _ => failure,
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    /// Returns a path in a temporary directory.
    fn scratch() -> (tempfile::TempDir, PathBuf) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("platform");
        (dir, path)
    }

    fn assert_rejected(path: &Path, expected: &str) {
        let error = DataDir::prepare(path).unwrap_err();
        assert!(error.message().contains(expected), "{error}");
    }

    #[test]
    fn lists_the_units_with_unarchived_wal() {
        let (_dir, path) = scratch();
        let data = DataDir::prepare(&path).unwrap();
        let units = data.host_dir(&"a".parse().unwrap()).join("units");
        for unit in ["archived", "behind"] {
            fs::create_dir_all(units.join(unit)).unwrap();
        }
        fs::write(units.join("behind").join(UNARCHIVED_WAL_FILE), "full").unwrap();

        let expected = [("behind".to_owned(), "full".to_owned())];
        assert_eq!(data.unarchived_wal(), expected.into());
    }

    #[test]
    fn creates_reopens_and_locks() {
        let (_dir, path) = scratch();
        let data = DataDir::prepare(&path).unwrap();
        assert_eq!(DataDir::prepare(&path).unwrap(), data);

        let lock = data.lock().unwrap().unwrap();
        assert_eq!(data.lock().unwrap().unwrap_err(), std::process::id());

        drop(lock);
        assert!(data.lock().unwrap().is_ok());
    }

    #[test]
    fn logs_become_private_and_the_directory_stays_traversable() {
        let (_dir, path) = scratch();
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        let log = DataDir::prepare(&path).unwrap().join("log");
        assert_eq!(mode(&log), 0o700);

        fs::set_permissions(&log, Permissions::from_mode(0o755)).unwrap();
        DataDir::prepare(&path).unwrap();
        assert_eq!((mode(&log), mode(&path)), (0o700, 0o755));
    }

    #[test]
    fn rejects_foreign_directory() {
        let (_dir, path) = scratch();
        fs::create_dir(&path).unwrap();
        fs::write(path.join("letter.txt"), "dear").unwrap();
        assert_rejected(&path, "not a Dujiang data directory");
        assert!(DataDir::find(&path).is_err());
        assert!(DataDir::find(&path.join("nothing")).unwrap().is_none());
        assert!(path.join("letter.txt").exists());
    }

    #[test]
    fn completes_interrupted_initialization() {
        let (_dir, path) = scratch();
        fs::create_dir(&path).unwrap();
        fs::write(path.join("dujiang.json.new"), "{").unwrap();
        DataDir::prepare(&path).unwrap();
        fs::remove_dir_all(path.join("run")).unwrap();

        DataDir::prepare(&path).unwrap();
        assert!(path.join("run").exists());
    }

    #[test]
    fn does_not_replace_secret_of_existing_databases() {
        let (_dir, path) = scratch();
        DataDir::prepare(&path).unwrap();
        fs::create_dir_all(path.join("dc/chengdu-1/units/unit-1")).unwrap();

        assert_rejected(&path, "secret is missing");
    }

    #[test]
    fn rejects_other_formats_and_owners() {
        let (_dir, path) = scratch();
        let data = DataDir::prepare(&path).unwrap();
        let me = Uid::effective().as_raw();
        for (format, uid, expected) in [
            (FORMAT + 1, me, "9.0.0"),
            (FORMAT, 4_242_424, "uid 4242424"),
            (3, me, "has format 3"),
        ] {
            data.write(
                MARKER_FILE,
                &Marker {
                    format,
                    version: "9.0.0".to_owned(),
                    uid,
                },
            )
            .unwrap();
            assert_rejected(&path, expected);
        }

        DataDir::find(&path).unwrap().unwrap().purge().unwrap();
        assert!(!path.exists(), "an older format can be purged");
    }

    #[test]
    fn interrupted_purge_is_reported_and_repeatable() {
        let (_dir, path) = scratch();
        let data = DataDir::prepare(&path).unwrap();
        fs::write(path.join(PURGING), "").unwrap();
        fs::remove_dir_all(path.join("run")).unwrap();
        assert_rejected(&path, "removal was interrupted");

        let _lock = data.lock().unwrap().unwrap();
        data.purge().unwrap();
        assert!(!path.exists());
    }
}
