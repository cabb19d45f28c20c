//! Mounts a FUSE file system whose engine has no more privileges than the sandboxed program.
//!
//! The supervisor opens `/dev/fuse` and mounts it in the sandbox's mount namespace. The engine gets the open device, or a
//! relay to it, as its standard input.
//!
//! libfuse 2 cannot use a descriptor directly, but with the option `auto_unmount` it asks `fusermount`
//! for one. In the engine's view, `fusermount` is therefore a script that returns the standard input.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd as _;
use std::path::PathBuf;
use std::process::Command;

use super::spec::{Mount, Spec};
use crate::{descriptors, files};

const FUSERMOUNT: &str = "/bin/fusermount";
/// The path at which the engine sees this executable.
const EXECUTABLE: &str = "/dujiang";
/// libfuse also runs `fusermount` to unmount, without that variable. The mount ends with its namespace instead.
const HELPER: &str = r#"#!/bin/bash
[ -z "$_FUSE_COMMFD" ] || exec /dujiang pass-fuse-device >&"$_FUSE_COMMFD"
"#;
const MODE_EXECUTABLE: u32 = 0o755;

/// A FUSE file system that is mounted, but has no engine yet. Until an engine serves the device, every access waits.
pub(super) struct Fuse {
    /// Once all copies of this descriptor are closed, every access fails.
    pub(super) device: File,
    /// The mount point, in the sandbox's mount namespace.
    pub(super) dir: PathBuf,
    /// What the engine must see besides the program's files.
    pub(super) engine_mounts: [Mount; 2],
}

impl Fuse {
    /// Mounts a file system for the user of `spec`, in the mount namespace with the path `namespace`.
    pub(super) fn mount(spec: &Spec, namespace: &str) -> io::Result<Self> {
        let helper = spec.dir.join("fusermount");
        files::write_atomically(&helper, HELPER.as_bytes(), MODE_EXECUTABLE)?;
        let engine_mounts = [
            Mount::read_only(helper).at(fs::canonicalize(FUSERMOUNT)?),
            Mount::read_only(std::env::current_exe()?).at(EXECUTABLE),
        ];

        let dir = spec.dir.join("fuse");
        fs::create_dir(&dir)?;
        let device = File::options().read(true).write(true).open("/dev/fuse")?;

        // `allow_other` lets bubblewrap, which is root, bind the directory. No other sandbox sees this namespace.
        let uid = spec.uid;
        let options =
            format!("fd=0,rootmode=40000,user_id={uid},group_id={uid},allow_other,nosuid,nodev");
        let output = Command::new("/usr/bin/nsenter")
            .env_clear()
            .arg(format!("--mount={namespace}"))
            .args([
                "/bin/mount",
                "-n",
                "-i",
                "-t",
                "fuse",
                "-o",
                &options,
                "fuse",
            ])
            .arg(&dir)
            .stdin(device.try_clone()?)
            .output()?;
        if !output.status.success() {
            return Err(io::Error::other(
                String::from_utf8_lossy(&output.stderr).trim(),
            ));
        }

        Ok(Self {
            device,
            dir,
            engine_mounts,
        })
    }
}

/// Sends the standard input over the Unix socket that is the standard output, in the protocol of `fusermount`.
pub fn pass_fuse_device() -> io::Result<()> {
    descriptors::send(io::stdout(), &[0], &[io::stdin().as_fd()]).map(drop)
}
