//! Reads from `/proc` whether a process and its descendants are stopped, asleep or busy.

use std::fs;
use std::path::{Path, PathBuf};

use dujiang_types::liveness::Activity;
use procfs::{Current as _, LoadAverage};

/// The maximum number of threads that one sample examines, because a tenant's program decides how many threads it has.
const THREADS_MAX: usize = 256;
/// Runnable threads per CPU above which the machine is so busy that a probe may time out before it is sent.
const RUNNABLE_PER_CPU_MAX: usize = 3;

/// The processes that a sample examines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    /// Only the process itself.
    Process,
    /// The process and its descendants, such as a sidecar and its program.
    Tree,
}

/// Samples whether the process `root` is stopped by a signal, busy or asleep, so that a supervisor can recognize a hung
/// process. On an overloaded machine, a process that is not stopped counts as busy. Otherwise a process that has exited
/// counts as asleep.
pub(super) fn activity_of(root: i32, scope: Scope) -> Activity {
    let mut pending = vec![root];
    let mut threads_left = THREADS_MAX;
    let mut is_busy = false;

    while let Some(pid) = pending.pop() {
        let threads = threads_of(pid, threads_left);
        threads_left -= threads.len();

        for thread in threads {
            match state_of(&thread) {
                Some('T') => return Activity::Stopped,
                Some('R' | 'D') => is_busy = true,
                _ => {}
            }

            if scope == Scope::Tree {
                pending.extend(children_of_thread(&thread));
            }
        }
    }

    // The threads that were not examined may be busy.
    if is_busy || threads_left == 0 || is_machine_busy() {
        Activity::Busy
    } else {
        Activity::Asleep
    }
}

/// The processes of the program that `root` runs: the descendants of a sidecar, or `root` itself if it has none.
pub(super) fn program_of(root: i32) -> Vec<i32> {
    let mut tree = vec![root];
    let mut threads_left = THREADS_MAX;
    let mut next = 0;

    while let Some(&pid) = tree.get(next) {
        let threads = threads_of(pid, threads_left);
        threads_left -= threads.len();
        tree.extend(threads.iter().flat_map(|thread| children_of_thread(thread)));
        next += 1;
    }

    tree.truncate(THREADS_MAX);
    if tree.len() > 1 {
        tree.remove(0);
    }
    tree
}

/// Whether a thread of these processes runs, waits for a CPU or waits for a disk.
pub(super) fn has_busy_thread(pids: &[i32]) -> bool {
    let threads = pids.iter().flat_map(|pid| threads_of(*pid, THREADS_MAX));
    let mut states = threads.take(THREADS_MAX).map(|thread| state_of(&thread));
    states.any(|state| matches!(state, Some('R' | 'D')))
}

/// Whether a signal such as `SIGSTOP` has stopped this one process. A process under a debugger does not count.
pub fn is_stopped(pid: i32) -> bool {
    state_of(Path::new(&format!("/proc/{pid}"))) == Some('T')
}

/// The children of a single-threaded process.
pub fn children_of(pid: i32) -> Vec<i32> {
    children_of_thread(Path::new(&format!("/proc/{pid}/task/{pid}")))
}

fn threads_of(pid: i32, count_max: usize) -> Vec<PathBuf> {
    let entries = fs::read_dir(format!("/proc/{pid}/task"));
    let threads = entries.into_iter().flatten().flatten();
    threads.take(count_max).map(|entry| entry.path()).collect()
}

/// Reads the state code of proc(5), such as `R` for running or `T` for stopped, of the process or thread whose `/proc`
/// directory is `dir`. Returns `None` if it has exited. In the `stat` file the code follows the name, which is in
/// parentheses and may itself contain any byte.
fn state_of(dir: &Path) -> Option<char> {
    let stat = fs::read(dir.join("stat")).ok()?;
    let name_end = stat.iter().rposition(|byte| *byte == b')')?;
    stat.get(name_end + 2).copied().map(char::from)
}

fn children_of_thread(dir: &Path) -> Vec<i32> {
    let list = fs::read_to_string(dir.join("children")).unwrap_or_default();
    let pids = list.split_whitespace().filter_map(|pid| pid.parse().ok());
    pids.take(THREADS_MAX).collect()
}

fn is_machine_busy() -> bool {
    let cpus = nix::unistd::sysconf(nix::unistd::SysconfVar::_NPROCESSORS_ONLN);
    let cpus = cpus
        .ok()
        .flatten()
        .and_then(|count| usize::try_from(count).ok());
    let runnable_max = cpus.unwrap_or(1) * RUNNABLE_PER_CPU_MAX;

    LoadAverage::current().is_ok_and(|load| load.cur as usize > runnable_max)
}
