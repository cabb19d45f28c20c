//! Finds and stops a platform's processes by their environment, regardless of their parent.

use std::path::{Path, PathBuf};
use std::time::Duration;

use dujiang_local::processes::{ENV_DATA, ENV_DC};
use dujiang_service::process::ENV_RECORD;
use dujiang_service::retry::Retry;
use dujiang_service::{layout, proc};
use dujiang_types::DcId;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The most rounds of SIGKILL when a data center's processes are killed. Further rounds are needed only for processes
/// that were being spawned during the previous round.
const KILL_ROUNDS_MAX: usize = 100;

/// Whether the process `pid` belongs to the platform whose data directory is `data`. This is read from an environment
/// variable that every supervised process passes on to its children, and that names a process record in that directory.
pub(crate) fn belongs_to(pid: i32, data: &Path) -> bool {
    proc::env_var(pid, ENV_RECORD).is_some_and(|record| Path::new(&record).starts_with(data))
}

/// Returns the nearest process, starting with `pid` and going up through its ancestors, that has the platform's
/// environment variables. For a sandboxed process, which has none of them, this is its supervisor. Returns `pid` if
/// there is no such process.
pub(crate) fn outside_sandbox(pid: i32) -> i32 {
    std::iter::successors(Some(pid), |&child| Some(proc::stat(child).ok()?.parent))
        .find(|&ancestor| proc::env_var(ancestor, ENV_RECORD).is_some())
        .unwrap_or(pid)
}

/// The data directory of the platform to which a process belongs, if any.
pub(crate) fn platform_of(pid: i32) -> Option<PathBuf> {
    proc::env_var(pid, ENV_RECORD)
        .and(proc::env_var(pid, ENV_DATA))
        .map(|data| layout::root(Path::new(&data)).to_owned())
}

/// Lists the PIDs of the live processes of the local platform in `data`, or with `dc` only of that data center. The
/// current process is left out.
pub fn list(data: &Path, dc: Option<&DcId>) -> Vec<i32> {
    let variable = dc.map(|dc| format!("{ENV_DC}={dc}"));
    let matches = |&pid: &i32| {
        pid != Pid::this().as_raw()
            && belongs_to(pid, data)
            && variable
                .as_ref()
                .is_none_or(|variable| proc::has_env(pid, variable))
            && proc::is_alive(pid)
    };

    proc::pids()
        .unwrap_or_default()
        .into_iter()
        .filter(matches)
        .collect()
}

/// Simulates a power failure by killing all processes of a data center. Returns the number of signals sent.
pub fn kill_data_center(data: &Path, dc: &DcId) -> usize {
    let rounds = (0..KILL_ROUNDS_MAX).map(|_| signal_all(&list(data, Some(dc)), Signal::SIGKILL));
    rounds.take_while(|&killed| killed > 0).sum()
}

/// Stops all processes of the platform in `data` that are still running, with SIGTERM and after `grace` with SIGKILL.
/// Returns how many processes were found.
pub(crate) async fn sweep(data: &Path, grace: Duration) -> usize {
    let mut pids = list(data, None);
    let count = pids.len();

    // On SIGTERM, each guard stops its own PostgreSQL server.
    pids.retain(|&pid| proc::name(pid).as_deref() != Some("postgres"));
    signal_all(&pids, Signal::SIGTERM);

    let mut retry = Retry::every(POLL_INTERVAL).within(grace);
    while !list(data, None).is_empty() && retry.pause().await {}

    signal_all(&list(data, None), Signal::SIGKILL);
    count
}

fn signal_all(pids: &[i32], signal: Signal) -> usize {
    pids.iter()
        .filter(|&&pid| kill(Pid::from_raw(pid), signal).is_ok())
        .count()
}
