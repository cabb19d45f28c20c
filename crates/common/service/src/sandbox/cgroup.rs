//! Control groups, in the unified hierarchy (v2) or in one hierarchy per controller (v1).
//!
//! Processes are only in the leaves, each of which has its own memory limit. The directories above a leaf are its budget:
//!
//! ```text
//! dujiang-core-bank@HOST/     an application of the built-in environment; four times the default weight
//!   dujiang-sandbox-*         an instance, its supervisor, a database or a cache
//! dujiang-tenants/            the default weight, and a part of the host's memory and process IDs
//!   APPLICATION@HOST/         a weight in proportion to `cpu_millis`, and a part of the process IDs
//!     dujiang-sandbox-*
//! dujiang-services/           the same for the tenants' services, with eight times the weight
//! ```
//!
//! A weight divides a busy CPU, and also a busy disk whose scheduler follows weights.
//!
//! A supervisor holds a lock on each of its leaves. A leaf that is unlocked has lost its supervisor, and the process that creates the
//! next leaf removes it. The files are those of the kernel's `Documentation/admin-guide/cgroup-v2.rst` and `cgroup-v1/`.

use std::fs::{self, File};
use std::hash::{BuildHasher as _, RandomState};
use std::io::Write as _;
use std::mem::ManuallyDrop;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, io, thread};

use nix::sys::signal::{Signal, kill};
use nix::sys::sysinfo::sysinfo;
use nix::unistd::Pid;

use super::budget::Budget;
use super::spec::{Limits, Mount};
use crate::files::if_exists;

/// The name of the environment variable that selects the parent cgroup under which sandboxes are created. Its value is
/// a path as in `/proc/self/cgroup`.
const ENV_PARENT: &str = "DUJIANG_CGROUP";
const ROOT: &str = "/sys/fs/cgroup";
const PREFIX: &str = "dujiang-sandbox-";
const CORE_PREFIX: &str = "dujiang-core-";
const TENANTS: &str = "dujiang-tenants";
const SERVICES: &str = "dujiang-services";
const PROCESSES: &str = "cgroup.procs";
/// The maximum number of processes and threads in one sandbox.
pub(super) const TASKS_MAX: u32 = 4_096;
/// The CPU quota, in microseconds per scheduler period, for one thousandth of a core. The default period is 100 ms.
const QUOTA_MICROS_PER_MILLI: u64 = 100;
const CORE_MILLIS: u32 = 1_000;
/// How long after its start a program may use a whole core, even if its CPU limit is lower. An interpreter or a JVM
/// needs seconds of CPU time to start, however little it needs afterwards.
const STARTUP_BOOST: Duration = Duration::from_secs(30);
const CREATE_ATTEMPTS: usize = 20;
/// The kernel's default CPU weight in version 2, which each session of the platform's own processes has too.
const DEFAULT_WEIGHT: u64 = 100;
/// The kernel's default CPU weight in cgroup version 1 (`cpu.shares`).
const DEFAULT_SHARES: u64 = 1_024;
const CORE_APPLICATION_WEIGHT: u64 = 4 * DEFAULT_WEIGHT;
/// The CPU weight of all services together. A member that misses its peers' heartbeats is evicted from its cluster.
const SERVICES_WEIGHT: u64 = 8 * DEFAULT_WEIGHT;
/// The CPU weight of a leaf for which requests are waiting, relative to the other leaves of its application.
const URGENT_WEIGHT: u64 = 8 * DEFAULT_WEIGHT;
/// The files with a cgroup's disk weight, each with the kernel's default and range: those of the cost model, of BFQ in both
/// versions, and of CFQ. A kernel has only the files of the schedulers that are loaded.
const DISK_WEIGHTS: [(&str, u64, RangeInclusive<u64>); 4] = [
    ("io.weight", 100, 1..=10_000),
    ("io.bfq.weight", 100, 1..=1_000),
    ("blkio.bfq.weight", 100, 1..=1_000),
    ("blkio.weight", 500, 10..=1_000),
];
/// The part of the host's memory that all tenants together may use.
const TENANTS_MEMORY_PERCENT: u64 = 80;
/// The memory limit, in MiB, of the platform's process that supervises a tenant's program, such as its sidecar.
const SUPERVISOR_MEMORY_MIB: u32 = 512;

/// A Linux control group that limits the CPU, memory and number of processes of one sandbox or supervisor. Dropping it
/// kills its processes.
#[derive(Debug)]
pub struct Cgroup(Hierarchies);

#[derive(Debug)]
enum Hierarchies {
    V1 {
        cpu: Directory,
        memory: Directory,
        pids: Directory,
        /// Only a leaf with a budget has this controller, and only if the host has mounted the controller.
        blkio: Option<Directory>,
    },
    V2(Directory),
}

/// Which cgroup a limit is set on, as the number of steps up from a sandbox's own cgroup: that cgroup, its
/// application's, or the cgroup of all tenants or of all their services.
#[derive(Debug, Clone, Copy)]
enum Level {
    Leaf = 0,
    Application = 1,
    Tenants = 2,
}

/// The directory of a sandbox's cgroup in one cgroup hierarchy. It is locked while in use, so that other processes do
/// not remove it as abandoned.
#[derive(Debug)]
struct Directory {
    path: PathBuf,
    /// The mount point of the hierarchy.
    hierarchy: PathBuf,
    _lock: File,
}

impl Cgroup {
    /// The `oom_score_adj` of a tenant's processes, which makes the kernel kill them first when memory runs out (proc(5)).
    pub const TENANT_OOM_SCORE: &str = "500";

    /// Creates a cgroup with `limits` for one sandbox or process. With a `budget`, it is nested in that application's
    /// cgroup, whose shared limits and CPU weight are set too. Fails unless this process is root and the cgroup file
    /// system is writable.
    pub fn create(limits: Limits, budget: Option<&Budget>) -> io::Result<Self> {
        let delegated = env::var(ENV_PARENT).ok();
        let delegated = delegated.as_deref();
        let group = match budget {
            Some(budget) if budget.is_tenant => {
                Path::new(if budget.is_service { SERVICES } else { TENANTS }).join(&budget.name)
            }
            Some(budget) => format!("{CORE_PREFIX}{}", budget.name).into(),
            None => PathBuf::new(),
        };

        let cgroup = Self(if Path::new(ROOT).join("cgroup.controllers").exists() {
            Hierarchies::V2(Directory::in_v2(delegated, &group)?)
        } else {
            Hierarchies::V1 {
                cpu: Directory::in_v1("cpu", delegated, &group)?,
                memory: Directory::in_v1("memory", delegated, &group)?,
                pids: Directory::in_v1("pids", delegated, &group)?,
                blkio: budget.and_then(|_| Directory::in_v1("blkio", delegated, &group).ok()),
            }
        });

        // After the leaf, which keeps another process from removing the budget's directories as unused.
        match budget {
            Some(budget) if budget.is_tenant => cgroup.limit_tenant(limits, budget)?,
            Some(_) => cgroup.set_weight(Level::Application, CORE_APPLICATION_WEIGHT)?,
            None => {}
        }

        cgroup.limit_tasks(Level::Leaf, TASKS_MAX.into())?;
        if let Some(mib) = limits.memory_mib {
            cgroup.limit_memory(u64::from(mib) << 20)?;
        }
        if let Some(millis) = limits.cpu_millis {
            cgroup.limit_cpu(millis)?;
        }
        if limits.is_background {
            let level = budget.map_or(Level::Leaf, |_| Level::Application);
            cgroup.set_weight(level, DEFAULT_WEIGHT / 2)?;
        }

        Ok(cgroup)
    }

    /// Moves this process, for the rest of its life, into a new cgroup that counts toward an application's `budget`.
    /// For a tenant, the process is also limited to 512 MiB, and is among the first to be killed when memory runs out.
    /// Fails like [`Self::create`].
    pub fn confine_self(budget: &Budget) -> io::Result<()> {
        let limits = Limits {
            memory_mib: budget.is_tenant.then_some(SUPERVISOR_MEMORY_MIB),
            ..Limits::default()
        };

        // Dropping the leaf would kill this process. Its exit releases the lock.
        let cgroup = ManuallyDrop::new(Self::create(limits, Some(budget))?);
        cgroup
            .process_files()
            .try_for_each(|file| Self::join(&file))?;

        if budget.is_tenant {
            // It fails only if the score is already higher.
            let _ = write(
                Path::new("/proc/self/oom_score_adj"),
                Self::TENANT_OOM_SCORE,
            );
        }
        Ok(())
    }

    /// Moves this process into the cgroup of one of the [`Self::process_files`].
    pub fn join(process_file: &Path) -> io::Result<()> {
        write(process_file, "0")
    }

    /// Gives the leaf of process `pid` precedence on a busy CPU over the other leaves of its application, or ends that
    /// precedence. Other applications keep their shares. Does nothing if the process is in no leaf.
    pub fn set_urgent(pid: i32, is_urgent: bool) -> io::Result<()> {
        let weight = if is_urgent {
            URGENT_WEIGHT
        } else {
            DEFAULT_WEIGHT
        };
        let memberships = fs::read_to_string(format!("/proc/{pid}/cgroup"))?;

        for line in memberships.lines().filter(|line| line.contains(PREFIX)) {
            let Some((controllers, leaf)) = line.split_once(":/") else {
                continue;
            };

            if controllers == "0:" {
                let file = Path::new(ROOT).join(leaf).join("cpu.weight");
                write(&file, &weight.to_string())?;
            } else if controllers.split([':', ',']).any(|name| name == "cpu") {
                let file = Path::new(ROOT).join("cpu").join(leaf).join("cpu.shares");
                write(
                    &file,
                    &(weight * DEFAULT_SHARES / DEFAULT_WEIGHT).to_string(),
                )?;
            }
        }

        Ok(())
    }

    /// Limits the memory and process count of all tenants together, and the process count and CPU weight of this
    /// cgroup's application. These limits leave a reserve to the platform, the built-in environment and the other
    /// tenants.
    fn limit_tenant(&self, limits: Limits, budget: &Budget) -> io::Result<()> {
        if budget.is_service {
            self.set_weight(Level::Tenants, SERVICES_WEIGHT)?;
        }

        let tasks = host_tasks_max()?;
        self.limit_tasks(Level::Tenants, tasks / 2)?;
        self.limit_tasks(Level::Application, tasks / 4)?;

        let bytes = sysinfo()?.ram_total() / 100 * TENANTS_MEMORY_PERCENT;
        match &self.0 {
            Hierarchies::V1 { memory, .. } => {
                memory.set(Level::Tenants, "memory.limit_in_bytes", bytes)?;
            }
            Hierarchies::V2(all) => all.set(Level::Tenants, "memory.max", bytes)?,
        }

        // Only an instance knows its application's CPU limit. Until one starts, the application weighs as much as one core.
        limits.cpu_millis.map_or(Ok(()), |millis| {
            let weight = DEFAULT_WEIGHT * u64::from(millis) / u64::from(CORE_MILLIS);
            self.set_weight(Level::Application, weight.clamp(1, 10_000))
        })
    }

    fn set_weight(&self, level: Level, weight: u64) -> io::Result<()> {
        if let Hierarchies::V1 {
            blkio: Some(disk), ..
        }
        | Hierarchies::V2(disk) = &self.0
        {
            for (file, default, range) in DISK_WEIGHTS {
                let scaled =
                    (weight * default / DEFAULT_WEIGHT).clamp(*range.start(), *range.end());
                // A database must start even without its share of the disk.
                if let Err(error) = if_exists(disk.set(level, file, scaled)) {
                    tracing::error!(%error, "cannot set the disk weight");
                }
            }
        }

        match &self.0 {
            Hierarchies::V1 { cpu, .. } => cpu.set(
                level,
                "cpu.shares",
                weight * DEFAULT_SHARES / DEFAULT_WEIGHT,
            ),
            Hierarchies::V2(all) => all.set(level, "cpu.weight", weight),
        }
    }

    fn limit_tasks(&self, level: Level, tasks: u64) -> io::Result<()> {
        let (Hierarchies::V1 { pids, .. } | Hierarchies::V2(pids)) = &self.0;
        pids.set(level, "pids.max", tasks)
    }

    fn limit_memory(&self, bytes: u64) -> io::Result<()> {
        let swap = match &self.0 {
            Hierarchies::V1 { memory, .. } => {
                memory.set(Level::Leaf, "memory.limit_in_bytes", bytes)?;
                memory.set(Level::Leaf, "memory.memsw.limit_in_bytes", bytes)
            }
            Hierarchies::V2(all) => {
                all.set(Level::Leaf, "memory.max", bytes)?;
                all.set(Level::Leaf, "memory.swap.max", 0)
            }
        };

        // Swap accounting is optional.
        if_exists(swap).map(drop)
    }

    fn limit_cpu(&self, millis: u32) -> io::Result<()> {
        let file = match &self.0 {
            Hierarchies::V1 { cpu, .. } => cpu.path.join("cpu.cfs_quota_us"),
            Hierarchies::V2(all) => all.path.join("cpu.max"),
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

    /// Limits the leaf's reads from the disk `MAJOR:MINOR`, and separately its writes.
    pub(super) fn limit_disk(
        &self,
        disk: &str,
        bytes_per_s: u64,
        operations_per_s: u32,
    ) -> io::Result<()> {
        match &self.0 {
            Hierarchies::V1 { blkio: None, .. } => {
                Err(io::Error::other("the blkio controller is not mounted"))
            }
            Hierarchies::V1 {
                blkio: Some(blkio), ..
            } => {
                for direction in ["read", "write"] {
                    for (unit, value) in [("bps", bytes_per_s), ("iops", operations_per_s.into())] {
                        let file = format!("blkio.throttle.{direction}_{unit}_device");
                        write(&blkio.path.join(file), &format!("{disk} {value}"))?;
                    }
                }
                Ok(())
            }
            Hierarchies::V2(all) => write(
                &all.path.join("io.max"),
                &format!(
                    "{disk} rbps={bytes_per_s} wbps={bytes_per_s} riops={operations_per_s} wiops={operations_per_s}"
                ),
            ),
        }
    }

    /// Whether [`Self::limit_disk`] also covers what the kernel writes back from the page cache.
    pub(super) fn limits_buffered_writes(&self) -> bool {
        matches!(self.0, Hierarchies::V2(_))
    }

    fn directories(&self) -> Vec<&Directory> {
        match &self.0 {
            Hierarchies::V1 {
                cpu,
                memory,
                pids,
                blkio,
            } => [cpu, memory, pids].into_iter().chain(blkio).collect(),
            Hierarchies::V2(all) => vec![all],
        }
    }

    /// The `cgroup.procs` files of this cgroup, one per hierarchy. A process joins the cgroup by writing `0` to each.
    pub fn process_files(&self) -> impl Iterator<Item = PathBuf> {
        self.directories()
            .into_iter()
            .map(|directory| directory.path.join(PROCESSES))
    }

    /// The processes that are currently in the cgroup.
    pub(super) fn processes(&self) -> Vec<Pid> {
        let (Hierarchies::V1 { pids, .. } | Hierarchies::V2(pids)) = &self.0;
        processes_of(&pids.path)
    }

    /// Kills the cgroup's processes. A process that is forked meanwhile dies with its PID namespace.
    pub(super) fn kill(&self) {
        kill_all(self.processes());
    }

    /// The mounts that show the program its own cgroup limits, from which a JVM or Node.js sizes its heap.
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

    /// The memory of the cgroup's processes that the kernel cannot reclaim, in bytes.
    pub(super) fn anonymous_bytes(&self) -> Option<u64> {
        let (directory, prefix) = match &self.0 {
            Hierarchies::V1 { memory, .. } => (memory, "total_rss "),
            Hierarchies::V2(all) => (all, "anon "),
        };

        let statistics = fs::read_to_string(directory.path.join("memory.stat")).ok()?;
        let mut lines = statistics.lines();
        lines.find_map(|line| line.strip_prefix(prefix)?.parse().ok())
    }

    /// Whether the kernel has killed a process for lack of memory.
    pub fn has_oom_kill(&self) -> bool {
        let file = match &self.0 {
            Hierarchies::V1 { memory, .. } => memory.path.join("memory.oom_control"),
            Hierarchies::V2(all) => all.path.join("memory.events"),
        };

        let events = fs::read_to_string(file).unwrap_or_default();
        events
            .lines()
            .filter_map(|line| line.strip_prefix("oom_kill "))
            .any(|count| count != "0")
    }
}

impl Directory {
    /// Creates a leaf in the version 1 hierarchy of `controller`. By default the leaf is below the supervisor's own
    /// cgroup, whose limits then apply too.
    fn in_v1(controller: &str, delegated: Option<&str>, group: &Path) -> io::Result<Self> {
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

        Self::create(&parent, group, hierarchy)
    }

    /// Creates a leaf in the unified hierarchy. The leaf is never below the supervisor's own cgroup, because a cgroup
    /// with processes cannot enable controllers for its children.
    fn in_v2(delegated: Option<&str>, group: &Path) -> io::Result<Self> {
        let enable = |dir: &Path| {
            let control = dir.join("cgroup.subtree_control");
            // A host without this controller still isolates programs. `limit_disk` then fails, which is reported.
            let _ = write(&control, "+io");
            write(&control, "+cpu +memory +pids")
        };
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
        let leaf = Self::create(&parent, group, root.to_owned())?;

        let mut ancestor = parent;
        for name in group {
            ancestor.push(name);
            enable(&ancestor)?;
        }
        Ok(leaf)
    }

    fn create(parent: &Path, group: &Path, hierarchy: PathBuf) -> io::Result<Self> {
        remove_abandoned(parent)?;

        // Until it is locked, another supervisor can take it for abandoned, and remove its empty ancestors too.
        for attempt in 0..CREATE_ATTEMPTS {
            let path = parent.join(group).join(format!(
                "{PREFIX}{:016x}",
                RandomState::new().hash_one(attempt)
            ));
            if_exists(fs::create_dir_all(&path))?;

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

    fn set(&self, level: Level, file: &str, value: u64) -> io::Result<()> {
        let dir = self.path.ancestors().nth(level as usize);
        write(
            &dir.ok_or(io::ErrorKind::NotFound)?.join(file),
            &value.to_string(),
        )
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

/// The number of processes and threads that the kernel allows on the whole host.
fn host_tasks_max() -> io::Result<u64> {
    let read = |name: &str| {
        let text = fs::read_to_string(Path::new("/proc/sys/kernel").join(name))?;
        text.trim().parse::<u64>().map_err(io::Error::other)
    };
    Ok(read("pid_max")?.min(read("threads-max")?))
}

/// Cleans up the cgroups below `parent` whose supervisor has died, recognized by their released lock: kills their
/// processes and removes them. Also removes application cgroups that are then empty.
fn remove_abandoned(parent: &Path) -> io::Result<()> {
    for entry in fs::read_dir(parent)?.flatten() {
        let path = entry.path();
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_group = |dir: &Path| dir.ends_with(TENANTS) || dir.ends_with(SERVICES);
        let is_budget = name.starts_with(CORE_PREFIX) || (is_group(parent) && path.is_dir());

        if is_budget || is_group(&path) {
            // Another process may remove the directory first. The kernel refuses to remove one that is in use.
            let _ = remove_abandoned(&path);
            let _ = fs::remove_dir(&path);
        } else if name.starts_with(PREFIX)
            && let Some(_lock) = try_lock(&path)
        {
            remove(&path);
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
