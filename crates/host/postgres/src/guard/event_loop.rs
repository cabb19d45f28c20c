//! The guard's `poll` loop: lease timer, signals, child reaping and commands.

use std::env;
use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command as Process, Stdio};
use std::time::Duration;

use dujiang_service::clock::boottime_ms;
use dujiang_service::proc;
use dujiang_service::process::OutputRelay;
use dujiang_service::sandbox::{Cgroup, Limits};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::prctl::set_child_subreaper;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::PeerCredentials;
use nix::sys::time::TimeSpec;
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{Pid, Uid};

use super::protocol::{
    Command, ENV_CGROUP_FILES, Exit, GuardError, KILL_AFTER_MS, LEASE_MS_MAX, LINE_BYTES_MAX,
    Lease, ShutdownMode, Spec, Status, address, system, write_record,
};

/// Concurrent connections; an agent uses one for each command in flight.
const CONNECTIONS_MAX: usize = 8;
/// Interval between rounds of killing the remaining PostgreSQL processes.
const KILL_ROUND_MS: u64 = 10;

/// Why the guard, PostgreSQL's parent process, refuses a new deadline for a primary's lease: the lease has already
/// expired, or the deadline is too late or in the past.
#[derive(Debug, thiserror::Error)]
enum RenewalError {
    #[error("the lease has expired and cannot be renewed")]
    Expired,
    #[error("the lease exceeds the maximum duration")]
    TooLong,
    #[error("the lease deadline is in the past")]
    InThePast,
}

/// Runs PostgreSQL and returns after all its processes have exited.
///
/// Must be called on the only thread of its process: the parent-death signal is tied to the thread that spawns
/// the child, and the thread that copies the log must inherit the signal mask.
pub fn run(spec_path: &Path) -> Result<Exit, GuardError> {
    let spec = Spec::read(spec_path)?;
    // Signals are read from a signalfd, so terminal signals and broken pipes cannot terminate the guard.
    let mut mask = SigSet::empty();
    for signal in [
        Signal::SIGHUP,
        Signal::SIGINT,
        Signal::SIGTERM,
        Signal::SIGPIPE,
        Signal::SIGCHLD,
    ] {
        mask.add(signal);
    }
    mask.thread_block().map_err(system("block signals"))?;
    let signals = SignalFd::with_flags(&mask, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)
        .map_err(system("create the signalfd"))?;
    let _lock = lock(&spec.lock)?;
    let listener = address(&spec.token)
        .and_then(|address| UnixListener::bind_addr(&address))
        .map_err(system("listen"))?;
    listener.set_nonblocking(true).map_err(system("listen"))?;
    let timer = TimerFd::new(
        ClockId::CLOCK_BOOTTIME,
        TimerFlags::TFD_CLOEXEC | TimerFlags::TFD_NONBLOCK,
    )
    .map_err(system("create the timerfd"))?;
    // Orphaned backends are reparented to the guard, which therefore sees the last one exit.
    set_child_subreaper(true).map_err(system("become a subreaper"))?;

    let cgroup = create_cgroup(&spec);
    let (postmaster, output) = start(spec_path, &spec, cgroup.as_ref())?;
    let mut guard = Guard {
        postmaster,
        postmaster_exit: None,
        all_exited: false,
        until_ms: None,
        lease_expired: false,
        kill_at_ms: None,
    };
    guard.serve(&listener, &signals, &timer)?;
    let exit = guard.exit(&spec.token);
    write_record(&spec.exit, &exit).map_err(system("write the exit record"))?;

    drop(output);
    if cgroup.is_some_and(|cgroup| cgroup.has_oom_kill()) {
        let _ = writeln!(
            io::stderr(),
            "a process of PostgreSQL was killed for exceeding the memory limit; run fewer large queries at once, or raise the \
             unit's memory_mib"
        );
    }

    Ok(exit)
}

fn lock(path: &Path) -> Result<File, GuardError> {
    let file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .open(path);
    let file = file.map_err(system("open the lock file"))?;

    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(GuardError::Locked(path.to_owned())),
        Err(TryLockError::Error(error)) => Err(system("lock the lock file")(error)),
    }
}

/// Creates the cgroup in which PostgreSQL runs within its application's budget.
///
/// Returns `None` if there is no budget, the guard is not root, or the cgroup cannot be created. PostgreSQL then runs
/// without a cgroup, because a database is too important to refuse to start. The host's application instances report
/// the missing isolation.
fn create_cgroup(spec: &Spec) -> Option<Cgroup> {
    let budget = spec.budget.as_ref()?;
    if !Uid::effective().is_root() {
        return None;
    }

    let limits = Limits {
        memory_mib: spec.memory.map(|memory| memory.total_mib),
        ..Limits::default()
    };
    Cgroup::create(limits, Some(budget))
        .inspect_err(|error| {
            let _ = writeln!(
                io::stderr(),
                "PostgreSQL runs outside its application's cgroup: {error}"
            );
        })
        .ok()
}

fn start(
    spec_path: &Path,
    spec: &Spec,
    cgroup: Option<&Cgroup>,
) -> Result<(Pid, OutputRelay), GuardError> {
    // `/proc/self/exe` works even if an upgrade has replaced the binary.
    let mut command = Process::new("/proc/self/exe");
    command
        .arg0("dujiang")
        .arg("exec-postgres")
        .arg("--spec")
        .arg(spec_path)
        .arg("--guard")
        .arg(std::process::id().to_string())
        .stdin(Stdio::null());
    if let Some(cgroup) = cgroup {
        let files = env::join_paths(cgroup.process_files()).map_err(io::Error::other);
        command.env(
            ENV_CGROUP_FILES,
            files.map_err(system("join the application's cgroup"))?,
        );
    }

    let output = OutputRelay::attach(&mut command, spec.user.map(|user| user.uid))
        .map_err(system("create the pipe for the log"))?;
    let child = command.spawn().map_err(system("spawn exec-postgres"))?;

    let pid = i32::try_from(child.id())
        .map_err(|_| system("read the process id")(io::Error::other("too large")))?;
    Ok((Pid::from_raw(pid), output))
}

struct Guard {
    postmaster: Pid,
    /// The postmaster's exit status and terminating signal.
    postmaster_exit: Option<(Option<i32>, Option<i32>)>,
    /// Whether all of the guard's child processes, which are PostgreSQL's processes, have exited and been reaped.
    all_exited: bool,
    until_ms: Option<u64>,
    lease_expired: bool,
    /// When the guard next sends `SIGKILL` to the remaining PostgreSQL processes, in milliseconds of `CLOCK_BOOTTIME`.
    /// `None` if no kill is scheduled.
    kill_at_ms: Option<u64>,
}

impl Guard {
    fn serve(
        &mut self,
        listener: &UnixListener,
        signals: &SignalFd,
        timer: &TimerFd,
    ) -> Result<(), GuardError> {
        let mut connections: Vec<Connection> = Vec::new();
        while !self.all_exited {
            self.arm(timer).map_err(system("set the timer"))?;
            let mut fds = vec![
                PollFd::new(signals.as_fd(), PollFlags::POLLIN),
                PollFd::new(timer.as_fd(), PollFlags::POLLIN),
                PollFd::new(listener.as_fd(), PollFlags::POLLIN),
            ];
            fds.extend(
                connections
                    .iter()
                    .map(|connection| PollFd::new(connection.stream.as_fd(), PollFlags::POLLIN)),
            );
            match poll(&mut fds, PollTimeout::NONE) {
                Ok(_) | Err(Errno::EINTR) => {}
                Err(error) => return Err(system("wait for events")(error)),
            }

            let ready: Vec<bool> = fds.iter().map(|fd| fd.any().unwrap_or(true)).collect();
            drop(fds);

            // The deadline is checked first, so a guard that was frozen rejects a late extension.
            self.tick(boottime_ms());
            while let Ok(Some(info)) = signals.read_signal() {
                if i32::try_from(info.ssi_signo) == Ok(Signal::SIGTERM as i32) {
                    self.stop(ShutdownMode::Immediate);
                }
            }

            self.reap();
            let mut index = 3;
            connections.retain_mut(|connection| {
                let keep = !ready.get(index).copied().unwrap_or(false) || connection.serve(self);
                index += 1;
                keep
            });

            if ready[2] {
                accept(listener, &mut connections);
            }
        }

        Ok(())
    }

    /// Sets the timer to the lease deadline or the kill time, whichever is earlier.
    fn arm(&self, timer: &TimerFd) -> nix::Result<()> {
        let deadline = if self.lease_expired {
            None
        } else {
            self.until_ms
        };
        let next = [deadline, self.kill_at_ms].into_iter().flatten().min();

        match next {
            // An absolute time of zero would disarm the timer.
            Some(at_ms) => timer.set(
                Expiration::OneShot(TimeSpec::from_duration(Duration::from_millis(at_ms.max(1)))),
                TimerSetTimeFlags::TFD_TIMER_ABSTIME,
            ),
            None => timer.unset(),
        }
    }

    fn tick(&mut self, now_ms: u64) {
        if !self.lease_expired && self.until_ms.is_some_and(|until| until <= now_ms) {
            self.lease_expired = true;
            self.stop(ShutdownMode::Immediate);
        }
        if self.kill_at_ms.is_some_and(|at| at <= now_ms) {
            self.kill_all();
        }
    }

    fn stop(&mut self, mode: ShutdownMode) {
        let now_ms = boottime_ms();
        match mode {
            ShutdownMode::Fast => self.signal(Signal::SIGINT),
            ShutdownMode::Immediate => {
                self.signal(Signal::SIGQUIT);
                let at_ms = now_ms + KILL_AFTER_MS;
                self.kill_at_ms = Some(self.kill_at_ms.map_or(at_ms, |earlier| earlier.min(at_ms)));
            }
            ShutdownMode::Kill => self.kill_all(),
        }
    }

    /// Signals the postmaster. Its PID cannot be reused before it is reaped.
    fn signal(&self, signal: Signal) {
        if self.postmaster_exit.is_none() {
            // Fails only if the process has exited.
            let _ = kill(self.postmaster, signal);
        }
    }

    /// Kills the postmaster first, so that it forks no more, then every descendant. Descendants are killed
    /// directly because a postmaster blocked on I/O cannot notify them.
    fn kill_all(&mut self) {
        self.signal(Signal::SIGKILL);
        let own_pid = i32::try_from(std::process::id()).unwrap_or_default();
        for pid in proc::descendants_of(own_pid).unwrap_or_default() {
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
        self.kill_at_ms = Some(boottime_ms() + KILL_ROUND_MS);
    }

    fn reap(&mut self) {
        loop {
            let (pid, exit) = match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
                Ok(WaitStatus::Exited(pid, status)) => (pid, (Some(status), None)),
                Ok(WaitStatus::Signaled(pid, signal, _)) => (pid, (None, Some(signal as i32))),
                Ok(WaitStatus::StillAlive) => break,
                Err(Errno::ECHILD) => {
                    self.all_exited = true;
                    break;
                }
                Ok(_) | Err(_) => continue,
            };
            if pid == self.postmaster {
                self.postmaster_exit = Some(exit);
            }
        }
        if self.postmaster_exit.is_some() && !self.all_exited && self.kill_at_ms.is_none() {
            // Orphaned backends exit by themselves, but not necessarily soon.
            self.kill_all();
        }
    }

    fn execute(&mut self, command: Command) -> Status {
        let now_ms = boottime_ms();
        let mut rejected = None;
        match command {
            Command::Lease(until) => rejected = self.extend(until.until_ms, now_ms).err(),
            Command::Stop(mode) => self.stop(mode),
            Command::Status(_) => {}
        }

        let lease = match self.until_ms {
            _ if self.lease_expired => Lease::Expired,
            Some(until) => Lease::Held {
                remaining_ms: until.saturating_sub(now_ms),
            },
            None => Lease::None,
        };
        let rejected = rejected.map(|error| error.to_string());

        Status {
            postmaster: self.postmaster.as_raw(),
            running: !self.all_exited,
            lease,
            rejected,
        }
    }

    fn extend(&mut self, until_ms: u64, now_ms: u64) -> Result<(), RenewalError> {
        self.tick(now_ms);
        if self.lease_expired {
            return Err(RenewalError::Expired);
        }
        if until_ms > now_ms + LEASE_MS_MAX {
            return Err(RenewalError::TooLong);
        }
        if until_ms <= now_ms && self.until_ms.is_none() {
            return Err(RenewalError::InThePast);
        }

        // Grants can arrive out of order; the latest deadline wins.
        self.until_ms = Some(self.until_ms.map_or(until_ms, |until| until.max(until_ms)));
        Ok(())
    }

    fn exit(&self, token: &str) -> Exit {
        let (status, signal) = self.postmaster_exit.unwrap_or_default();
        Exit {
            token: token.to_owned(),
            status,
            signal,
            lease_expired: self.lease_expired,
        }
    }
}

fn accept(listener: &UnixListener, connections: &mut Vec<Connection>) {
    while let Ok((stream, _)) = listener.accept() {
        let trusted = getsockopt(&stream, PeerCredentials)
            .is_ok_and(|peer| peer.uid() == 0 || peer.uid() == Uid::effective().as_raw());
        if !trusted || stream.set_nonblocking(true).is_err() {
            continue;
        }

        if connections.len() == CONNECTIONS_MAX {
            // The oldest connection is the most likely to be stale.
            connections.remove(0);
        }

        connections.push(Connection {
            stream,
            buffer: Vec::new(),
        });
    }
}

struct Connection {
    stream: UnixStream,
    buffer: Vec<u8>,
}

impl Connection {
    /// Responds to every complete line. Returns false if the connection must be closed.
    fn serve(&mut self, guard: &mut Guard) -> bool {
        let mut chunk = [0; LINE_BYTES_MAX];
        match self.stream.read(&mut chunk) {
            Ok(0) => return false,
            Ok(count) => self.buffer.extend_from_slice(&chunk[..count]),
            Err(error) => return error.kind() == io::ErrorKind::WouldBlock,
        }

        while let Some(end) = self.buffer.iter().position(|byte| *byte == b'\n') {
            let Ok(command) = serde_json::from_slice::<Command>(&self.buffer[..end]) else {
                return false;
            };

            self.buffer.drain(..=end);
            let Ok(mut response) = serde_json::to_vec(&guard.execute(command)) else {
                return false;
            };

            response.push(b'\n');
            // A response always fits in the socket buffer unless the peer has stopped reading.
            if self.stream.write_all(&response).is_err() {
                return false;
            }
        }

        self.buffer.len() < LINE_BYTES_MAX
    }
}
