//! Formats, checks and mounts the ext4 file system of a volume.
//!
//! Only child processes touch the file system, in a mount namespace of their own. A process that serves the disk image
//! must never wait for the file system, because that process could then not exit.

use std::io;
use std::process::Stdio;

use dujiang_service::watchdog;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout};

use crate::singleton::state_dir::StateDir;

/// The Unix socket of the NBD server, within the application's state directory.
pub(super) const SOCKET_FILE: &str = "nbd.sock";

/// Mounts the image for the user `$2`, after formatting the image if `$1` is `true`. Then answers each line of input by
/// syncing and printing the usage, and unmounts at the end of the input.
///
/// * `dirsync` and `nodelalloc` make a file durable when it is renamed, because many programs omit that `fsync`.
/// * A program's user ID differs between hosts. The top directory gets its owner last, so an interrupted change is repeated.
/// * `resize=` reserves room for the largest volume, so that growing moves no data. resize2fs may demand a full check first,
///   so it runs only if the image has grown.
/// * e2fsck exits with 1 after a repair.
const SCRIPT: &str = r#"
if "$1"; then
  mke2fs -q -F -t ext4 -b 4096 -i 8192 -m 0 -E nodiscard,resize=128G,lazy_itable_init=1,lazy_journal_init=1 device/nbd
else
  e2fsck -p device/nbd || [ $? = 1 ]
  blocks=$(dumpe2fs -h device/nbd 2> /dev/null | sed -n 's/^Block count: *//p')
  [ "$blocks" = $(($(stat -c %s device/nbd) / 4096)) ] || resize2fs device/nbd || { e2fsck -p -f device/nbd || [ $? = 1 ]; resize2fs device/nbd; }
fi >&2
sync device/nbd
mkdir -p mount
mount -n -t ext4 -o loop,nosuid,nodev,noatime,dirsync,nodelalloc,noinit_itable,errors=remount-ro device/nbd mount
mkdir -p mount/files
if [ "$(stat -c %u mount/files)" != "$2" ]; then
  chown 0:0 mount/files
  chown -hR "$2:$2" mount/files
fi
while read -r _; do
  touch mount
  sync -f mount
  stat -f -c '%a %c %d' mount
done
umount -n mount"#;
const BLOCK_BYTES: u64 = 4_096;

/// How much of a file system is in use.
pub(super) struct Usage {
    pub(super) available_bytes: u64,
    pub(super) files: u64,
    pub(super) available_files: u64,
}

/// A mounted volume. Dropping this value kills its processes.
pub(super) struct FileSystem {
    script: Child,
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
    _nbdfuse: Child,
}

impl FileSystem {
    /// Begins to mount the image that the NBD server in `dir` serves. The mount is complete after the first [`Self::sync`].
    pub(super) async fn start(dir: &StateDir, needs_format: bool, uid: u32) -> io::Result<Self> {
        let ready_file = dir.0.join("nbdfuse.pid");
        dujiang_service::files::remove_file(&ready_file)?;
        std::fs::create_dir_all(dir.0.join("device"))?;

        let mut nbdfuse = watchdog::child_command("nbdfuse")
            .current_dir(&dir.0)
            .args(["--pidfile=nbdfuse.pid", "device", "--unix", SOCKET_FILE])
            .spawn()?;
        while !ready_file.exists() {
            if let Some(status) = nbdfuse.try_wait()? {
                return Err(io::Error::other(format!(
                    "nbdfuse ended with {status}; the host needs libnbd-bin and /dev/fuse"
                )));
            }
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }

        let mut script = watchdog::child_command("/usr/bin/unshare")
            .current_dir(&dir.0)
            .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin")
            .args([
                "--mount",
                "--propagation=slave",
                "/bin/sh",
                "-ec",
                SCRIPT,
                "volume",
            ])
            .args([needs_format.to_string(), uid.to_string()])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let pipes = script.stdin.take().zip(script.stdout.take());
        let (input, output) = pipes.ok_or(io::ErrorKind::BrokenPipe)?;

        Ok(Self {
            script,
            input,
            output: BufReader::new(output).lines(),
            _nbdfuse: nbdfuse,
        })
    }

    /// The ID of a process whose mount namespace has the file system.
    pub(super) fn namespace_pid(&self) -> u32 {
        self.script.id().unwrap_or_default()
    }

    /// Changes the file system, makes all earlier writes durable, and returns the usage.
    pub(super) async fn sync(&mut self) -> io::Result<Usage> {
        self.input.write_all(b"\n").await?;
        let line = self.output.next_line().await?.unwrap_or_default();
        let numbers: Vec<u64> = line.split(' ').flat_map(str::parse).collect();

        match numbers[..] {
            [blocks, inodes, free_inodes] => Ok(Usage {
                available_bytes: blocks * BLOCK_BYTES,
                files: inodes - free_inodes,
                available_files: free_inodes,
            }),
            _ => Err(io::Error::other(
                "the file system cannot be mounted or written; see the log of the mount",
            )),
        }
    }

    pub(super) async fn unmount(mut self) -> io::Result<()> {
        self.sync().await?;
        drop(self.input);
        self.script.wait().await.map(drop)
    }
}
