//! Assembles a sandbox from the isolation that the host supports, and builds the command that enters it.
//!
//! The command is a chain of tools, each of which executes the next:
//!
//! ```text
//! setpriv (dies with the supervisor) → bash (descriptors, cgroup) → nsenter (network, file systems) → bwrap (other namespaces, mounts, seccomp)
//!   → setpriv (user) → env (environment) → prlimit → the program
//! ```
//!
//! In an [`image`], `dujiang enter-image` takes the place of the last three tools.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fmt::Write as _;
use std::fs::{self, File, Permissions};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, OnceLock};
use std::{env, io};

use dujiang_types::isolation::{DiskEnforcement, EgressRule, IoEnforcement};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, geteuid};

use super::bandwidth;
use super::bubblewrap;
use super::cgroup::{Cgroup, TASKS_MAX};
use super::disk::{self, DiskMonitor, Eviction};
use super::egress::Egress;
use super::fuse::Fuse;
use super::image;
use super::mount_namespace::MountNamespace;
use super::network::Network;
use super::policy::{self, PolicyWatcher};
use super::refusals::Refusals;
use super::root::Root;
use super::seccomp;
use super::spec::{APP_DIR, ImageRoot, Limits, Mount, NetworkMode, Spec};
use super::volume::Volume;
use crate::process::OutputRelay;
use crate::{files, proc};

/// The name of the environment variable that lists, separated by commas, which of the agent's own environment variables
/// are passed into all sandboxes of a host.
const ENV_INHERITED: &str = "DUJIANG_SANDBOX_ENV";
/// A bash script that prepares the sandbox's process, and then executes the rest of its arguments.
///
/// 1. It closes the descriptors that the platform has inherited from its own parent. A POSIX shell could do this only
///    up to descriptor 9.
/// 2. If `$1` is not empty, it opens the seccomp filters `$1.3` to `$1.5` as descriptors 3 to 5.
/// 3. If `$2` is not empty, it opens that process namespace as descriptor 6.
/// 4. It joins the cgroups whose process files precede `--`.
const PREPARE: &str = r#"
for path in /proc/self/fd/*; do fd=${path##*/}; if ((fd > 2)); then exec {fd}>&-; fi; done
if [ -n "$1" ]; then exec 3< "$1.3" 4< "$1.4" 5< "$1.5"; fi
if [ -n "$2" ]; then exec 6< "$2"; fi
shift 2
while [ "$1" != -- ]; do echo 0 > "$1"; shift; done
shift
exec "$@""#;
/// The system call filters, in the sandbox's directory. The extension of each file is its descriptor.
const FILTER_FILE: &str = "seccomp";
const FILTER_DESCRIPTORS: [&str; 3] = ["3", "4", "5"];
const NAMESPACE_DESCRIPTOR: &str = "6";
/// The program's PID in its namespace, after bubblewrap's init.
const PROGRAM_PID: i32 = 2;

/// Which kinds of isolation this host can give to sandboxed programs: namespaces, and resource limits through cgroups.
#[derive(Debug, Clone)]
pub struct Support {
    /// Whether the host can isolate sandboxed programs in their own Linux namespaces.
    pub has_namespaces: bool,
    /// Whether the host can limit the CPU time, memory and disk space of programs, which needs cgroups.
    pub has_cgroups: bool,
    /// Which isolation the host cannot provide and why, as text; `None` if nothing is missing.
    pub missing: Option<String>,
}

impl Support {
    const FULL: Self = Self {
        has_namespaces: true,
        has_cgroups: true,
        missing: None,
    };

    /// Finds out which isolation this host can provide, by trying to create namespaces and a cgroup. The result is
    /// cached for the life of this process.
    pub fn of_host() -> &'static Self {
        static SUPPORT: OnceLock<Support> = OnceLock::new();
        SUPPORT.get_or_init(Self::probe)
    }

    fn probe() -> Self {
        if !geteuid().is_root() {
            return Self {
                has_namespaces: false,
                has_cgroups: false,
                missing: Some("the agent is not root".to_owned()),
            };
        }

        let namespaces = Network::create(None)
            .and_then(|network| Egress::start(&network)?.allow(BTreeSet::new()))
            .and_then(|()| bubblewrap::probe())
            .and_then(|()| seccomp::filters());
        let cgroup = Cgroup::create(Limits::default(), None);

        let mut missing = Vec::new();
        if let Err(error) = &namespaces {
            missing.push(format!("no namespaces: {error}"));
        }
        if let Err(error) = &cgroup {
            missing.push(format!("no CPU, memory and disk limits: {error}"));
        }

        Self {
            has_namespaces: namespaces.is_ok(),
            has_cgroups: cgroup.is_ok(),
            missing: (!missing.is_empty()).then(|| missing.join("; ")),
        }
    }

    /// Explains why a production platform refuses to run programs on this host, with the remedy. `None` if the host
    /// provides full isolation.
    pub fn refusal(&self) -> Option<String> {
        let missing = self.missing.as_ref()?;
        Some(format!(
            "production requires isolation, which is not enforced on this host ({missing}); restart its agent as root, with \
             bubblewrap, iproute2, nftables and a writable cgroup file system"
        ))
    }
}

/// How a further command enters a sandbox.
#[derive(Debug, Clone, Copy, Default)]
pub struct Entry<'a> {
    /// The process namespace to join, from [`Sandbox::process_namespace`]. By default, the command gets its own.
    pub namespace: Option<&'a File>,
    /// Whether the standard input is a terminal, which becomes the command's controlling terminal.
    pub has_terminal: bool,
    /// Whether the command is one of the host's programs, also if the sandbox has an image.
    pub is_tool: bool,
}

/// The sandbox of one program. Dropping it kills the processes in its cgroup, and removes its directory.
#[derive(Debug)]
pub struct Sandbox {
    spec: Spec,
    support: Support,
    /// The mounts that the program sees. Empty if the host provides no namespaces.
    mounts: Vec<Mount>,
    /// The namespace with the volume and the root. `None` if the sandbox needs neither, or the host provides no namespaces.
    namespace: Option<MountNamespace>,
    root: Option<Root>,
    network: Network,
    egress: Option<Arc<Egress>>,
    cgroup: Option<Arc<Cgroup>>,
    /// The cgroup of a service's checks, which must answer while the server uses up its CPU limit.
    checks: Option<Cgroup>,
    disk: Option<DiskLimit>,
    io: Option<IoEnforcement>,
    eviction: Arc<OnceLock<Eviction>>,
}

/// The number of bytes that a sandboxed program may store, with the fixed-size volume that enforces this limit if the
/// host could provide one.
#[derive(Debug)]
struct DiskLimit {
    bytes: u64,
    /// Without a volume, the limit is enforced by a scan and by `RLIMIT_FSIZE`.
    volume: io::Result<Arc<Volume>>,
}

impl DiskLimit {
    fn create(spec: &Spec, mib: u32, namespace: Option<&MountNamespace>) -> io::Result<Self> {
        let mut bytes = u64::from(mib) << 20;
        // A program could fill the rest of an almost full disk before its first measurement. A kept volume keeps its size.
        if spec.kept.is_none() {
            bytes = disk::current_limit(&spec.dir, bytes)?;
        }

        let volume = match namespace {
            Some(namespace) => Volume::create(spec, namespace, bytes).map(Arc::new),
            None => Err(io::ErrorKind::Unsupported.into()),
        };
        if spec.refuses_scan
            && let Err(error) = &volume
        {
            // A program can hide files from a scan, and fill the disk of the host's databases.
            return Err(io::Error::other(format!(
                "production requires a file system for each program ({error}); give this host loop devices, ext4, overlayfs and mke2fs"
            )));
        }
        Ok(Self { bytes, volume })
    }

    fn enforcement(&self) -> DiskEnforcement {
        match &self.volume {
            Ok(_) => DiskEnforcement::FileSystem,
            Err(error) => DiskEnforcement::Scan {
                reason: error.to_string(),
            },
        }
    }
}

impl Sandbox {
    /// Creates a sandbox, which blocks for some milliseconds. If the spec requires isolation and the host lacks any
    /// part of it, either this function or the sandbox's command fails.
    pub fn create(spec: Spec) -> io::Result<Self> {
        Self::assemble(spec)
            .map_err(|error| io::Error::other(format!("cannot create the sandbox: {error}")))
    }

    fn assemble(mut spec: Spec) -> io::Result<Self> {
        let is_root = geteuid().is_root();
        if spec.is_required && !is_root {
            return Err(io::Error::other(
                Support::of_host().refusal().unwrap_or_default(),
            ));
        }
        let support = if spec.is_required {
            Support::FULL
        } else {
            Support::of_host().clone()
        };

        let tmp = spec.dir.join("tmp");
        files::remove_dir(&spec.dir)?;
        fs::create_dir_all(&spec.dir)?;
        files::create_private_dir(&tmp)?;

        let cgroup = support
            .has_cgroups
            .then(|| Cgroup::create(spec.limits, spec.budget.as_ref()))
            .transpose()?;
        let mut mounts = Vec::new();
        let mut root = None;
        if support.has_namespaces {
            fs::set_permissions(&spec.dir, Permissions::from_mode(0o700))?;
            fs::set_permissions(&tmp, Permissions::from_mode(0o1777))?;
            for (descriptor, filter) in FILTER_DESCRIPTORS.iter().zip(seccomp::filters()?) {
                let path = spec.dir.join(FILTER_FILE).with_extension(descriptor);
                fs::write(path, filter)?;
            }
            mounts = bubblewrap::standard_mounts(&spec, &tmp)?;
            mounts.extend(cgroup.iter().flat_map(Cgroup::mounts));
            mounts.extend_from_slice(&spec.mounts);
            if let Some(settings) = &spec.read_only {
                let scratch = root
                    .insert(Root::arrange(&spec, settings, &mounts)?)
                    .scratch();
                mounts.push(scratch.clone());
                mounts.extend_from_slice(&settings.files);
                spec.mounts.push(scratch);
            }
            // This mount is the last, so that root creates no mount point among the program's own files.
            mounts.extend(spec.persistent.clone());
        } else if spec.persistent.is_some() {
            return Err(io::Error::other(
                "a volume needs a host that supports namespaces",
            ));
        } else if is_root {
            chown(&tmp, Some(spec.uid), Some(spec.uid))?;
        }

        let is_private = support.has_namespaces && spec.network == NetworkMode::Private;
        let network = is_private
            .then(|| Network::create(spec.machine.as_ref()))
            .transpose()?;
        let egress = network.as_ref().map(Egress::start).transpose()?;

        // Without a cgroup, nothing could evict the program.
        let disk_mib = cgroup.as_ref().and(spec.limits.disk_mib);
        let has_mounts = support.has_namespaces && (disk_mib.is_some() || root.is_some());
        let namespace = has_mounts.then(MountNamespace::create).transpose()?;
        let disk = disk_mib
            .map(|mib| DiskLimit::create(&spec, mib, namespace.as_ref()))
            .transpose()?;
        if let (Some(root), Some(namespace), Some(settings)) =
            (&mut root, &namespace, &spec.read_only)
        {
            root.mount(namespace, &settings.home)?;
        }

        let network = network.unwrap_or_default();
        let is_tenant = spec.budget.as_ref().is_some_and(|budget| budget.is_tenant);
        let volume = disk.as_ref().and_then(|disk| disk.volume.as_deref().ok());
        let io = match &cgroup {
            Some(cgroup) if is_tenant => Some(bandwidth::limit(&spec, cgroup, volume, &network)),
            _ => None,
        };

        let check_limits = Limits {
            memory_mib: spec.limits.memory_mib,
            ..Limits::default()
        };
        let service = spec.budget.as_ref().filter(|budget| budget.is_service);
        let checks = (cgroup.is_some() && service.is_some())
            .then(|| Cgroup::create(check_limits, service))
            .transpose()?;

        let sandbox = Self {
            checks,
            spec,
            support,
            mounts,
            namespace,
            root,
            network,
            egress: egress.map(Arc::new),
            cgroup: cgroup.map(Arc::new),
            disk,
            io,
            eviction: Arc::default(),
        };
        sandbox.monitor_disk(tmp)?;
        Ok(sandbox)
    }

    fn monitor_disk(&self, tmp: PathBuf) -> io::Result<()> {
        let Some((disk, cgroup)) = self.disk.as_ref().zip(self.cgroup.as_ref()) else {
            return Ok(());
        };

        let writable = self.spec.mounts.iter().filter(|mount| mount.is_writable);
        let mut dirs = vec![tmp];
        dirs.extend(writable.map(|mount| mount.source.clone()));

        let monitor = DiskMonitor {
            uid: self.spec.uid,
            dirs,
            limit_bytes: disk.bytes,
            volume: disk.volume.as_ref().map_or_default(Arc::downgrade),
            cgroup: Arc::downgrade(cgroup),
            eviction: Arc::clone(&self.eviction),
        };
        monitor.start()
    }

    /// Tells whether the program was evicted, which means that its processes are killed for exceeding the disk limit.
    /// Returns the usage and the limit if so, and `None` otherwise. After an eviction, the caller must empty the
    /// writable mounts.
    pub fn eviction(&self) -> Option<Eviction> {
        self.eviction.get().copied().or_else(|| {
            // The program may have exited on `ENOSPC` before the next measurement.
            let disk = self.disk.as_ref()?;
            let used = disk.volume.as_ref().ok()?.used_bytes().ok()?;
            Eviction::for_usage(used, disk.bytes)
        })
    }

    /// Completes a read-only root: mounts the writable paths that have a volume. Call this once, after
    /// [`Self::mount_fuse`] and before the program starts. Blocks on the volumes.
    pub fn open_paths(&self) -> io::Result<()> {
        let Some((root, namespace)) = self.root.as_ref().zip(self.namespace.as_ref()) else {
            return Ok(());
        };

        root.attach_volumes(namespace, &self.mounts, |program| {
            self.tool_command(program, &BTreeMap::new())
        })
    }

    /// The first paths outside its writable paths that the program has tried to write, as for
    /// [`super::read_refused_writes`].
    pub fn refused_writes(&self) -> Vec<String> {
        let refusals = self.root.as_ref().and_then(|root| root.refusals.as_deref());
        refusals.map_or_default(Refusals::collect)
    }

    /// What enforces the disk limit; `None` if nothing does.
    pub fn disk_enforcement(&self) -> Option<DiskEnforcement> {
        self.disk.as_ref().map(DiskLimit::enforcement)
    }

    /// The limits on disk and network traffic that are in force; `None` unless the program is a tenant's.
    pub fn io_enforcement(&self) -> Option<IoEnforcement> {
        self.io.clone()
    }

    /// Moves this process, the sandbox's supervisor, into the cgroup budget of the sandboxed application, so that its
    /// own CPU and memory count toward that application. Does nothing without cgroups or a budget. Only for a process
    /// that supervises just this sandbox.
    pub fn confine_supervisor(&self) -> io::Result<()> {
        match &self.spec.budget {
            Some(budget) if self.cgroup.is_some() => Cgroup::confine_self(budget),
            _ => Ok(()),
        }
    }

    /// Sends the output of a [`Self::command`] through a pipe that the program's user owns. Drop the relay after its exit.
    pub fn relay_output(&self, command: &mut Command) -> io::Result<OutputRelay> {
        let owner = self.owner();
        match self.root.as_ref().and_then(|root| root.refusals.clone()) {
            Some(refusals) => {
                OutputRelay::attach_observed(command, owner, move |part| refusals.read_output(part))
            }
            None => OutputRelay::attach(command, owner),
        }
    }

    /// The network in which the sandboxed program runs, through which its supervisor can listen on and connect to the
    /// program's loopback ports.
    pub fn network(&self) -> &Network {
        &self.network
    }

    /// Translates a path on the host into the path under which the sandboxed program sees the same file. A path that is
    /// in no mount is returned unchanged.
    pub fn path(&self, path: impl AsRef<Path>) -> PathBuf {
        let path = path.as_ref();
        if self.root.is_some() && path == self.spec.workdir {
            return APP_DIR.into();
        }

        let mut visible = self.mounts.iter().filter_map(|mount| {
            let rest = path.strip_prefix(&mount.source).ok()?;
            Some(mount.target.iter().chain(rest).collect::<PathBuf>())
        });

        // `/tmp` comes first, although a later mount may contain its source.
        let found = if path.starts_with(&self.spec.dir) {
            visible.next()
        } else {
            visible.next_back()
        };
        found.unwrap_or_else(|| path.to_owned())
    }

    /// Replaces the outside addresses that the program can connect to. At first there are none.
    pub fn allow(&self, rules: BTreeSet<EgressRule>) -> io::Result<()> {
        self.egress
            .as_ref()
            .map_or(Ok(()), |egress| egress.allow(rules))
    }

    /// Writes a file that tells the agent which isolation this sandbox enforces. With a `policy` file and a private
    /// network, also applies the file's rules for outgoing connections, now and whenever the agent changes them.
    pub fn follow(&self, policy: Option<&Path>) -> io::Result<()> {
        policy::report(
            self.support.missing.as_deref(),
            BTreeSet::new(),
            self.disk_enforcement(),
            self.io_enforcement(),
        );
        let Some((path, egress)) = policy.zip(self.egress.as_ref()) else {
            return Ok(());
        };

        let watcher = PolicyWatcher {
            path: path.to_owned(),
            egress: Arc::downgrade(egress),
            missing: self.support.missing.clone(),
            disk: self.disk_enforcement(),
            io: self.io_enforcement(),
            applied: Some(BTreeSet::new()),
        };
        watcher.start()
    }

    /// The command that runs `program` as the sandbox's user. Add only arguments and standard streams.
    ///
    /// The program dies with the thread that spawns it. `variables` override the defaults of `PATH`, `LANG`, `HOME` and `TMPDIR`.
    pub fn command(
        &self,
        program: impl AsRef<OsStr>,
        variables: &BTreeMap<String, String>,
    ) -> Command {
        self.enter(Entry::default(), program, variables)
    }

    /// Like [`Self::command`], as `entry` says.
    pub fn enter(
        &self,
        entry: Entry<'_>,
        program: impl AsRef<OsStr>,
        variables: &BTreeMap<String, String>,
    ) -> Command {
        self.command_in(self.cgroup.as_deref(), entry, program.as_ref(), variables)
    }

    fn tool_command(&self, program: &OsStr, variables: &BTreeMap<String, String>) -> Command {
        let entry = Entry {
            is_tool: true,
            ..Entry::default()
        };
        self.enter(entry, program, variables)
    }

    fn image(&self) -> Option<&ImageRoot> {
        self.root
            .as_ref()
            .and(self.spec.read_only.as_ref())?
            .image
            .as_ref()
    }

    /// Like [`Self::command`], for a short script that observes the program. In a service, the script is outside the
    /// program's limits, because the script comes from an administrator.
    pub fn check_command(&self, program: &str, variables: &BTreeMap<String, String>) -> Command {
        let cgroup = self.checks.as_ref().or(self.cgroup.as_deref());
        self.command_in(cgroup, Entry::default(), program.as_ref(), variables)
    }

    fn command_in(
        &self,
        cgroup: Option<&Cgroup>,
        entry: Entry<'_>,
        program: &OsStr,
        variables: &BTreeMap<String, String>,
    ) -> Command {
        let is_root = geteuid().is_root();
        let mut command = self.privileged_prefix(cgroup, entry);
        if entry.has_terminal {
            command.args(["/usr/bin/setsid", "--wait", "--ctty"]);
        }

        // Variables such as LD_PRELOAD must not affect the tools that run as root, and secrets must not be arguments, which
        // all users can read. Each therefore travels under another name, until `env` restores it.
        let mut assignments = "-i --".to_owned();
        for (index, (name, value)) in self.environment(variables).iter().enumerate() {
            let carrier = image::carrier(index);
            let _ = write!(assignments, " ${{{carrier}}}");
            command.env(carrier, format!("{name}={value}"));
        }

        let uid = self.spec.uid;
        if let Some(image) = self.image().filter(|_| !entry.is_tool) {
            command.args([image::EXECUTABLE, "enter-image", &format!("--uid={uid}")]);
            command.arg("--workdir").arg(&image.workdir);
            command.arg("--").arg(program);
            return command;
        }

        command.arg("/usr/bin/setpriv");
        if is_root {
            command.args([format!("--reuid={uid}"), format!("--regid={uid}")]);
            command.args(["--clear-groups", "--inh-caps=-all"]);
        }
        // The parent-death signal is set again, because changing the user clears it.
        command.arg("--pdeathsig=KILL");
        command.args(["/usr/bin/env", "-S", &assignments]);

        command.args(["/usr/bin/prlimit", "--core=0"]);
        if is_root && self.cgroup.is_none() {
            command.arg(format!("--nproc={TASKS_MAX}"));
        }
        command.arg("--").arg(program);

        command
    }

    /// Shows a FUSE file system at `target` to all later commands, and returns the command of its `engine`. The engine has
    /// the program's user, network and limits, and a process namespace of its own. It needs the option `auto_unmount`.
    ///
    /// Also returns the open device. The engine's standard input must be that device, or a socket that relays the
    /// device's messages. Close the device when the engine exits, so that accesses fail instead of waiting.
    pub fn mount_fuse(
        &mut self,
        target: &str,
        engine: &str,
        variables: &BTreeMap<String, String>,
    ) -> io::Result<(Command, fs::File)> {
        let volume = self.disk.as_ref().map(|disk| &disk.volume);
        let (Some(Ok(_)), Some(namespace)) = (volume, &self.namespace) else {
            return Err(io::Error::other(
                "the host needs an agent that runs as root, with namespaces, cgroups and loop devices",
            ));
        };
        let fuse = Fuse::mount(&self.spec, &namespace.path())?;

        let common = self.mounts.len();
        self.mounts.extend(fuse.engine_mounts);
        let command = self.tool_command(engine.as_ref(), variables);

        self.mounts.truncate(common);
        self.mounts.push(Mount::writable(fuse.dir).at(target));
        Ok((command, fuse.device))
    }

    /// Like [`Self::command`], for a program of the platform that becomes the sandbox's user by itself. It has no environment.
    pub fn privileged_command(&self, program: &Path) -> Command {
        let mut command = self.privileged_prefix(self.cgroup.as_deref(), Entry::default());
        command.arg(program);
        command
    }

    /// The tools that lead into the sandbox. The next argument is the first program there.
    fn privileged_prefix(&self, cgroup: Option<&Cgroup>, entry: Entry<'_>) -> Command {
        let mut command = Command::new("/usr/bin/setpriv");
        command.env_clear().current_dir(&self.spec.workdir);
        command.args(["--pdeathsig=KILL", "--no-new-privs", "--"]);

        let filter = self
            .support
            .has_namespaces
            .then(|| self.spec.dir.join(FILTER_FILE));
        command.args(["/bin/bash", "--norc", "-ec", PREPARE, "sandbox"]);
        command.arg(filter.unwrap_or_default());
        command.arg(entry.namespace.map_or_default(|namespace| {
            format!("/proc/{}/fd/{}", std::process::id(), namespace.as_raw_fd())
        }));
        command
            .args(cgroup.into_iter().flat_map(Cgroup::process_files))
            .arg("--");

        let mut namespaces = Vec::new();
        namespaces.extend(self.network.path().map(|path| format!("--net={path}")));
        namespaces.extend(
            self.namespace
                .iter()
                .map(|namespace| format!("--mount={}", namespace.path())),
        );
        if let Some(disk) = &self.disk
            && disk.volume.is_err()
        {
            // Twice the limit, so that the scan still finds a reason to evict.
            let size_max = format!("--fsize={}", 2 * disk.bytes);
            command.args(["/usr/bin/prlimit", &size_max, "--"]);
        }
        if !namespaces.is_empty() {
            command.arg("/usr/bin/nsenter").args(namespaces);
        }

        if self.support.has_namespaces {
            command.arg(bubblewrap::PROGRAM);
            for descriptor in FILTER_DESCRIPTORS {
                command.args(["--add-seccomp-fd", descriptor]);
            }
            match entry.namespace {
                Some(_) => command.args(["--pidns", NAMESPACE_DESCRIPTOR]),
                None => command.arg("--unshare-pid"),
            };
            self.add_view(&mut command, entry);
            command.arg("--");
        }

        command
    }

    fn add_view(&self, command: &mut Command, entry: Entry<'_>) {
        let (spec, root) = (&self.spec, self.root.as_ref());
        let Some((root, settings)) = root
            .zip(spec.read_only.as_ref())
            .filter(|_| self.image().is_some())
        else {
            bubblewrap::add_options(command, spec, root.map(Root::view), &self.mounts);
            command.arg("--chdir").arg(self.path(&spec.workdir));
            return;
        };

        if entry.is_tool {
            // The tenant's mounts may lie anywhere in an image, so they must not cover the host's files.
            let mut mounts = vec![root.seeds()];
            let of_platform = |mount: &&Mount| !settings.files.contains(mount);
            mounts.extend(self.mounts.iter().filter(of_platform).cloned());
            bubblewrap::add_options(command, spec, None, &mounts);
        } else {
            bubblewrap::add_options(command, spec, Some(root.view()), &self.mounts);
        }
        command.args(["--chdir", "/"]);
    }

    fn environment(&self, variables: &BTreeMap<String, String>) -> BTreeMap<String, String> {
        let tmp = self.path(self.spec.dir.join("tmp")).display().to_string();
        let home = match self.root.as_ref().and(self.spec.read_only.as_ref()) {
            Some(settings) => settings.home.display().to_string(),
            None => tmp.clone(),
        };
        let defaults = [
            ("PATH", "/usr/local/bin:/usr/bin:/bin"),
            ("LANG", "C.UTF-8"),
            ("HOME", home.as_str()),
            ("TMPDIR", tmp.as_str()),
        ];
        let mut all =
            BTreeMap::from(defaults.map(|(name, value)| (name.to_owned(), value.to_owned())));

        for name in env::var(ENV_INHERITED).unwrap_or_default().split(',') {
            if let Ok(value) = env::var(name) {
                all.insert(name.to_owned(), value);
            }
        }

        all.extend(variables.clone());
        all
    }

    /// The PID of the program's main process. `child` is the PID of the spawned command. `None` without namespaces.
    fn main_process(&self, child: u32) -> Option<i32> {
        let is_program = |pid: &i32| {
            let status = procfs::process::Process::new(*pid).and_then(|process| process.status());
            status.is_ok_and(|status| status.nspid.unwrap_or_default().last() == Some(&PROGRAM_PID))
        };

        self.support.has_namespaces.then_some(())?;
        let descendants = proc::descendants_of(child.cast_signed()).ok()?;
        descendants.into_iter().find(is_program)
    }

    /// Opens the process namespace of the spawned command with the PID `child`. `None` on a host without namespaces.
    pub fn process_namespace(&self, child: u32) -> io::Result<Option<File>> {
        if !self.support.has_namespaces {
            return Ok(None);
        }

        let gone = || io::Error::other("the program is not running");
        let pid = self.main_process(child).ok_or_else(gone)?;
        let namespace = File::open(format!("/proc/{pid}/ns/pid"))?;
        // Another process may have taken the PID before the file was open.
        (self.main_process(child) == Some(pid))
            .then_some(Some(namespace))
            .ok_or_else(gone)
    }

    /// The memory of the sandbox's processes that the kernel cannot reclaim, in bytes; `None` without a cgroup.
    pub fn anonymous_bytes(&self) -> Option<u64> {
        self.cgroup.as_ref()?.anonymous_bytes()
    }

    /// The user who must own a pipe or a terminal, so that the program can open it again; `None` unless this process is root.
    pub fn owner(&self) -> Option<u32> {
        geteuid().is_root().then_some(self.spec.uid)
    }

    /// Sends SIGTERM to the program's main process. `child` is the PID of the spawned command.
    pub fn terminate(&self, child: u32) {
        // bubblewrap forwards no signals.
        let program = self.main_process(child).unwrap_or(child.cast_signed());
        // It fails only if the program has already exited.
        let _ = kill(Pid::from_raw(program), Signal::SIGTERM);
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        // A program that exits on a refused write is faster than the watching thread.
        self.refused_writes();

        if self
            .cgroup
            .take()
            .is_some_and(|cgroup| cgroup.has_oom_kill())
        {
            tracing::error!(
                memory_mib = self.spec.limits.memory_mib,
                "a process was killed for exceeding the memory limit"
            );
        }

        // Unless the monitor has already said so.
        if self.eviction.get().is_none()
            && let Some(eviction) = self.eviction()
        {
            tracing::error!(reason = %eviction, "the sandbox exceeds its disk limit");
        }

        if let Err(error) = files::remove_dir(&self.spec.dir) {
            tracing::warn!(path = %self.spec.dir.display(), %error, "cannot remove a sandbox's directory");
        }
    }
}
