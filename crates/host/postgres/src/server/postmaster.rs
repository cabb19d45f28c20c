//! Detects a hung postmaster or guard, and kills it, so that the replica restarts or the unit fails over.
//!
//! The agent's other checks use sessions that stay open. Those sessions keep working while the postmaster is hung, although
//! no client can connect any more.
//!
//! A stopped WAL sender or WAL receiver blocks commits, and a stopped backend keeps its locks. Each of these processes serves one
//! connection. Only that process is terminated, and the standby or the client then connects again.

use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Duration;

use dujiang_service::process::{Process, children_of, is_stopped};
use dujiang_service::{lock, proc};
use dujiang_types::liveness::{Activity, Hang, Liveness, Probe};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use crate::replica::Replica;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// How often a test connection is opened to the postmaster. Connections are rarer than samples of the process state,
/// because each connection costs a fork.
const CONNECT_INTERVAL: Duration = Duration::from_secs(5);
/// How often to look for backends, WAL senders and WAL receivers that a signal such as SIGSTOP has suspended. A process
/// is terminated if two scans in a row find the process suspended.
const SCAN_INTERVAL: Duration = Duration::from_secs(2);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// The findings that [`Replica::watch_postmaster`] shares with the replica's task: whether PostgreSQL currently fails
/// to accept connections, and why a hung server was last killed.
#[derive(Debug, Default)]
pub struct PostmasterWatch {
    findings: Mutex<Findings>,
}

#[derive(Debug, Default)]
struct Findings {
    is_unresponsive: bool,
    hang: Option<Hang>,
}

impl PostmasterWatch {
    /// Whether the postmaster is stopped, or has not accepted the last connection in time.
    pub fn is_unresponsive(&self) -> bool {
        lock(&self.findings).is_unresponsive
    }

    /// The reason why the hung server was killed, if it was. Each kill is returned only once.
    pub fn take_hang(&self) -> Option<Hang> {
        lock(&self.findings).hang.take()
    }
}

impl Replica {
    /// Watches the replica's server, across restarts, until the future is dropped. Kills a hung postmaster or guard,
    /// terminates stopped connection processes, and records hangs in `watch`.
    pub async fn watch_postmaster(&self, watch: &PostmasterWatch) {
        loop {
            sleep(SAMPLE_INTERVAL).await;
            let Some(run) = self.current_run() else {
                continue;
            };

            tokio::select! {
                biased;
                _ = run.process.wait() => {}
                hang = find_hang(&run.process, self.settings.address, watch) => {
                    tracing::error!(unit = %self.settings.unit, reason = %hang, "PostgreSQL is hung");
                    lock(&watch.findings).hang = Some(hang);
                    kill_server(&run.process);
                }
                () = self.terminate_stopped_connections(&run.process) => {}
            }
            lock(&watch.findings).is_unresponsive = false;
        }
    }

    /// Terminates each backend, WAL sender or WAL receiver that two scans in a row find stopped by a signal. Runs until
    /// the future is dropped.
    async fn terminate_stopped_connections(&self, guard: &Process) {
        let mut suspects = Vec::new();
        loop {
            sleep(SCAN_INTERVAL).await;

            let stopped = stopped_connections(guard);
            for &pid in stopped.iter().filter(|pid| suspects.contains(*pid)) {
                tracing::error!(unit = %self.settings.unit, pid, "terminating the stopped process of a connection");
                // SIGKILL would crash the whole server. A stopped process handles SIGTERM once it continues.
                for signal in [Signal::SIGTERM, Signal::SIGCONT] {
                    // This fails only if the process has exited.
                    let _ = kill(Pid::from_raw(pid), signal);
                }
            }
            suspects = stopped;
        }
    }
}

/// The IDs of the processes that serve a connection, and that a signal has stopped.
fn stopped_connections(guard: &Process) -> Vec<i32> {
    let backends = children_of(guard.pid()).into_iter().flat_map(children_of);
    backends
        .filter(|&pid| is_stopped(pid) && serves_connection(&proc::cmdline(pid).concat()))
        .collect()
}

/// Whether a process title belongs to a WAL receiver, a backend or a WAL sender. The last two name their client, as in
/// `postgres: unit-1: app shop 10.0.0.1(4711) idle`.
fn serves_connection(title: &str) -> bool {
    [": walreceiver", "(", "[local]"]
        .iter()
        .any(|mark| title.contains(mark))
}

/// Samples the guard and its postmaster until one of them is hung.
async fn find_hang(guard: &Process, address: SocketAddr, watch: &PostmasterWatch) -> Hang {
    let mut liveness = Liveness::default();
    let mut probe = Probe::NotSent;
    let mut connect_at = Instant::now() + CONNECT_INTERVAL;

    loop {
        let started = Instant::now();
        sleep(SAMPLE_INTERVAL).await;

        let is_postmaster_stopped = children_of(guard.pid()).into_iter().any(is_stopped);
        let is_any_stopped = is_postmaster_stopped || is_stopped(guard.pid());
        if !is_any_stopped && (probe == Probe::TimedOut || Instant::now() >= connect_at) {
            probe = connect(address).await;
            connect_at = Instant::now() + CONNECT_INTERVAL;
        }
        lock(&watch.findings).is_unresponsive = is_postmaster_stopped || probe == Probe::TimedOut;

        // A child of the postmaster answers the connection, so a sleeping postmaster is no evidence of a deadlock.
        let activity = if is_any_stopped {
            Activity::Stopped
        } else {
            Activity::Busy
        };
        let elapsed_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
        if let Some(hang) = liveness.observe(probe, activity, elapsed_ms) {
            return hang;
        }
    }
}

/// Opens a connection, sends nothing, and waits for the server to close the connection.
///
/// The kernel accepts connections even for a hung postmaster, but only a forked backend closes them. PostgreSQL does not log
/// such a connection, and the connection needs no free slot.
async fn connect(address: SocketAddr) -> Probe {
    let exchange = async {
        let mut stream = TcpStream::connect(address).await?;
        stream.shutdown().await?;
        stream.read(&mut [0]).await
    };

    match timeout(CONNECT_TIMEOUT, exchange).await {
        Ok(Ok(_)) => Probe::Answered,
        Ok(Err(_)) => Probe::NotSent,
        Err(_) => Probe::TimedOut,
    }
}

/// Kills all processes of a hung PostgreSQL server, and then its guard if a signal has stopped the guard. The
/// postmaster dies before the guard, so that no backend can outlive the enforcement of the lease.
fn kill_server(guard: &Process) {
    for pid in proc::descendants_of(guard.pid()).unwrap_or_default() {
        // This fails only if the process has exited.
        let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
    }

    // A running guard exits by itself, after it has reaped the backends.
    if is_stopped(guard.pid()) {
        let _ = guard.signal(Signal::SIGKILL);
    }
}
