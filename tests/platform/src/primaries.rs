//! Split-brain detection for test platforms, independent of the network and the control plane.
//!
//! A replica counts as a primary if its postmaster is alive, `pg_control` says "in production" and there is no
//! `standby.signal`. A unit must never have two at once.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use dujiang_hooks::environment::subdirs;
use dujiang_local::data_dir::HOST_FILE;
use dujiang_service::{files, lock, proc};
use dujiang_types::{DcId, UnitId};
use jiff::Timestamp;
use nix::sys::signal::Signal;
use procfs::process::Process;

/// The interval between two samples of all replicas. Even the fastest cutover takes several times as long.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);
/// Samples between two scans for new replicas.
const SAMPLES_PER_SCAN: usize = 25;
/// Offset of `ControlFileData.state` and the value of `DB_IN_PRODUCTION`, from PostgreSQL's `pg_control.h`.
const STATE_OFFSET: usize = 16;
const IN_PRODUCTION: u32 = 6;

/// An interval during which a replica was observed running as primary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PrimaryInterval {
    /// The replica's unit.
    pub unit: UnitId,
    /// The replica's data center.
    pub dc: DcId,
    /// Time of the first sample.
    pub from: Timestamp,
    /// Time of the last sample.
    pub until: Timestamp,
}

/// Detects split brains by sampling which replicas of a platform run as primaries, including replicas that are created
/// later.
///
/// The monitor panics if it is dropped with conflicts that were not taken, so that no test can forget to check.
#[derive(Debug)]
pub struct PrimaryMonitor(Arc<Mutex<History>>);

impl PrimaryMonitor {
    /// Starts sampling the platform in the directory `data`, which need not exist yet.
    pub fn start(data: &Path) -> Self {
        let history = Arc::new(Mutex::new(History {
            dirs: vec![data.to_owned()],
            ..History::default()
        }));
        let weak = Arc::downgrade(&history);
        thread::spawn(move || {
            loop {
                let Some(dirs) = weak.upgrade().map(|history| lock(&history).dirs.clone()) else {
                    return;
                };

                let replicas = scan(&dirs);
                for _ in 0..SAMPLES_PER_SCAN {
                    let Some(history) = weak.upgrade() else {
                        return;
                    };
                    lock(&history).sample(&replicas);
                    thread::sleep(SAMPLE_INTERVAL);
                }
            }
        });

        Self(history)
    }

    /// Also samples the replicas in the data directory of another host.
    pub fn add(&self, data: &Path) {
        lock(&self.0).dirs.push(data.to_owned());
    }

    /// All intervals observed so far, ordered by start.
    pub fn intervals(&self) -> Vec<PrimaryInterval> {
        lock(&self.0).intervals.clone()
    }

    /// Whether a unit was observed with two primaries since the last [`Self::take_conflicts`].
    pub fn has_conflicts(&self) -> bool {
        !lock(&self.0).conflicts.is_empty()
    }

    /// Removes and returns a description of each sample in which a unit had two primaries.
    pub fn take_conflicts(&self) -> Vec<String> {
        std::mem::take(&mut lock(&self.0).conflicts)
    }
}

impl Drop for PrimaryMonitor {
    fn drop(&mut self) {
        match self.take_conflicts().first() {
            Some(first) if thread::panicking() => eprintln!("split brain: {first}"),
            Some(first) => panic!("split brain: {first}"),
            None => {}
        }
    }
}

/// Data directories by unit and data center.
type Replicas = BTreeMap<UnitId, Vec<(DcId, PathBuf)>>;

#[derive(Debug, Default)]
struct History {
    /// The data directories.
    dirs: Vec<PathBuf>,
    intervals: Vec<PrimaryInterval>,
    /// Index into `intervals` for each replica that was a primary in the last sample.
    open: BTreeMap<(UnitId, DcId), usize>,
    conflicts: Vec<String>,
}

impl History {
    fn sample(&mut self, replicas: &Replicas) {
        let previous = std::mem::take(&mut self.open);
        for (unit, replicas) in replicas {
            let now = Timestamp::now();
            let primaries: Vec<_> = replicas
                .iter()
                .filter(|(_, pgdata)| is_primary(pgdata))
                .collect();
            for (dc, _) in &primaries {
                let key = (unit.clone(), dc.clone());
                let index = previous.get(&key).copied().unwrap_or_else(|| {
                    self.intervals.push(PrimaryInterval {
                        unit: unit.clone(),
                        dc: dc.clone(),
                        from: now,
                        until: now,
                    });
                    self.intervals.len() - 1
                });
                self.intervals[index].until = now;
                self.open.insert(key, index);
            }

            // Checked twice: the first primary may have stopped before the second was sampled.
            if primaries.len() > 1
                && primaries
                    .iter()
                    .filter(|(_, pgdata)| is_primary(pgdata))
                    .count()
                    > 1
            {
                let dcs: Vec<_> = primaries.iter().map(|(dc, _)| dc.as_str()).collect();
                self.conflicts.push(format!(
                    "{unit} has primaries in {} at {now}",
                    dcs.join(" and ")
                ));
            }
        }
    }
}

/// Reads the data center from a host's configuration file. The installer's type for that file is not used, because this
/// crate would then be compiled again after every change of the agent.
fn configured_dc(host_dir: &Path) -> Option<String> {
    let config: serde_json::Value = files::read_json(&host_dir.join(HOST_FILE)).ok()??;
    config["spec"]["dc"].as_str().map(str::to_owned)
}

fn scan(dirs: &[PathBuf]) -> Replicas {
    let name = |path: &Path| {
        path.file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned()
    };
    let mut replicas = Replicas::new();

    for host_dir in dirs.iter().flat_map(|data| hosts_in(data)) {
        let dc = configured_dc(&host_dir).unwrap_or_else(|| name(&host_dir));

        for replica in subdirs(&host_dir.join("units")).unwrap_or_default() {
            if let (Ok(dc), Ok(unit)) = (DcId::new(dc.as_str()), UnitId::new(name(&replica))) {
                replicas
                    .entry(unit)
                    .or_default()
                    .push((dc, replica.join("pgdata")));
            }
        }
    }

    replicas
}

/// The host directories that can hold replicas: the directories of the hosts of `dujiang up`, and `data` itself for an
/// installed host.
fn hosts_in(data: &Path) -> Vec<PathBuf> {
    let mut dirs = subdirs(&data.join("dc")).unwrap_or_default();
    dirs.push(data.to_owned());
    dirs
}

fn is_primary(pgdata: &Path) -> bool {
    !pgdata.join("standby.signal").exists()
        && cluster_state(pgdata) == Some(IN_PRODUCTION)
        && postmaster_is_alive(pgdata) == Some(true)
}

fn cluster_state(pgdata: &Path) -> Option<u32> {
    let bytes = fs::read(pgdata.join("global/pg_control")).ok()?;
    Some(u32::from_ne_bytes(
        bytes.get(STATE_OFFSET..STATE_OFFSET + 4)?.try_into().ok()?,
    ))
}

/// Whether the postmaster in `postmaster.pid` is running, or `None` if the file or the process cannot be read. The PID
/// file can be stale, so the process's working directory must be `pgdata`. A zombie has no working directory.
fn postmaster_is_alive(pgdata: &Path) -> Option<bool> {
    let text = fs::read_to_string(pgdata.join("postmaster.pid")).ok()?;
    let pid: i32 = text.lines().next()?.trim().parse().ok()?;
    Some(proc::cwd(pid)? == fs::canonicalize(pgdata).ok()? && !is_killed(pid)?)
}

/// Whether the process has received `SIGKILL`, or `None` if its status cannot be read.
///
/// A killed process never runs its program again. It can still exist for a long time, because the kernel first finishes an
/// uninterruptible system call, for example a write to a stalled disk.
fn is_killed(pid: i32) -> Option<bool> {
    let status = Process::new(pid).ok()?.status().ok()?;

    // In the mask of pending signals, bit 0 stands for signal 1. See proc_pid_status(5).
    let bit = 1 << (Signal::SIGKILL as u32 - 1);
    Some(status.shdpnd & bit != 0)
}

#[cfg(test)]
mod tests {
    use std::process::{Child, Command, Stdio};

    use nix::sys::signal::kill;
    use nix::unistd::Pid;

    use super::*;

    /// Creates the files of a primary and a process that lives until the returned handle is dropped.
    fn fake_primary(data: &Path, dc: &str) -> Child {
        let pgdata = data.join("dc").join(dc).join("units/unit-1/pgdata");
        fs::create_dir_all(pgdata.join("global")).unwrap();

        let control = [&[0; STATE_OFFSET][..], &IN_PRODUCTION.to_ne_bytes()].concat();
        fs::write(pgdata.join("global/pg_control"), control).unwrap();

        let process = Command::new("cat")
            .current_dir(&pgdata)
            .stdin(Stdio::piped())
            .spawn()
            .unwrap();
        fs::write(pgdata.join("postmaster.pid"), process.id().to_string()).unwrap();
        process
    }

    #[test]
    #[should_panic(expected = "split brain: unit-1 has primaries in a and b")]
    fn panics_on_split_brain() {
        let data = tempfile::tempdir().unwrap();
        let monitor = PrimaryMonitor::start(data.path());
        let _processes = ["a", "b"].map(|dc| fake_primary(data.path(), dc));
        lock(&monitor.0).sample(&scan(&[data.path().to_owned()]));
    }

    #[test]
    fn frozen_process_is_killed_only_by_sigkill() {
        let data = tempfile::tempdir().unwrap();
        let mut process = fake_primary(data.path(), "a");
        let pid = i32::try_from(process.id()).unwrap();

        kill(Pid::from_raw(pid), Signal::SIGSTOP).unwrap();
        let is_killed_when_frozen = is_killed(pid);
        process.kill().unwrap();
        assert_eq!(is_killed_when_frozen, Some(false));
        assert_eq!(is_killed(pid), Some(true));

        process.wait().unwrap();
    }
}
