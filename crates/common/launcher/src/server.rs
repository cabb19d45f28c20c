//! Accepts the sidecar's connections, and runs one command for each.

use std::io::{self, BufRead as _, BufReader, Read, Write as _};
use std::net::Shutdown;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{self, Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use dujiang_launcher::{CommandKind, Order, Outcome, SOCKET, Start, installed_command};
use dujiang_service::watchdog;
use nix::sys::prctl::set_dumpable;
use nix::sys::signal::{SigSet, Signal, kill, killpg};
use nix::unistd::Pid;
use serde::de::DeserializeOwned;

use crate::container::{kill_other_processes, lock_volume, start_sweeper};

/// The most bytes that are kept of each output stream of a script.
const OUTPUT_BYTES_MAX: u64 = 1 << 20;

static HAS_PROGRAM: AtomicBool = AtomicBool::new(false);
/// The program's deadline in milliseconds of `CLOCK_BOOTTIME`.
static DEADLINE_MS: AtomicU64 = AtomicU64::new(0);

/// Serves the sidecar until the program has ended, or until SIGTERM arrives before the program has started.
/// `volume` is the directory of a member's volume.
pub(crate) fn serve(volume: Option<&str>) -> io::Result<()> {
    // The program has the same user, and could otherwise disarm the lease's timer through `ptrace`.
    set_dumpable(false)?;
    kill_other_processes()?;
    let _lock = volume.map(lock_volume).transpose()?;

    // The threads inherit this mask, so only this thread receives the signal.
    let termination = SigSet::from(Signal::SIGTERM);
    termination.thread_block()?;
    let _sweeper = start_sweeper()?;

    let listener = UnixListener::bind_addr(&SocketAddr::from_abstract_name(SOCKET)?)?;
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            // The sidecar learns of a failure from the closed connection.
            thread::spawn(move || drop(serve_connection(&stream)));
        }
    });

    // The sidecar gets SIGTERM too, and stops a running program after draining its requests.
    loop {
        termination.wait()?;
        if !HAS_PROGRAM.load(Ordering::SeqCst) {
            return Ok(());
        }
    }
}

fn serve_connection(stream: &UnixStream) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    let start: Start = read_message(&mut reader)?;

    let CommandKind::Program { deadline_ms } = start.kind else {
        let child = command(&start)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?;
        return write_outcome(stream, &supervise(child, reader)?);
    };

    if HAS_PROGRAM.swap(true, Ordering::SeqCst) {
        return Err(io::Error::other("the program is already running"));
    }
    let result = run_program(&start, deadline_ms, reader);
    kill_other_processes()?;

    let outcome = result.unwrap_or_else(|error| {
        eprintln!("error: cannot run the program: {error}");
        process::exit(1)
    });
    // The sidecar may be gone already.
    let _ = write_outcome(stream, &outcome);

    let status = ExitStatus::from_raw(outcome.wait_status);
    let signal_code = status.signal().map(|signal| 128 + signal);
    process::exit(status.code().or(signal_code).unwrap_or(1))
}

fn run_program(
    start: &Start,
    deadline_ms: Option<u64>,
    orders: BufReader<&UnixStream>,
) -> io::Result<Outcome> {
    if let Some(deadline_ms) = deadline_ms {
        DEADLINE_MS.store(deadline_ms, Ordering::SeqCst);
        watchdog::arm(deadline_ms, || Some(DEADLINE_MS.load(Ordering::SeqCst)))?;
    }

    supervise(command(start).spawn()?, orders)
}

/// The command runs in a process group of its own, and dies with the thread that spawns the command.
fn command(start: &Start) -> Command {
    let launcher = installed_command("exec");

    let mut command = Command::new(&launcher[0]);
    command
        .args(&launcher[1..])
        .arg(process::id().to_string())
        .args(&start.command)
        .envs(&start.env)
        .stdin(Stdio::null())
        .process_group(0);
    command
}

/// Follows the sidecar's orders until `child` has exited, and then kills the rest of its process group.
fn supervise(mut child: Child, mut orders: BufReader<&UnixStream>) -> io::Result<Outcome> {
    let pid = Pid::from_raw(child.id().cast_signed());
    let stream = *orders.get_ref();
    let output = child.stdout.take();
    let errors = child.stderr.take();

    thread::scope(|scope| {
        let output = scope.spawn(|| read_output(output));
        let errors = scope.spawn(|| read_output(errors));
        scope.spawn(move || {
            // A signal fails only if its processes have already exited.
            while let Ok(order) = read_message(&mut orders) {
                match order {
                    Order::Extend(deadline_ms) => DEADLINE_MS.store(deadline_ms, Ordering::SeqCst),
                    Order::Terminate => _ = kill(pid, Signal::SIGTERM),
                }
            }
            let _ = killpg(pid, Signal::SIGKILL);
        });

        let status = child.wait();
        // This ends the thread that reads orders, as a closed connection does.
        stream.shutdown(Shutdown::Read)?;

        Ok(Outcome {
            wait_status: status?.into_raw(),
            output: output.join().unwrap_or_default(),
            errors: errors.join().unwrap_or_default(),
        })
    })
}

fn read_output(pipe: Option<impl Read>) -> String {
    let mut bytes = Vec::new();
    if let Some(pipe) = pipe {
        // After an error, the bytes that have been read are still useful.
        let _ = pipe.take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes);
    }

    String::from_utf8_lossy(&bytes).into_owned()
}

fn read_message<T: DeserializeOwned>(reader: &mut BufReader<&UnixStream>) -> io::Result<T> {
    let mut line = String::new();
    reader.read_line(&mut line)?;
    Ok(serde_json::from_str(&line)?)
}

fn write_outcome(mut stream: &UnixStream, outcome: &Outcome) -> io::Result<()> {
    let mut line = serde_json::to_vec(outcome)?;
    line.push(b'\n');
    stream.write_all(&line)
}
