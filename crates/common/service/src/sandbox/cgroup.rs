//! A sandbox's control group, in the unified hierarchy (v2) or in one hierarchy per controller (v1).
//!
//! A supervisor holds a lock on each of its directories. One that is unlocked has lost its supervisor, and the process that creates the
//! next sandbox removes it. The files are those of the kernel's `Documentation/admin-guide/cgroup-v2.rst` and `cgroup-v1/`.

use std::fs::{self, File};
use std::hash::{BuildHasher as _, RandomState};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, io, thread};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::spec::{Limits, Mount};
use crate::files::if_exists;

/// Names the cgroup that is delegated to the sandboxes, as in `/proc/self/cgroup`.
const ENV_PARENT: &str = "DUJIANG_CGROUP";
const ROOT: &str = "/sys/fs/cgroup";
const PREFIX: &str = "dujiang-sandbox-";
const PROCESSES: &str = "cgroup.procs";
/// Processes and threads of one sandbox.
pub(super) const TASKS_MAX: u32 = 4_096;
/// One core is 100 ms in each of the scheduler's default periods.
const QUOTA_MICROS_PER_MILLI: u64 = 100;
const CORE_MILLIS: u32 = 1_000;
/// For this long a program may use a whole core. An interpreter or a JVM needs seconds of CPU time to start, however little it
/// needs afterwards.
const STARTUP_BOOST: Duration = Duration::from_secs(30);
const CREATE_ATTEMPTS: usize = 5;

/// Dropping it kills its processes.
#[derive(Debug)]
pub(super) enum Cgroup {
    V1 {
        cpu: Directory,
        memory: Directory,
        pids: Directory,
    },
    V2(Directory),
}

/// A cgroup in one hierarchy.
#[derive(Debug)]
pub(super) struct Directory {
    path: PathBuf,
    /// The mount point of the hierarchy.
    hierarchy: PathBuf,
    _lock: File,
}

impl Cgroup {
    pub(super) fn create(limits: Limits) -> io::Result<Self> {
        let delegated = env::var(ENV_PARENT).ok();
        let delegated = delegated.as_deref();
        let cgroup = if Path::new(ROOT).join("cgroup.controllers").exists() {
            Self::V2(Directory::in_v2(delegated)?)
        } else {
            Self::V1 {
                cpu: Directory::in_v1("cpu", delegated)?,
                memory: Directory::in_v1("memory", delegated)?,
                pids: Directory::in_v1("pids", delegated)?,
            }
        };

        let (Self::V1 { pids, .. } | Self::V2(pids)) = &cgroup;
        pids.set("pids.max", TASKS_MAX.into())?;
        if let Some(mib) = limits.memory_mib {
            cgroup.limit_memory(u64::from(mib) << 20)?;
        }
        if let Some(millis) = limits.cpu_millis {
            cgroup.limit_cpu(millis)?;
        }
        if limits.is_background {
            match &cgroup {
                Self::V1 { cpu, .. } => cpu.set("cpu.shares", 512)?,
                Self::V2(all) => all.set("cpu.weight", 50)?,
            }
        }

        Ok(cgroup)
    }

    fn limit_memory(&self, bytes: u64) -> io::Result<()> {
        let swap = match self {
            Self::V1 { memory, .. } => {
                memory.set("memory.limit_in_bytes", bytes)?;
                memory.set("memory.memsw.limit_in_bytes", bytes)
            }
            Self::V2(all) => {
                all.set("memory.max", bytes)?;
                all.set("memory.swap.max", 0)
            }
        };

        // Swap accounting is optional.
        if_exists(swap).map(drop)
    }

    fn limit_cpu(&self, millis: u32) -> io::Result<()> {
        let file = match self {
            Self::V1 { cpu, .. } => cpu.path.join("cpu.cfs_quota_us"),
            Self::V2(all) => all.path.join("cpu.max"),
        };

        // Version 1 rejects a quota above the parent's.
        let available = thread::available_parallelism()?.get() as u64 * u64::from(CORE_MILLIS);
        let set = move |millis: u32| {
            let quota = u64::from(millis).min(available) * QUOTA_MICROS_PER_MILLI;
            write(&file, &quota.to_string())
        };

        set(millis.max(CORE_MILLIS))?;
        if millis < CORE_MILLIS {
            thread::Builder::new().spawn(move || {
                thread::sleep(STARTUP_BOOST);
                if let Err(error) = if_exists(set(millis)) {
                    tracing::error!(%error, "cannot apply the CPU limit");
                }
            })?;
        }

        Ok(())
    }

    fn directories(&self) -> Vec<&Directory> {
        match self {
            Self::V1 { cpu, memory, pids } => vec![cpu, memory, pids],
            Self::V2(all) => vec![all],
        }
    }

    /// The files to which a process writes `0` to join.
    pub(super) fn process_files(&self) -> impl Iterator<Item = PathBuf> {
        self.directories()
            .into_iter()
            .map(|directory| directory.path.join(PROCESSES))
    }

    /// The processes that are in it now.
    pub(super) fn processes(&self) -> Vec<Pid> {
        let (Self::V1 { pids, .. } | Self::V2(pids)) = self;
        processes_of(&pids.path)
    }

    /// Kills its processes. One that is forked meanwhile dies with its PID namespace.
    pub(super) fn kill(&self) {
        kill_all(self.processes());
    }

    /// Shows the program its own limits, by which a JVM or Node.js sizes its heap.
    pub(super) fn mounts(&self) -> impl Iterator<Item = Mount> {
        // A JVM ignores version 1 unless it also finds these. One that is a symbolic link is mounted together with `cpu`.
        let others = ["cpuset", "cpuacct"]
            .into_iter()
            .map(|controller| Path::new(ROOT).join(controller))
            .filter(|path| path.is_dir() && !path.is_symlink());

        self.directories()
            .into_iter()
            .map(|directory| Mount::read_only(&directory.path).at(&directory.hierarchy))
            .chain(others.map(Mount::read_only))
    }

    /// Whether the kernel has killed a process for lack of memory.
    pub(super) fn has_oom_kill(&self) -> bool {
        let file = match self {
            Self::V1 { memory, .. } => memory.path.join("memory.oom_control"),
            Self::V2(all) => all.path.join("memory.events"),
        };

        let events = fs::read_to_string(file).unwrap_or_default();
        events
            .lines()
            .filter_map(|line| line.strip_prefix("oom_kill "))
            .any(|count| count != "0")
    }
}

impl Directory {
    /// By default below the supervisor's own cgroup, whose limits then apply too.
    fn in_v1(controller: &str, delegated: Option<&str>) -> io::Result<Self> {
        let hierarchy = Path::new(ROOT).join(controller);
        let memberships = fs::read_to_string("/proc/self/cgroup")?;
        let own = memberships.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            controllers
                .split(',')
                .any(|name| name == controller)
                .then_some(path)
        });

        // A container may have its own cgroup mounted as the root.
        let parent = [delegated, own, Some("/")]
            .into_iter()
            .flatten()
            .map(|path| hierarchy.join(path.trim_start_matches('/')))
            .find(|path| path.join(PROCESSES).exists())
            .ok_or_else(|| {
                io::Error::other(format!("the {controller} controller is not mounted"))
            })?;

        Self::create(&parent, hierarchy)
    }

    /// Never below the supervisor's own cgroup: one that has processes cannot enable controllers for its children.
    fn in_v2(delegated: Option<&str>) -> io::Result<Self> {
        let enable = |dir: &Path| write(&dir.join("cgroup.subtree_control"), "+cpu +memory +pids");
        let root = Path::new(ROOT);
        let parent = root.join(delegated.unwrap_or("dujiang").trim_start_matches('/'));
        if delegated.is_none() {
            enable(root)?;
            fs::create_dir_all(&parent)?;
        }

        // The process that keeps a delegated unit active moves into a leaf.
        for pid in fs::read_to_string(parent.join(PROCESSES))?.lines() {
            let leaf = parent.join("init");
            fs::create_dir_all(&leaf)?;
            write(&leaf.join(PROCESSES), pid)?;
        }

        enable(&parent)?;
        Self::create(&parent, root.to_owned())
    }

    fn create(parent: &Path, hierarchy: PathBuf) -> io::Result<Self> {
        remove_abandoned(parent)?;

        // Until it is locked, another supervisor can take it for abandoned.
        for attempt in 0..CREATE_ATTEMPTS {
            let path = parent.join(format!(
                "{PREFIX}{:016x}",
                RandomState::new().hash_one(attempt)
            ));
            fs::create_dir(&path)?;

            if let Some(lock) = try_lock(&path)
                && path.exists()
            {
                return Ok(Self {
                    path,
                    hierarchy,
                    _lock: lock,
                });
            }
        }

        Err(io::ErrorKind::ResourceBusy.into())
    }

    fn set(&self, file: &str, value: u64) -> io::Result<()> {
        write(&self.path.join(file), &value.to_string())
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        remove(&self.path);
    }
}

fn write(path: &Path, value: &str) -> io::Result<()> {
    File::options()
        .write(true)
        .open(path)
        .and_then(|mut file| file.write_all(value.as_bytes()))
        .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))
}

fn try_lock(path: &Path) -> Option<File> {
    File::open(path).ok().filter(|file| file.try_lock().is_ok())
}

fn remove_abandoned(parent: &Path) -> io::Result<()> {
    for entry in fs::read_dir(parent)?.flatten() {
        if entry.file_name().to_string_lossy().starts_with(PREFIX)
            && let Some(_lock) = try_lock(&entry.path())
        {
            remove(&entry.path());
        }
    }

    Ok(())
}

/// Kills a cgroup's processes. If they take time to exit, the directory is left for [`remove_abandoned`].
fn remove(path: &Path) {
    kill_all(processes_of(path));
    let _ = fs::remove_dir(path);
}

fn processes_of(path: &Path) -> Vec<Pid> {
    let listed = fs::read_to_string(path.join(PROCESSES)).unwrap_or_default();

    // A process in another PID namespace is listed as 0.
    listed
        .lines()
        .filter_map(|line| line.parse::<i32>().ok().filter(|pid| *pid > 0))
        .map(Pid::from_raw)
        .collect()
}

fn kill_all(processes: Vec<Pid>) {
    for pid in processes {
        // It fails only if the process has already exited.
        let _ = kill(pid, Signal::SIGKILL);
    }
}
