//! Starts untrusted programs in mount, PID and IPC namespaces of their own, with the tools of util-linux.

use std::path::Path;
use std::process::Command;

use nix::unistd::geteuid;

const UNSHARE: [&str; 7] = [
    "/usr/bin/unshare",
    "--mount",
    "--ipc",
    "--pid",
    "--fork",
    "--kill-child",
    "--mount-proc",
];
/// The first process of the namespaces. It hides the directory `$1` except for `$2`, and runs the remaining arguments
/// in `$3`. When it exits, the kernel kills everything that the program has started.
const INIT: &str = r#"cd "$2" && mount -t tmpfs -o mode=755 none "$1" && mkdir -p "$2" &&
    mount --no-canonicalize --bind . "$2" && cd "$3" && shift 3 && "$@"; exit $?"#;

/// Whether this process can create the namespaces.
pub fn is_available() -> bool {
    let probe = || {
        Command::new(UNSHARE[0])
            .args(&UNSHARE[1..])
            .arg("true")
            .output()
    };
    geteuid().is_root() && probe().is_ok_and(|output| output.status.success())
}

/// A command with an empty environment that dies with this process. The program and its arguments follow.
pub fn command() -> Command {
    let mut command = Command::new("/usr/bin/setpriv");
    command.env_clear().arg("--pdeathsig=KILL");
    command
}

/// Makes a [`command`] enter new namespaces, in which only the subdirectory `visible` of `hidden` exists. Further arguments
/// are options of `setpriv`.
pub fn enter_namespaces(command: &mut Command, hidden: &Path, visible: &Path, workdir: &Path) {
    command
        .args(UNSHARE)
        .args(["/bin/sh", "-c", INIT, "init"])
        .args([hidden, visible, workdir])
        .arg("/usr/bin/setpriv");
}
