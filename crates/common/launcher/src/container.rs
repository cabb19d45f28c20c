//! Makes sure that no process of an earlier program runs beside a new program.
//!
//! The container runtime cannot be relied on for that: the runtime may hang, and after a forced deletion Kubernetes starts
//! the next Pod without waiting for the runtime.

use std::fs::{File, TryLockError};
use std::io;
use std::process::{Child, Command, Stdio};

use dujiang_launcher::{PROGRAM_UID, installed_command};
use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, geteuid};

/// Kills every other process of this container. The Pod's other containers have other users.
///
/// Fails unless this process has the user of a Pod's program, because the signal would reach unrelated processes.
pub(crate) fn kill_other_processes() -> io::Result<()> {
    if geteuid().as_raw() != PROGRAM_UID {
        return Err(io::Error::other("the launcher runs only in a Pod"));
    }

    // It fails only if there is no other process.
    let _ = kill(Pid::from_raw(-1), Signal::SIGKILL);
    Ok(())
}

/// Starts the process that runs [`sweep`] when this process dies, as it does when its lease expires.
pub(crate) fn start_sweeper() -> io::Result<Child> {
    let command = installed_command("sweep");

    Command::new(&command[0])
        .args(&command[1..])
        .stdin(Stdio::piped())
        .spawn()
}

/// Waits for the end of the standard input, and then kills the rest of the container.
pub(crate) fn sweep() -> io::Result<()> {
    // An error also means that the launcher is gone.
    let _ = io::copy(&mut io::stdin(), &mut io::sink());
    kill_other_processes()
}

/// Waits until no other Pod uses the member's volume at `path`, and locks the volume. The program inherits the lock, so
/// the lock lasts until the container's last process has exited.
pub(crate) fn lock_volume(path: &str) -> io::Result<File> {
    let volume = File::open(path)?;
    if let Err(TryLockError::WouldBlock) = volume.try_lock() {
        eprintln!("waiting, because an earlier Pod still uses the volume");
    }
    volume.lock()?;

    fcntl(&volume, FcntlArg::F_SETFD(FdFlag::empty()))?;
    Ok(volume)
}
