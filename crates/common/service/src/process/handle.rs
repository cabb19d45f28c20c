//! Starts, adopts and stops a process. Each has its own process group and an on-disk record, and is watched
//! through a pidfd, which also works for processes that are not children. Before Linux 5.10, `/proc` is polled instead.

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{fs, io};

use data_encoding::HEXLOWER;
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::{AccessFlags, Pid, access};
use rustix::io::Errno as RustixErrno;
use rustix::process::{
    PidfdFlags, Resource, Rlimit, WaitId, WaitIdOptions, getpriority_process, getrlimit,
    pidfd_open, prlimit, setpriority_pgrp, setpriority_process, waitid,
};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use tokio::io::unix::AsyncFd;
use tokio::sync::watch;
use tokio::time::timeout;

use super::log;
use crate::{files, proc};

/// The name of the environment variable that gives a started process the path of its record file, which holds its PID.
/// The variable identifies a process whose parent died before writing the record.
pub const ENV_RECORD: &str = "DUJIANG_RECORD";
/// The extension of the file beside the record in which the supervisor of a sandbox reports its isolation.
pub(crate) const ISOLATION_EXTENSION: &str = "isolation";
/// The extension of the file beside a process record that lists files which the sandboxed program has written.
pub(crate) const REFUSALS_EXTENSION: &str = "written";
/// How long to wait for a process to exit after `SIGKILL`. Only a process in uninterruptible sleep takes longer.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a process is checked on a kernel without pidfds, and thus how late its exit can be noticed there.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// CPU priority, as an increment to the parent's nice value.
///
/// Lease renewal needs little CPU time but low latency. Starving it causes failovers, which add more load.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Priority {
    /// The highest priority, for the processes that grant or renew leases: agents, guards, control servers and etcd.
    Critical = 0,
    /// The priority of the processes that serve requests: gateways, applications and databases.
    Serving = 5,
    /// The priority of the processes that collect metrics and logs. They yield to requests, but must still answer on a
    /// saturated host. The collector starts Prometheus and Alertmanager, so these two get twice the increment.
    Telemetry = 6,
    /// A low CPU priority, for processes that move much data in the background, such as backups, restores, rewinds and
    /// dumps.
    Bulk = 10,
}

impl Priority {
    /// Sets the nice value of the process group `group` to this priority, relative to the calling process. A failure is
    /// only logged.
    pub fn apply(self, group: i32) {
        let leader = rustix::process::Pid::from_raw(group);
        let result = getpriority_process(None).and_then(|own| {
            // A new process may not have created its group yet.
            setpriority_process(leader, own + self as i32)?;
            setpriority_pgrp(leader, own + self as i32)
        });

        if let Err(error) = result
            && error != RustixErrno::SRCH
        {
            tracing::warn!(group, %error, "cannot lower the priority of a process");
        }
    }
}

/// Builds the command that runs a program as the leader of a new process group. Unless its priority is `Bulk`,
/// the program also gets its own session.
///
/// Outside a cgroup with a CPU controller, Linux divides CPU time equally among sessions (`sched(7)`, autogroups), and every
/// PostgreSQL backend has its own. In one session, all other processes together would get only as much as one backend.
fn command_for(spec: &Spec) -> Command {
    // The standard library cannot create a session without unsafe code.
    let setsid = Path::new("/usr/bin/setsid");
    // Starting any other program directly reports why it cannot run.
    let is_executable = |path: &Path| path.is_absolute() && access(path, AccessFlags::X_OK).is_ok();
    let is_urgent = spec.priority != Priority::Bulk;
    if is_urgent && is_executable(setsid) && is_executable(&spec.program) {
        let mut command = Command::new(setsid);
        command.arg(&spec.program);
        return command;
    }

    let mut command = Command::new(&spec.program);
    command.process_group(0);
    command
}

/// Raises the soft `RLIMIT_NOFILE`, usually 1024, to the hard limit. Each client connection takes one or two
/// descriptors.
fn raise_file_limit(pid: i32) {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    let limit = Rlimit {
        current: maximum,
        maximum,
    };
    if let Err(error) = prlimit(rustix::process::Pid::from_raw(pid), Resource::Nofile, limit)
        && error != RustixErrno::SRCH
    {
        tracing::warn!(pid, %error, "cannot raise the limit of open files of a process");
    }
}

/// The description of a process to start: its program, arguments, environment and files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spec {
    /// The process's name in logs and reports.
    pub name: String,
    /// The path of the executable.
    pub program: PathBuf,
    /// The command-line arguments of the program. They are visible to all users and must not contain secrets.
    pub args: Vec<String>,
    /// Environment variables that are added to those the process inherits.
    pub env: BTreeMap<String, String>,
    /// The working directory in which the process is started.
    pub dir: PathBuf,
    /// The log file to which the process's standard output and error are appended.
    pub log: PathBuf,
    /// The path of the file that records the started process's PID and start time, so that a restarted parent can find
    /// the process and keep supervising it.
    pub record: PathBuf,
    /// The URL that the supervisor polls to learn whether the process is ready, which a 2xx response confirms. Without
    /// a URL, a running process counts as ready.
    pub ready: Option<String>,
    /// The CPU priority, applied as a nice value, with which the process and its process group run.
    pub priority: Priority,
}

impl Spec {
    /// A hash of the whole spec. A restarted supervisor compares it with the hash recorded for a running process, and
    /// replaces the process if they differ.
    pub fn fingerprint(&self) -> String {
        let json = serde_json::to_vec(self).unwrap_or_default();
        HEXLOWER.encode(&Sha256::digest(&json)[..16])
    }
}

/// The file content that identifies a started process, so that a restarted parent can find the process and keep
/// supervising it instead of starting another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The process's name in logs and reports, copied from the spec with which it was started.
    pub name: String,
    /// The process ID, which is also the ID of its process group.
    pub pid: i32,
    /// The process's start time, in clock ticks since boot.
    pub start_ticks: u64,
    /// The [`Spec::fingerprint`] of the spec with which the process was started.
    pub fingerprint: String,
}

/// How a process ended: with an exit status or by a signal, if that is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Exit {
    /// The exit status. `None` if a signal ended the process, or if an earlier parent started it, because only the
    /// parent can read the status.
    pub status: Option<i32>,
    /// The signal that ended the process. `None` if it exited normally, or if an earlier parent started it, because
    /// only the parent can read the signal.
    pub signal: Option<i32>,
}

impl std::fmt::Display for Exit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match (self.status, self.signal) {
            (Some(status), _) => write!(f, "exited with status {status}"),
            (_, Some(signal)) => write!(f, "killed by signal {signal}"),
            _ => f.write_str("exited"),
        }
    }
}

/// Why a process cannot be started, found or stopped.
#[derive(Debug, thiserror::Error)]
#[error("{name}: cannot {operation}")]
pub struct ProcessError {
    /// The name of the process that could not be started or stopped, as its spec gives it.
    pub name: String,
    /// The step that failed, worded to follow "cannot" in the error message, such as `send SIGTERM`.
    pub operation: String,
    /// The operating system's error.
    #[source]
    pub source: io::Error,
}

/// A handle to a process that was started here or taken over from an earlier parent, with which the process can be
/// awaited, signalled and stopped. Dropping the handle does not stop the process.
#[derive(Debug, Clone)]
pub struct Process {
    record: Record,
    exit: watch::Receiver<Option<Exit>>,
}

impl Process {
    /// Starts the process that `spec` describes in its own process group, with its output in the log file. Writes a
    /// record file, by which a restarted parent can find the process. Any earlier process with the same record must
    /// have been stopped.
    pub fn start(spec: &Spec) -> Result<Self, ProcessError> {
        let fail = |operation: String| {
            let name = spec.name.clone();
            move |source: io::Error| ProcessError {
                name,
                operation,
                source,
            }
        };
        for dir in [files::parent(&spec.log), files::parent(&spec.record)] {
            fs::create_dir_all(dir).map_err(fail(format!("create {}", dir.display())))?;
        }

        files::remove_file(&spec.record.with_extension(ISOLATION_EXTENSION))
            .map_err(fail("remove its last isolation report".to_owned()))?;

        let log = log::open(&spec.log).map_err(fail(format!("open {}", spec.log.display())))?;
        let stderr = log.try_clone().map_err(fail("share the log".to_owned()))?;
        let mut command = command_for(spec);
        command
            .args(&spec.args)
            .envs(&spec.env)
            .env(ENV_RECORD, &spec.record)
            .current_dir(&spec.dir);
        command.stdin(Stdio::null()).stdout(log).stderr(stderr);

        let child = command
            .spawn()
            .map_err(fail(format!("start {}", spec.program.display())))?;
        let pid = i32::try_from(child.id()).unwrap_or_default();
        spec.priority.apply(pid);
        raise_file_limit(pid);

        let watched = Self::watch(Record {
            name: spec.name.clone(),
            pid,
            // An unreaped child has a `/proc` entry even after it exits.
            start_ticks: proc::stat(pid).map_or_default(|stat| stat.start_ticks),
            fingerprint: spec.fingerprint(),
        });

        let process = watched.map_err(fail("watch it".to_owned()))?;
        if let Err(error) = files::write_json(&spec.record, &process.record) {
            // An unrecorded process could not be adopted, and would block its successor's ports.
            let _ = process.kill_group();
            return Err(fail("write its record".to_owned())(error));
        }

        Ok(process)
    }

    /// Finds the process that an earlier parent started and noted in the file `record`, so that the caller can keep
    /// supervising it. Returns `None` if it no longer runs. Kills a process that was started for this record but never
    /// noted in it, because its spec is unknown.
    pub fn adopt(record: &Path) -> io::Result<Option<Self>> {
        if let Some(recorded) = files::read_json::<Record>(record)? {
            let alive = proc::stat(recorded.pid)
                .is_ok_and(|stat| stat.is_alive() && stat.start_ticks == recorded.start_ticks);
            if alive {
                return Self::watch(recorded).map(Some);
            }
            files::remove_file(record)?;
        }

        let marker = format!("{ENV_RECORD}={}", record.display());
        for pid in proc::pids()? {
            let is_group_leader =
                proc::stat(pid).is_ok_and(|stat| stat.is_alive() && stat.group == pid);
            if is_group_leader && proc::has_env(pid, &marker) {
                tracing::warn!(pid, record = %record.display(), "killing a process that was started but not recorded");
                let _ = killpg(Pid::from_raw(pid), Signal::SIGKILL);
            }
        }

        Ok(None)
    }

    fn watch(record: Record) -> io::Result<Self> {
        let pid = rustix::process::Pid::from_raw(record.pid).ok_or(io::ErrorKind::InvalidData)?;
        let (sender, exit) = watch::channel(None);
        match pidfd_open(pid, PidfdFlags::NONBLOCK) {
            Ok(fd) => {
                #[expect(
                    deprecated,
                    reason = "the replacement is unsafe, and OwnedFd already meets its requirement"
                )]
                let fd = AsyncFd::new(fd)?;
                tokio::spawn(async move {
                    let exit = wait_for(&fd).await;
                    sender.send_replace(Some(exit));
                });
            }
            Err(RustixErrno::SRCH) => {
                sender.send_replace(Some(Exit {
                    status: None,
                    signal: None,
                }));
            }
            // Linux has the call since 5.3, and the flag since 5.10.
            Err(RustixErrno::NOSYS | RustixErrno::INVAL) => {
                let start_ticks = record.start_ticks;
                tokio::spawn(async move {
                    let exit = poll_until_exit(pid, start_ticks).await;
                    sender.send_replace(Some(exit));
                });
            }
            Err(error) => return Err(error.into()),
        }

        Ok(Self { record, exit })
    }

    /// The operating system's ID of the process, which is also the ID of its process group.
    pub fn pid(&self) -> i32 {
        self.record.pid
    }

    /// The fingerprint of the spec with which the process was started.
    pub fn fingerprint(&self) -> &str {
        &self.record.fingerprint
    }

    /// Returns how the process ended, without waiting; `None` if the process is still running.
    pub fn exited(&self) -> Option<Exit> {
        *self.exit.borrow()
    }

    /// Waits for the process to exit.
    pub async fn wait(&self) -> Exit {
        let mut exit = self.exit.clone();
        let status = exit
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|exit| *exit);

        match status {
            Some(exit) => exit,
            // The runtime is shutting down.
            None => std::future::pending().await,
        }
    }

    /// Signals the process but not its group. Does nothing after its exit.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        let same = proc::stat(self.record.pid)
            .is_ok_and(|stat| stat.start_ticks == self.record.start_ticks);
        if self.exited().is_some() || !same {
            return Ok(());
        }

        match kill(Pid::from_raw(self.record.pid), signal) {
            Ok(()) | Err(Errno::ESRCH) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Sends `SIGTERM`, waits up to `grace`, then kills the process group.
    pub async fn stop(&self, grace: Duration) -> Result<Exit, ProcessError> {
        let fail = |operation: &str, source| ProcessError {
            name: self.record.name.clone(),
            operation: operation.to_owned(),
            source,
        };
        self.signal(Signal::SIGTERM)
            .map_err(|error| fail("send SIGTERM", error))?;

        let result = timeout(grace, self.wait()).await;
        // Children are killed even after a graceful exit.
        self.kill_group()
            .map_err(|error| fail("kill its group", error))?;
        match result {
            Ok(exit) => Ok(exit),
            Err(_) => timeout(KILL_TIMEOUT, self.wait())
                .await
                .map_err(|_| fail("kill it", io::Error::from(io::ErrorKind::TimedOut))),
        }
    }

    /// Kills the process group unless its ID was reused, which is only possible after all members have
    /// exited.
    fn kill_group(&self) -> io::Result<()> {
        let reused = proc::stat(self.record.pid)
            .is_ok_and(|stat| stat.start_ticks != self.record.start_ticks);
        if reused {
            return Ok(());
        }

        // A new process may not have created its group yet.
        let _ = self.signal(Signal::SIGKILL);
        match killpg(Pid::from_raw(self.record.pid), Signal::SIGKILL) {
            Ok(()) | Err(Errno::ESRCH | Errno::EPERM) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

/// Returns when the process `pid`, which is no child of this process, has exited.
pub async fn exit_of(pid: i32) {
    let Some(id) = rustix::process::Pid::from_raw(pid) else {
        return;
    };

    #[expect(
        deprecated,
        reason = "the replacement is unsafe, and OwnedFd already meets its requirement"
    )]
    let watched = pidfd_open(id, PidfdFlags::NONBLOCK)
        .ok()
        .and_then(|fd| AsyncFd::new(fd).ok());
    if let Some(fd) = watched {
        wait_for(&fd).await;
    } else if let Ok(stat) = proc::stat(pid) {
        poll_until_exit(id, stat.start_ticks).await;
    }
}

/// Waits for a process to exit without a pidfd. `start_ticks` tells the process from a later process with the same ID.
async fn poll_until_exit(pid: rustix::process::Pid, start_ticks: u64) -> Exit {
    let unknown = Exit {
        status: None,
        signal: None,
    };

    loop {
        let stat = proc::stat(pid.as_raw_pid());
        match stat {
            Ok(stat) if stat.start_ticks != start_ticks => return unknown,
            Ok(stat) if !stat.is_alive() => {
                // A zombie keeps its ID until it is reaped, so this call cannot reach another process.
                match waitid(
                    WaitId::Pid(pid),
                    WaitIdOptions::EXITED | WaitIdOptions::NOHANG,
                ) {
                    Ok(Some(status)) => {
                        return Exit {
                            status: status.exit_status(),
                            signal: status.terminating_signal(),
                        };
                    }
                    // The main thread has exited before the other threads.
                    Ok(None) => {}
                    // Only the parent can read the exit status.
                    Err(_) => return unknown,
                }
            }
            // Reading `/proc` also fails for a lack of descriptors, which must not pass for an exit.
            Err(_) if rustix::process::test_kill_process(pid) == Err(RustixErrno::SRCH) => {
                return unknown;
            }
            _ => {}
        }

        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn wait_for(fd: &AsyncFd<OwnedFd>) -> Exit {
    loop {
        let Ok(mut ready) = fd.readable().await else {
            // The runtime shuts down.
            std::future::pending::<()>().await;
            continue;
        };

        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG;
        match waitid(
            WaitId::PidFd(std::os::fd::AsFd::as_fd(fd.get_ref())),
            options,
        ) {
            Ok(Some(status)) => {
                return Exit {
                    status: status.exit_status(),
                    signal: status.terminating_signal(),
                };
            }
            Ok(None) => ready.clear_ready(),
            // Only the parent can read the exit status.
            Err(_) => {
                return Exit {
                    status: None,
                    signal: None,
                };
            }
        }
    }
}
