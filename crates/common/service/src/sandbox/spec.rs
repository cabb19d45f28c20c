//! The description of a sandbox.

use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::budget::Budget;
use super::host_files::is_visible;

/// The directory inside a sandbox in which an application's instance sees the files of its release.
pub const APP_DIR: &str = "/app";
/// The disk space, in MiB, that an instance may use on its host.
pub const EPHEMERAL_STORAGE_MIB: u32 = 2 << 10;

/// What a sandbox contains. Paths are absolute and the host's, except for [`Mount::target`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Spec {
    /// The program's user and group ID, if the supervisor is root.
    pub uid: u32,
    /// A directory for this sandbox alone, which holds its `/tmp`. It is emptied first, and removed afterwards.
    pub dir: PathBuf,
    /// What the program sees besides the operating system, parents first.
    pub mounts: Vec<Mount>,
    /// A mount whose files are stored elsewhere, so that the disk limit neither counts nor discards them.
    #[serde(skip)]
    pub persistent: Option<Mount>,
    /// Makes everything but some paths read-only, and shows `workdir` at [`APP_DIR`]. The sandbox rearranges the files of
    /// that directory. Needs namespaces.
    #[serde(skip)]
    pub read_only: Option<ReadOnlyRoot>,
    /// The program's host name and network interface. With `None`, the name is `localhost`.
    #[serde(skip)]
    pub machine: Option<Machine>,
    /// The directories that are hidden from the program, even if they are below a visible directory.
    pub hidden: Vec<PathBuf>,
    /// The program's working directory, within one of the mounts.
    pub workdir: PathBuf,
    /// The resource limits for all processes of the sandbox together.
    pub limits: Limits,
    /// The application budget that the sandbox counts toward; `None` for a program of the platform.
    #[serde(skip)]
    pub budget: Option<Budget>,
    /// A directory within a writable mount whose files the next sandbox needs, such as a build's cache. The program must be
    /// unable to write anywhere else in the mounts. With a disk limit, only sandboxes can read these files, one at a time.
    ///
    /// Without such a directory, a sandbox with a disk limit may discard all that its program has written.
    #[serde(skip)]
    pub kept: Option<PathBuf>,
    /// Whether the sandbox has a private network or uses the host's.
    pub network: NetworkMode,
    /// The names and addresses for the sandbox's `/etc/hosts`.
    pub hosts: Vec<(String, IpAddr)>,
    /// Whether the sandbox must fail if the host cannot provide full isolation. If false, the sandbox enforces what the
    /// host supports.
    pub is_required: bool,
    /// Whether the sandbox must fail if only a scan could enforce its disk limit.
    #[serde(skip)]
    pub refuses_scan: bool,
}

/// What a program learns when it asks on which machine it runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Machine {
    /// The host name, which resolves to `address`.
    pub name: String,
    /// The address of the interface `eth0`, which exists only in the sandbox.
    pub address: Ipv4Addr,
    /// The MAC address of that interface.
    pub mac: [u8; 6],
}

/// The exceptions in a sandbox whose files are read-only. `/tmp` and the writable mounts stay writable too.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadOnlyRoot {
    /// The program's home directory.
    pub home: PathBuf,
    /// The writable paths. No path may lie within a path that is a file or has a volume, except an optional one.
    pub paths: Vec<WritablePath>,
    /// Read-only files at paths that a tenant has chosen. The sandbox refuses one that overlaps another mount.
    pub files: Vec<Mount>,
    /// The image that takes the place of the host's files and of the working directory.
    pub image: Option<ImageRoot>,
}

/// An unpacked OCI image, whose files are as untrusted as the program.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageRoot {
    /// The name of the image's directory within the spec's working directory.
    pub dir: PathBuf,
    /// The program's working directory within the image.
    pub workdir: PathBuf,
    /// The paths at which the sandbox may get mounts after its creation. The image's own files there are dropped.
    pub reserved: Vec<PathBuf>,
}

/// A directory or a file that a program can write. It starts with the files that the working directory has there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WritablePath {
    /// The absolute path in the sandbox, without `..`.
    pub path: PathBuf,
    /// Whether the path is a file, if the working directory has nothing there.
    pub is_file: bool,
    /// Where the files are kept.
    pub backing: Backing,
}

/// The storage behind a [`WritablePath`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Backing {
    /// The sandbox's own disk space.
    Scratch,
    /// Like `Scratch`, but the path is left out if something is in its way.
    OptionalScratch,
    /// The same path below the mount with this target, such as `/volume/app/uploads` for `/app/uploads`.
    Volume(PathBuf),
}

/// A file or directory of the host that a program sees.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    /// The path on the host. Root resolves it, so no untrusted user may be able to replace any of its components.
    pub source: PathBuf,
    /// The path under which the sandboxed program sees the mounted file or directory.
    pub target: PathBuf,
    /// Whether the program can write where file permissions allow it.
    pub is_writable: bool,
}

impl Mount {
    /// Creates a mount that shows the host's `path` to a sandboxed program, read-only and under the same path.
    pub fn read_only(path: impl Into<PathBuf>) -> Self {
        let source: PathBuf = path.into();
        Self {
            target: source.clone(),
            source,
            is_writable: false,
        }
    }

    /// Creates a mount that shows the host's `path` to a sandboxed program, writable and under the same path.
    pub fn writable(path: impl Into<PathBuf>) -> Self {
        Self {
            is_writable: true,
            ..Self::read_only(path)
        }
    }

    /// The mount that an executable needs; `None` if it is part of the operating system, or no file at an absolute path.
    pub fn executable(path: &Path) -> Option<Self> {
        // A visible link, such as one in `/usr/local/bin`, may lead to a file that is not visible.
        let file = if is_visible(path) {
            path.canonicalize().ok()?
        } else {
            path.to_owned()
        };
        (file.is_absolute() && file.is_file() && !is_visible(&file)).then(|| Self::read_only(file))
    }

    /// Returns this mount with `target` as the path under which the sandboxed program sees it. The path on the host is
    /// unchanged.
    #[must_use]
    pub fn at(mut self, target: impl Into<PathBuf>) -> Self {
        self.target = target.into();
        self
    }
}

/// The CPU, memory and disk limits for all processes of one sandbox together. A limit of `None` means unlimited.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Limits {
    /// The maximum CPU use of the sandbox, in thousandths of a core. For its first 30 seconds, a program with a lower
    /// limit may still use a whole core.
    pub cpu_millis: Option<u32>,
    /// The maximum resident memory of the sandbox's processes together, in MiB. Beyond this limit, the kernel kills a
    /// process.
    pub memory_mib: Option<u32>,
    /// The total size in MiB of the files that the program may create. Beyond this size, the program is evicted.
    pub disk_mib: Option<u32>,
    /// Whether the program gets only half the usual share of a busy CPU.
    pub is_background: bool,
}

impl Limits {
    /// The limits of an application's instance, given those that its template sets.
    pub fn of_instance(cpu_millis: Option<u32>, memory_mib: Option<u32>) -> Self {
        Self {
            cpu_millis,
            memory_mib,
            disk_mib: Some(EPHEMERAL_STORAGE_MIB),
            is_background: false,
        }
    }

    /// The CPU limit in whole cores, from 1 to 16. The limits on disk and network traffic grow with this number, so
    /// that a tenant's quota of CPU also bounds that traffic.
    pub(super) fn cores(self) -> u32 {
        self.cpu_millis.unwrap_or(0).div_ceil(1_000).clamp(1, 16)
    }
}

/// Whether a sandboxed program gets a network namespace of its own, or shares the host's network.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NetworkMode {
    /// The program gets its own network namespace with only a loopback interface, and reaches only what its supervisor
    /// provides or allows.
    #[default]
    Private,
    /// The host's network, for a server that the platform itself configures.
    Host,
}
