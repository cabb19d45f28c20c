//! `dujiang-launcher`: runs the program and the scripts of a singleton's or member's Pod, as the Pod's sidecar directs.
//!
//! This is a small program of its own, because each such Pod copies the launcher into the application's container.

mod container;
mod install;
mod server;

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};

use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::{SigSet, Signal};
use nix::unistd::getppid;

const USAGE: &str = "usage: dujiang-launcher install | serve [VOLUME] | sweep | exec PARENT_PID PROGRAM [ARGUMENT...]";
/// The exit code of a command that cannot be started, as in a shell.
const EXIT_NOT_STARTED: u8 = 127;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();

    let result = match arguments[..] {
        ["install"] => install::install(),
        ["serve"] => server::serve(None),
        ["serve", volume] => server::serve(Some(volume)),
        ["sweep"] => container::sweep(),
        ["exec", parent, program, ref args @ ..] => exec(parent, program, args),
        _ => Err(io::Error::other(USAGE)),
    };

    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::from(EXIT_NOT_STARTED)
        }
    }
}

/// Replaces this process by `program`, which the kernel kills when the launcher with the process ID `parent` dies.
fn exec(parent: &str, program: &str, args: &[&str]) -> io::Result<()> {
    set_pdeathsig(Signal::SIGKILL)?;
    if getppid().to_string() != parent {
        return Err(io::Error::other("the launcher has already exited"));
    }

    SigSet::empty().thread_set_mask()?;
    let error = Command::new(program).args(args).exec();
    Err(io::Error::other(format!("cannot start {program}: {error}")))
}
