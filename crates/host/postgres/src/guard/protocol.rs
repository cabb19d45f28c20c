//! The guard's configuration file, socket commands, exit record and errors.

use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::SocketAddr;
use std::path::{Path, PathBuf};

use dujiang_service::files;
use dujiang_service::sandbox::Budget;
use serde::{Deserialize, Serialize};

/// Time from `SIGQUIT` to `SIGKILL`. An immediate shutdown takes milliseconds unless PostgreSQL is frozen or
/// blocked on I/O.
pub const KILL_AFTER_MS: u64 = 300;
/// Longest accepted lease; a later deadline indicates a bug.
pub const LEASE_MS_MAX: u64 = 60_000;
/// The environment variable in which the guard passes to its child the `cgroup.procs` files to join, separated by
/// colons.
pub(super) const ENV_CGROUP_FILES: &str = "DUJIANG_CGROUP_FILES";
/// Longest line of the protocol; commands have less than a hundred bytes.
pub(super) const LINE_BYTES_MAX: usize = 1024;

/// The configuration of the guard, the parent process that starts PostgreSQL and stops it when its lease expires. It is
/// passed as a JSON file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spec {
    /// Unique ID of this run, used in the socket name and the exit record.
    pub token: String,
    /// The path of the `postgres` executable that the guard starts and supervises.
    pub program: PathBuf,
    /// The arguments of the `postgres` program.
    pub args: Vec<String>,
    /// The user to run PostgreSQL as; `None` keeps the guard's user.
    pub user: Option<UserIds>,
    /// Lock file that allows only one guard per replica.
    pub lock: PathBuf,
    /// The path of the file to which the guard writes its [`Exit`] record, after the last PostgreSQL process has
    /// exited.
    pub exit: PathBuf,
    /// The application's resource budget, in whose cgroup PostgreSQL runs if the guard is root and the host has
    /// cgroups. With `None`, PostgreSQL gets no cgroup.
    #[serde(default)]
    pub budget: Option<Budget>,
    /// The memory limits of the PostgreSQL server; `None` means unlimited.
    #[serde(default)]
    pub memory: Option<MemoryLimits>,
}

/// The memory that a PostgreSQL server may use, in MiB.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryLimits {
    /// The private memory of each process (`RLIMIT_DATA`). A statement that needs more fails with `out of memory`.
    pub process_mib: u32,
    /// The memory of all the server's processes together. Beyond this limit, the kernel kills the largest backend,
    /// which stops the server.
    pub total_mib: u32,
}

impl Spec {
    /// Reads the guard's configuration from the JSON file at `path`.
    pub fn read(path: &Path) -> Result<Self, GuardError> {
        let invalid = |source| GuardError::Spec {
            path: path.to_owned(),
            source,
        };
        dujiang_service::files::read_json(path)
            .map_err(invalid)?
            .ok_or_else(|| invalid(io::Error::from(io::ErrorKind::NotFound)))
    }
}

/// The guard's socket address. It is abstract, so a killed guard leaves no file.
pub fn address(token: &str) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(format!("dujiang-guard-{token}"))
}

/// The numeric Unix user and group IDs under which PostgreSQL's processes run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserIds {
    /// The numeric user ID.
    pub uid: u32,
    /// The numeric ID of the user's primary group.
    pub gid: u32,
}

/// A command to the guard: one JSON object per line. The response is one line with a [`Status`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Command {
    /// Begins or extends the primary's lease, at whose end the guard stops PostgreSQL. An expired lease cannot be
    /// extended.
    Lease(Deadline),
    /// Asks the guard to shut PostgreSQL down in the given mode. The guard answers without waiting for the shutdown.
    Stop(ShutdownMode),
    /// Asks the guard for the state of PostgreSQL and its lease, without changing anything.
    Status(Empty),
}

/// The argument of the guard's lease command: the time at which the guard stops the primary, unless the lease is
/// extended again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Deadline {
    /// The time at which the primary's lease ends, in milliseconds of `CLOCK_BOOTTIME`.
    pub(super) until_ms: u64,
}

/// The argument of a guard command that has no parameters, serialized as `{}`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Empty {}

/// How to stop PostgreSQL.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ShutdownMode {
    /// Fast shutdown (`SIGINT`): terminates sessions, writes a shutdown checkpoint and sends it to the
    /// standbys.
    Fast,
    /// Immediate shutdown (`SIGQUIT`, then `SIGKILL` after [`KILL_AFTER_MS`]). The next start runs crash
    /// recovery.
    Immediate,
    /// Kills every PostgreSQL process at once with `SIGKILL`, without any shutdown.
    Kill,
}

/// State of a guard and its PostgreSQL server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// Process id of the postmaster.
    pub postmaster: i32,
    /// True while any process of PostgreSQL is left.
    pub running: bool,
    /// The state of the primary's lease, which says whether and for how long the server may still act as the primary.
    pub lease: Lease,
    /// Why the guard rejected the command to which this status responds; `None` if the guard did not reject it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rejected: Option<String>,
}

/// The state of a primary's lease, its time-limited permission to run, as the guard reports it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "name", rename_all = "lowercase")]
pub enum Lease {
    /// No lease was granted; a standby needs none.
    None,
    /// The primary has a valid lease, so the guard lets PostgreSQL keep running.
    Held {
        /// The milliseconds until the lease expires and the guard stops PostgreSQL, unless the lease is extended.
        remaining_ms: u64,
    },
    /// The primary's lease has expired, so the guard stops PostgreSQL. An expired lease cannot be renewed.
    Expired,
}

/// The record that the guard writes after the last PostgreSQL process has exited.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exit {
    /// The ID of the guard's run that wrote this record ([`Spec::token`]). It tells this record apart from the record
    /// of an earlier run.
    pub token: String,
    /// Exit status of the postmaster, if it exited.
    pub status: Option<i32>,
    /// Signal that ended the postmaster, if one did.
    pub signal: Option<i32>,
    /// True if the primary's lease expired during this run, in which case the guard stopped PostgreSQL.
    pub lease_expired: bool,
}

/// An error that ends the guard, the parent process that supervises PostgreSQL and enforces its lease.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the fields")]
pub enum GuardError {
    /// The file given as argument is missing or not a [`Spec`].
    #[error("cannot read the guard's configuration {}", path.display())]
    Spec {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// Another guard is running for the same replica.
    #[error("another guard holds {}", .0.display())]
    Locked(PathBuf),
    /// The guard has exited, so nothing would enforce the lease.
    #[error("the guard exited before PostgreSQL was started")]
    Orphaned,
    /// A system call failed.
    #[error("cannot {operation}")]
    System {
        /// What the guard was trying to do when the system call failed, such as `block signals`.
        operation: &'static str,
        #[source]
        source: io::Error,
    },
}

/// Returns a function for `map_err` that turns the error of a system call into a [`GuardError::System`] with this
/// operation.
pub(super) fn system<E: Into<io::Error>>(operation: &'static str) -> impl FnOnce(E) -> GuardError {
    move |source| GuardError::System {
        operation,
        source: source.into(),
    }
}

/// Writes a [`Spec`] or an [`Exit`] without waiting for the disk. Neither matters after a power failure.
pub(crate) fn write_record(path: &Path, record: &impl Serialize) -> io::Result<()> {
    files::write_atomically(
        path,
        &serde_json::to_vec_pretty(record)?,
        files::MODE_PUBLIC,
    )
}
