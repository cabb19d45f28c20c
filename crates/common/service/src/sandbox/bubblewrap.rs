//! The options with which bubblewrap builds a sandbox's namespaces and its view of the file system.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io};

use super::host_files;
use super::image::{EXECUTABLE, IMAGE_ROOT};
use super::layout::below;
use super::spec::{Mount, Spec};
use crate::files;

pub(super) const PROGRAM: &str = "/usr/bin/bwrap";
/// The name of the environment variable that lists, separated by colons, further directories that all sandboxes of a
/// host see read-only, such as toolchains.
const ENV_PATHS: &str = "DUJIANG_SANDBOX_PATHS";
/// The capabilities needed to enter the working directory and to switch to the program's user. That switch clears them.
const CAPABILITIES: [&str; 4] = ["CAP_SETUID", "CAP_SETGID", "CAP_CHOWN", "CAP_DAC_OVERRIDE"];

/// The [`host_files`] that exist on this host.
#[derive(Debug, Default)]
pub(super) struct HostFiles {
    pub(super) links: Vec<Link>,
    pub(super) mounts: Vec<Mount>,
}

#[derive(Debug)]
pub(super) struct Link {
    pub(super) path: PathBuf,
    pub(super) target: PathBuf,
}

impl HostFiles {
    pub(super) fn current() -> Self {
        let mut all = Self::default();
        for path in host_files::paths() {
            // A link stays a link where that works, because Java takes the name of the time zone from `/etc/localtime`.
            if let Ok(target) = fs::read_link(&path)
                && host_files::resolves(&path)
            {
                all.links.push(Link { path, target });
            } else if path.exists() {
                all.mounts.push(Mount::read_only(path));
            }
        }
        all
    }
}

/// A prepared directory that becomes a command's root.
#[derive(Clone, Copy)]
pub(super) struct View<'a> {
    pub(super) dir: &'a Path,
    /// Whether the directory refuses writes by itself, and so must stay writable for the kernel.
    pub(super) is_writable: bool,
    /// The host's files, whose links the directory already has. `None` for an image.
    pub(super) host_files: Option<&'a HostFiles>,
}

/// Adds to a bubblewrap command the options that every sandbox has: its own namespaces, few capabilities, and a
/// read-only view of the [`host_files`] in `root` or in an empty directory. Then adds the `mounts`. The spec's hidden
/// directories are empty wherever they would be visible. The caller adds the process namespace and the program.
///
/// The root of an image is placed at [`IMAGE_ROOT`] together with the `mounts`, beside the host's files.
pub(super) fn add_options(
    command: &mut Command,
    spec: &Spec,
    root: Option<View<'_>>,
    mounts: &[Mount],
) {
    let machine = spec.machine.as_ref();
    command.args([
        "--unshare-ipc",
        "--unshare-cgroup",
        "--unshare-uts",
        "--hostname",
        machine.map_or("localhost", |machine| &machine.name),
    ]);
    command.args(["--die-with-parent", "--new-session", "--cap-drop", "ALL"]);
    for capability in CAPABILITIES {
        command.args(["--cap-add", capability]);
    }

    let is_image = root.is_some_and(|root| root.host_files.is_none());
    let base = Path::new(if is_image { IMAGE_ROOT } else { "/" });
    if let Some(root) = root {
        command.arg("--bind").arg(root.dir).arg(base);
    }

    let current;
    let host_files = if let Some(prepared) = root.and_then(|root| root.host_files) {
        prepared
    } else {
        current = HostFiles::current();
        for link in &current.links {
            command.arg("--dir").arg(files::parent(&link.path));
            command.arg("--symlink").arg(&link.target).arg(&link.path);
        }
        &current
    };

    let hidden: Vec<PathBuf> = spec.hidden.iter().flat_map(fs::canonicalize).collect();
    for mount in &host_files.mounts {
        add_mount(command, mount, &hidden);
    }
    if is_image {
        command.args(["--cap-add", "CAP_SYS_CHROOT", "--proc", "/proc"]);
        let executable = env::current_exe().unwrap_or_default();
        add_mount(command, &Mount::read_only(executable).at(EXECUTABLE), &[]);
    }

    command.arg("--proc").arg(base.join("proc"));
    command.arg("--dev").arg(base.join("dev"));
    command.args(["--perms", "1777", "--tmpfs"]);
    command.arg(base.join("dev/shm"));
    for mount in mounts {
        let target = below(base, &mount.target);
        add_mount(command, &mount.clone().at(target), &hidden);
    }
    if root.is_some_and(|root| !root.is_writable) {
        command.arg("--remount-ro").arg(base);
    }
}

/// Adds a mount, and covers each of the canonical paths in `hidden` that lies within the mount.
fn add_mount(command: &mut Command, mount: &Mount, hidden: &[PathBuf]) {
    // The parents that a bind mount creates by itself are accessible only to root.
    command.arg("--dir").arg(files::parent(&mount.target));
    command.arg(if mount.is_writable {
        "--bind"
    } else {
        "--ro-bind"
    });
    command.arg(&mount.source).arg(&mount.target);

    // Only the read-only mounts are an operator's choice. Resolving another mount could wait for a FUSE engine.
    if !mount.is_writable
        && let Ok(source) = fs::canonicalize(&mount.source)
    {
        for rest in hidden.iter().flat_map(|dir| dir.strip_prefix(&source)) {
            command.arg("--tmpfs").arg(mount.target.join(rest));
        }
    }
}

/// Fails unless bubblewrap works here. A container may allow namespaces, and yet forbid mounting `/proc`.
pub(super) fn probe() -> io::Result<()> {
    let mut command = Command::new(PROGRAM);
    add_options(&mut command, &Spec::default(), None, &[]);

    let output = command
        .env_clear()
        .args(["--unshare-pid", "/bin/true"])
        .output()
        .map_err(|error| io::Error::other(format!("cannot run {PROGRAM}: {error}")))?;
    if output.status.success() {
        Ok(())
    } else {
        Err(io::Error::other(
            String::from_utf8_lossy(&output.stderr).trim(),
        ))
    }
}

/// Writes the sandbox's own files of `/etc`, and returns the mounts that every sandbox has.
pub(super) fn standard_mounts(spec: &Spec, tmp: &Path) -> io::Result<Vec<Mount>> {
    let uid = spec.uid;
    let read_only = spec.read_only.as_ref();
    let home = read_only
        .map_or(Path::new("/tmp"), |root| &root.home)
        .display();
    let users = format!("root:x:0:0::/root:/bin/sh\napp:x:{uid}:{uid}::{home}:/bin/sh\n");
    let groups = format!("root:x:0:\napp:x:{uid}:\n");
    // Only TCP leaves the namespace.
    let resolver =
        fs::read_to_string("/etc/resolv.conf").unwrap_or_default() + "\noptions use-vc\n";
    let mut hosts = "127.0.0.1 localhost\n".to_owned();
    if let Some(machine) = &spec.machine {
        let _ = writeln!(hosts, "{} {}", machine.address, machine.name);
    }
    for (name, address) in &spec.hosts {
        let _ = writeln!(hosts, "{address} {name}");
    }

    // The sandbox's own files come last, because a shared directory may contain `/etc`.
    let shared = env::var_os(ENV_PATHS).unwrap_or_default();
    let shared = env::split_paths(&shared).filter(|path| path.is_absolute());
    let mut mounts = vec![Mount::writable(tmp).at("/tmp")];
    mounts.extend(shared.map(Mount::read_only));
    for (name, content) in [
        ("passwd", users),
        ("group", groups),
        ("hosts", hosts),
        ("resolv.conf", resolver),
    ] {
        let source = spec.dir.join(name);
        files::write_atomically(&source, content.as_bytes(), files::MODE_PUBLIC)?;
        mounts.push(Mount::read_only(source).at(Path::new("/etc").join(name)));
    }

    Ok(mounts)
}
