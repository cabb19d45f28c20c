//! Starts a program in the root of an OCI image.
//!
//! Root must load no file of an image, not even the settings of the C library. The sandbox therefore has the host's
//! files as usual, and the image with all mounts at [`IMAGE_ROOT`]. `dujiang enter-image` starts from the host's
//! files, changes its root and its user, and only then executes the image's program.

use std::convert::Infallible;
use std::ffi::OsString;
use std::os::unix::fs::chroot;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;
use std::{env, io};

use nix::sys::prctl::set_pdeathsig;
use nix::sys::resource::{Resource, setrlimit};
use nix::sys::signal::Signal;
use nix::unistd::{Gid, Uid, setgid, setgroups, setuid};

pub(super) const IMAGE_ROOT: &str = "/image";
/// The path at which the sandbox sees this executable, outside the image.
pub(super) const EXECUTABLE: &str = "/dujiang";

/// The name under which a program's variable with this index travels past the tools that run as root.
pub(super) fn carrier(index: usize) -> String {
    format!("V{index}")
}

/// Replaces this process by `program` in the sandbox's image, as the user `uid`. Returns only with an error.
pub fn enter_image(
    uid: u32,
    workdir: &Path,
    program: &OsString,
    args: &[OsString],
) -> io::Result<Infallible> {
    chroot(IMAGE_ROOT)?;
    env::set_current_dir("/")?;
    setrlimit(Resource::RLIMIT_CORE, 0, 0)?;
    setgroups(&[])?;
    setgid(Gid::from_raw(uid))?;
    setuid(Uid::from_raw(uid))?;
    // Changing the user has cleared the signal.
    set_pdeathsig(Signal::SIGKILL)?;

    let assignments: Vec<String> = (0..)
        .map_while(|index| env::var(carrier(index)).ok())
        .collect();
    let variables = assignments.iter().filter_map(|text| text.split_once('='));
    let mut command = Command::new(program);
    command.args(args).env_clear().envs(variables);
    Err(command.current_dir(workdir).exec())
}
