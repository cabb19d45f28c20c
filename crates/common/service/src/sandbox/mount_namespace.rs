//! The mount namespace in which a supervisor prepares a sandbox's file systems.
//!
//! The host never sees these mounts, and the kernel releases them when the supervisor and the program are gone.

use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::process::Command;
use std::{io, thread};

use nix::sched::{CloneFlags, setns, unshare};

const SEARCH_PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";

#[derive(Debug)]
pub(super) struct MountNamespace(File);

impl MountNamespace {
    /// Copies the supervisor's namespace.
    pub(super) fn create() -> io::Result<Self> {
        on_own_thread(|| {
            unshare(CloneFlags::CLONE_NEWNS)?;
            run(script("mount -n --make-rslave /"))?;
            File::open("/proc/thread-self/ns/mnt").map(Self)
        })
    }

    /// Does `work` in this namespace. The processes that `work` starts are in the namespace too.
    pub(super) fn within<T: Send>(
        &self,
        work: impl FnOnce() -> io::Result<T> + Send,
    ) -> io::Result<T> {
        on_own_thread(|| {
            // A thread that shares its root directory with other threads cannot change its namespace.
            unshare(CloneFlags::CLONE_FS)?;
            setns(&self.0, CloneFlags::CLONE_NEWNS)?;
            work()
        })
    }

    /// The path by which a child process can enter the namespace.
    pub(super) fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd())
    }
}

/// A thread cannot return from a mount namespace of its own.
fn on_own_thread<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    thread::scope(|scope| {
        thread::Builder::new()
            .spawn_scoped(scope, work)?
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// The command that runs a shell script with the host's tools. Further arguments become `$1` and so on.
pub(super) fn script(text: &str) -> Command {
    let mut command = Command::new("/bin/sh");
    command.env_clear().env("PATH", SEARCH_PATH);
    command.args(["-ec", text, "sandbox"]);
    command
}

/// Runs a command to its end. If the command fails, the error has the first line of its messages.
pub(super) fn run(mut command: Command) -> io::Result<()> {
    let output = command.output()?;
    if output.status.success() {
        return Ok(());
    }

    let message = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(match message.lines().next() {
        Some(line) => line.to_owned(),
        None => output.status.to_string(),
    }))
}
