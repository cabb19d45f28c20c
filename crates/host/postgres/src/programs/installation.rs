//! Locates the installed PostgreSQL binaries and runs them as the right user.

use std::collections::BTreeMap;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::sync::Mutex;
use std::time::Duration;
use std::{fs, io};

use dujiang_service::files::{self, FileVersion};
use dujiang_service::lock;
use dujiang_service::process::{ENV_RECORD, Priority};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::{Gid, Pid, Uid, User, chown};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{ChildStderr, Command};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::tool_progress::{ToolProgress, without_progress_lines};
use crate::environment::remove_libpq_variables;
use crate::error::{PostgresError, file_error};
use crate::guard::UserIds;

/// The environment variable that overrides the directory of the default PostgreSQL binaries.
const ENV_BIN: &str = "DUJIANG_PG_BIN";
/// The directory in which Debian installs PostgreSQL, with one subdirectory per major version.
const DEBIAN: &str = "/usr/lib/postgresql";
/// The environment variable with further directories of PostgreSQL binaries, separated by colons, from which a unit's
/// version is selected.
const ENV_PATH: &str = "DUJIANG_PG_PATH";
/// The directory for further PostgreSQL releases, with one subdirectory each. It allows two releases of the same major
/// version to be installed together.
const OPTIONAL: &str = "/opt/postgresql";
/// The oldest supported major version of PostgreSQL, which introduced `pg_rewind --config-file` and the role
/// `pg_checkpoint`.
const VERSION_MIN: u32 = 15;
/// The Unix user that runs PostgreSQL when the agent is root, because PostgreSQL refuses to run as root.
const USER: &str = "postgres";
/// The time limit of `postgres --version`, which allows for loading the binary from a slow disk.
const VERSION_TIMEOUT: Duration = Duration::from_secs(10);
/// Length of the standard error tail that errors include.
const EXCERPT_BYTES: usize = 2000;

/// The version that each `postgres` executable has printed, by path. Every stopped replica asks for it once a second.
static VERSIONS: Mutex<BTreeMap<PathBuf, (FileVersion, String)>> = Mutex::new(BTreeMap::new());

/// The major version of PostgreSQL that has created the data directory `data`.
pub(crate) fn data_major(data: &Path) -> Option<u32> {
    let version = fs::read_to_string(data.join("PG_VERSION")).ok()?;
    version.trim().parse().ok()
}

/// One set of installed PostgreSQL programs on the host, and the Unix user as which the agent runs them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Installation {
    bin: PathBuf,
    user: Option<UserIds>,
}

impl Installation {
    /// Finds the host's default PostgreSQL: the directory in `DUJIANG_PG_BIN`, or else the newest version that Debian
    /// has installed. As root, also requires the user `postgres`.
    pub fn find() -> Result<Self, PostgresError> {
        let bin = match std::env::var_os(ENV_BIN) {
            Some(bin) => PathBuf::from(bin),
            None => newest(Path::new(DEBIAN)).ok_or_else(|| {
                PostgresError::Missing(format!(
                    "no PostgreSQL {VERSION_MIN} or newer in {DEBIAN}: install the package postgresql, or set {ENV_BIN}"
                ))
            })?,
        };

        if !bin.join("postgres").is_file() {
            return Err(PostgresError::Missing(format!(
                "{} does not contain a postgres binary",
                bin.display()
            )));
        }

        let user = if Uid::effective().is_root() {
            let user = User::from_name(USER).ok().flatten().ok_or_else(|| {
                PostgresError::Missing(format!(
                    "PostgreSQL does not run as root, and there is no user {USER}"
                ))
            })?;
            Some(UserIds {
                uid: user.uid.as_raw(),
                gid: user.gid.as_raw(),
            })
        } else {
            None
        };

        Ok(Self { bin, user })
    }

    /// The installation whose programs are in `bin`, run as the same user as `self`.
    #[must_use]
    pub fn with_binaries(&self, bin: PathBuf) -> Self {
        Self {
            bin,
            user: self.user,
        }
    }

    /// All PostgreSQL installations on the host, by full version. If several have the same version, `self` is
    /// preferred.
    pub async fn alternatives(&self) -> BTreeMap<String, Self> {
        let entries = [OPTIONAL, DEBIAN]
            .into_iter()
            .flat_map(fs::read_dir)
            .flatten()
            .flatten();
        let mut dirs: Vec<PathBuf> = entries.map(|entry| entry.path().join("bin")).collect();
        dirs.extend(std::env::split_paths(
            &std::env::var_os(ENV_PATH).unwrap_or_default(),
        ));
        dirs.retain(|bin| *bin != self.bin && bin.is_absolute());
        dirs.push(self.bin.clone());

        let mut all = BTreeMap::new();
        for bin in dirs {
            let installation = self.with_binaries(bin);
            if let Ok(version) = installation.version().await {
                all.insert(version, installation);
            }
        }

        all
    }

    /// Chooses the installation for the replica in `dir` from `alternatives`.
    ///
    /// The major version must match the replica's data, or `version` if there is no data yet. Within that major
    /// version, the exact `version` is preferred, then `self`, then any other release.
    pub fn select(
        &self,
        alternatives: &BTreeMap<String, Self>,
        version: Option<&str>,
        dir: &Path,
    ) -> Result<Self, PostgresError> {
        let data = fs::read_to_string(dir.join("pgdata/PG_VERSION")).ok();
        let Some(major) = data
            .as_deref()
            .or(version)
            .and_then(|text| text.trim().split('.').next())
        else {
            return Ok(self.clone());
        };

        // A probe that timed out on a busy host must not keep a replica from starting.
        if self.bin == Path::new(DEBIAN).join(major).join("bin") && version.is_none() {
            return Ok(self.clone());
        }

        let mut candidates = alternatives.clone();
        candidates.retain(|found, _| found.split('.').next() == Some(major));

        let exact = version.and_then(|version| candidates.get(version));
        let fallback = || {
            candidates
                .values()
                .find(|candidate| *candidate == self)
                .or_else(|| candidates.values().next())
        };

        exact.or_else(fallback).cloned().ok_or_else(|| {
            PostgresError::Missing(format!(
                "PostgreSQL {major} is not installed in {DEBIAN} or {OPTIONAL}"
            ))
        })
    }

    /// Returns `self` if its major version suits the replica in `dir`. Otherwise searches the host, and chooses as
    /// [`Self::select`] does.
    pub async fn matching(&self, version: Option<&str>, dir: &Path) -> Result<Self, PostgresError> {
        let data = fs::read_to_string(dir.join("pgdata/PG_VERSION")).ok();
        let own = self.version().await?;
        let is_suitable = data
            .as_deref()
            .or(version)
            .is_none_or(|wanted| wanted.trim().split('.').next() == own.split('.').next());
        if is_suitable {
            return Ok(self.clone());
        }

        // Search from the host's default installation: `self` may be an alternative, and the default may lie outside
        // the searched directories.
        self.select(&Self::find()?.alternatives().await, version, dir)
    }

    /// Path of one of the programs, or `program` itself if it is absolute.
    pub fn path(&self, program: &str) -> PathBuf {
        self.bin.join(program)
    }

    /// The value of `shared_preload_libraries` for those of `modules` that this build includes. A missing library would
    /// prevent the server's start.
    pub(crate) fn preload_libraries(&self, modules: &[&str]) -> String {
        let paths: Vec<String> = modules
            .iter()
            .map(|module| self.bin.with_file_name("lib").join(format!("{module}.so")))
            .filter(|library| library.is_file())
            .map(|library| library.display().to_string())
            .collect();
        paths.join(",")
    }

    /// The Unix user as which PostgreSQL's programs run: `postgres` if the agent is root. `None` means the agent's own
    /// user.
    pub fn user(&self) -> Option<UserIds> {
        self.user
    }

    /// Makes a command run as PostgreSQL's user.
    pub(crate) fn set_user(&self, command: &mut std::process::Command) {
        if let Some(user) = self.user {
            command.uid(user.uid).gid(user.gid);
        }
    }

    /// Creates a directory with mode 0700, owned by PostgreSQL's user.
    pub fn create_dir(&self, path: &Path) -> Result<(), PostgresError> {
        fs::create_dir_all(path).map_err(file_error("create", path))?;
        fs::set_permissions(path, fs::Permissions::from_mode(0o700))
            .map_err(file_error("chmod", path))?;
        self.chown(path)
    }

    /// Atomically writes a file that only PostgreSQL's user can read. It has its owner before it becomes visible.
    pub(crate) fn write_private(
        &self,
        path: &Path,
        content: &(impl AsRef<[u8]> + ?Sized),
    ) -> Result<(), PostgresError> {
        let (uid, gid) = self.user.map(|user| (user.uid, user.gid)).unzip();
        files::replace(path, content.as_ref(), files::MODE_SECRET, |file| {
            fchown(file, uid, gid)
        })
        .map_err(file_error("write", path))
    }

    /// Makes PostgreSQL's user the owner of `path`.
    pub fn chown(&self, path: &Path) -> Result<(), PostgresError> {
        let Some(user) = self.user else { return Ok(()) };
        chown(
            path,
            Some(Uid::from_raw(user.uid)),
            Some(Gid::from_raw(user.gid)),
        )
        .map_err(|errno| file_error("chown", path)(io::Error::from(errno)))
    }

    /// Checks that PostgreSQL's user can traverse the ancestors of `dir`; PostgreSQL's own error is unclear.
    pub fn check_reachable(&self, dir: &Path) -> Result<(), PostgresError> {
        let Some(user) = self.user else { return Ok(()) };
        for ancestor in dir.ancestors().skip(1) {
            let Ok(meta) = fs::metadata(ancestor) else {
                continue;
            };

            let mode = meta.mode();
            let may_enter = if meta.uid() == user.uid {
                mode & 0o100 != 0
            } else if meta.gid() == user.gid {
                mode & 0o010 != 0
            } else {
                mode & 0o001 != 0
            };

            if !may_enter {
                return Err(PostgresError::Missing(format!(
                    "user {USER} cannot access {}: run chmod o+x on it, or choose another data directory",
                    ancestor.display()
                )));
            }
        }

        Ok(())
    }

    /// The version of the server, e.g. `15.14`. Runs the executable only if it has changed since the last call.
    pub async fn version(&self) -> Result<String, PostgresError> {
        let path = self.path("postgres");
        let file = FileVersion::of(&path);
        let cached = lock(&VERSIONS).get(&path).cloned();
        if let Some((cached_file, version)) = cached
            && Some(cached_file) == file
        {
            return Ok(version);
        }

        let version = self.read_version().await?;
        if let Some(file) = file {
            lock(&VERSIONS).insert(path, (file, version.clone()));
        }
        Ok(version)
    }

    async fn read_version(&self) -> Result<String, PostgresError> {
        let args = vec!["--version".to_owned()];
        let env = BTreeMap::new();
        let input = String::new();
        let limit = VERSION_TIMEOUT;
        let marker = Path::new("");
        let priority = Priority::Serving;
        let output = self
            .run(Invocation {
                program: "postgres",
                args,
                env,
                input,
                timeout: limit,
                marker,
                priority,
            })
            .await?;

        // "postgres (PostgreSQL) 15.14 (Debian 15.14-0+deb12u1)"
        Ok(output
            .split_whitespace()
            .nth(2)
            .unwrap_or("unknown")
            .to_owned())
    }

    /// Runs a program to completion and returns its standard output.
    pub async fn run(&self, invocation: Invocation<'_>) -> Result<String, PostgresError> {
        self.run_observed(invocation, &ToolProgress::default())
            .await
    }

    /// Like [`Self::run`], and keeps `progress` up to date while the program runs.
    pub(crate) async fn run_observed(
        &self,
        invocation: Invocation<'_>,
        progress: &ToolProgress,
    ) -> Result<String, PostgresError> {
        let program = invocation.program.to_owned();
        let Output {
            status,
            stdout,
            stderr,
        } = self.output(invocation, progress).await?;

        if status.success() {
            Ok(String::from_utf8_lossy(&stdout).into_owned())
        } else {
            Err(PostgresError::Tool {
                program,
                excerpt: format!("{status}: {}", excerpt(&without_progress_lines(&stderr))),
            })
        }
    }

    /// Runs a program to completion, whatever its exit status. The output has only the end of the standard error.
    pub(crate) async fn output(
        &self,
        invocation: Invocation<'_>,
        progress: &ToolProgress,
    ) -> Result<Output, PostgresError> {
        let program = invocation.program.to_owned();
        let failed = |source| PostgresError::Run {
            program: program.clone(),
            source,
        };
        let mut command = Command::new(self.path(invocation.program));
        remove_libpq_variables(command.as_std_mut());
        command
            .args(&invocation.args)
            .envs(&invocation.env)
            .current_dir("/")
            .process_group(0);

        // The output is parsed, so it must not be localized.
        command
            .env("LC_ALL", "C")
            .env(ENV_RECORD, invocation.marker);
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        command.stdin(if invocation.input.is_empty() {
            Stdio::null()
        } else {
            Stdio::piped()
        });
        self.set_user(command.as_std_mut());

        // Spawning waits until the child has run, which takes long on a busy host, and would delay every other replica.
        // Cancelling this future kills the whole process group.
        let spawned = spawn_blocking(move || -> io::Result<_> {
            let child = command.spawn()?;
            let group = KillOnDrop(child.id().and_then(|pid| i32::try_from(pid).ok()));
            Ok((child, group))
        });
        let spawned = spawned.await.unwrap_or_else(|error| Err(error.into()));
        let (mut child, group) = spawned.map_err(failed)?;
        if let Some(group) = group.0 {
            invocation.priority.apply(group);
            progress.started(group);
        }

        let stdin = child.stdin.take();
        let input = invocation.input.as_bytes();
        let feed = async move {
            if let Some(mut stdin) = stdin {
                // The exit status explains a failure better than the broken pipe.
                let _ = stdin.write_all(input).await;
            }
        };
        let errors = read_tail(child.stderr.take(), progress);
        let all = async { tokio::join!(feed, errors, child.wait_with_output()) };

        let Ok(((), stderr, result)) = timeout(invocation.timeout, all).await else {
            return Err(PostgresError::Tool {
                program,
                excerpt: format!("timed out after {:?}", invocation.timeout),
            });
        };

        let output = result.map_err(failed)?;
        Ok(Output { stderr, ..output })
    }
}

/// Describes one run of a PostgreSQL program or a related tool: its arguments, environment, input, time limit and
/// priority.
#[derive(Debug)]
pub struct Invocation<'a> {
    /// The program to run: a name in the PostgreSQL installation's directory of binaries, such as `initdb`, or an
    /// absolute path.
    pub program: &'a str,
    /// The program's arguments, which must never contain a secret.
    pub args: Vec<String>,
    /// The variables that are added to the program's environment.
    pub env: BTreeMap<&'static str, String>,
    /// The text that is written to the program's standard input.
    pub input: String,
    /// Time after which the program is killed.
    pub timeout: Duration,
    /// A path that identifies the replica for which the program runs. It is passed in the variable [`ENV_RECORD`], by
    /// which a restarted agent finds and kills leftover programs.
    pub marker: &'a Path,
    /// The CPU scheduling priority with which the program runs, so that bulk work can yield to serving processes.
    pub priority: Priority,
}

/// Kills a process group when dropped.
struct KillOnDrop(Option<i32>);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            let _ = killpg(Pid::from_raw(group), Signal::SIGKILL);
        }
    }
}

/// Reads a program's standard error to the end, passes it to `progress`, and returns the last [`EXCERPT_BYTES`]. The
/// rest is dropped, because a client program prints every notice that its server sends.
async fn read_tail(stderr: Option<ChildStderr>, progress: &ToolProgress) -> Vec<u8> {
    let mut tail = Vec::with_capacity(2 * EXCERPT_BYTES);
    if let Some(mut stderr) = stderr {
        while matches!(stderr.read_buf(&mut tail).await, Ok(1..)) {
            let excess = tail.len().saturating_sub(EXCERPT_BYTES);
            tail.drain(..excess);
            progress.read(&tail);
        }
    }
    tail
}

/// The end of a text, in one line, at most [`EXCERPT_BYTES`] long.
pub(crate) fn excerpt(text: &[u8]) -> String {
    let tail = &text[text.len().saturating_sub(EXCERPT_BYTES)..];
    let text = String::from_utf8_lossy(tail);
    text.lines()
        .map(str::trim)
        .filter(|line| !line.is_empty())
        .collect::<Vec<_>>()
        .join("; ")
}

/// The binaries of the newest server. The directory of a version may hold only its client programs.
fn newest(versions: &Path) -> Option<PathBuf> {
    let entries = fs::read_dir(versions).ok()?.flatten();
    let servers = entries.filter(|entry| entry.path().join("bin/postgres").is_file());
    let numbers = servers.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    let newest = numbers.filter(|version| *version >= VERSION_MIN).max()?;
    Some(versions.join(newest.to_string()).join("bin"))
}
