//! Shows the application's bucket as the directory `/shared`, with s3fs.
//!
//! s3fs runs in the program's sandbox, and is an ordinary client of the sidecar's bucket endpoint.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use dujiang_api::bindings::BUCKET_REGION;
use dujiang_program::environment::Ports;
use dujiang_service::sandbox::Sandbox;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, BufReader};
use tokio::process::{Child, Command};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::bucket::quota::Relay;
use crate::context::Context;

pub(crate) const MOUNT_PATH: &str = "/shared";
const ENGINE: &str = "/usr/bin/s3fs";
/// The pause between two probes of the mount, and also the timeout of a probe.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
const UNANSWERED_PROBES_MAX: u32 = 2;
/// s3fs insists on a writable directory as its mount point, although the file system is already mounted elsewhere.
const UNUSED_MOUNT_POINT: &str = "/dev/shm";
/// * `nonempty` accepts the unused mount point if the data directory of the platform is below that path.
/// * With `big_writes`, one message through the [`Relay`] carries 128 KiB instead of 4 KiB.
/// * With `nomultipart`, a file is one upload, which leaves nothing behind if it fails.
/// * `nocopyapi` is needed because SeaweedFS cannot copy a folder marker.
/// * `complement_stat`, `umask` and `uid` open the objects that the S3 API or another host's user ID has written.
/// * The default of `stat_cache_expire` would hide another instance's changes for 15 minutes.
const OPTIONS: &str = "use_path_request_style,sigv4,auto_unmount,nonempty,big_writes,nomultipart,nocopyapi,complement_stat,umask=0077,stat_cache_expire=1";

/// The process that serves `/shared`. Dropping this value kills the process.
pub(crate) struct BucketMount {
    engine: Child,
    _relay: JoinSet<()>,
}

impl BucketMount {
    /// Adds the directory to `sandbox`, whose program runs as `uid`. A program that starts before s3fs is ready waits.
    pub(crate) fn start(
        context: &Context,
        sandbox: Option<(&mut Sandbox, u32)>,
        ports: &Ports,
    ) -> io::Result<Self> {
        Self::spawn(context, sandbox, ports).map_err(|error| {
            io::Error::other(format!("cannot mount the bucket at {MOUNT_PATH}: {error}"))
        })
    }

    fn spawn(
        context: &Context,
        sandbox: Option<(&mut Sandbox, u32)>,
        ports: &Ports,
    ) -> io::Result<Self> {
        let (sandbox, uid) = sandbox.ok_or_else(|| {
            io::Error::other("the program runs without a sandbox; use `dujiang app exec`")
        })?;
        if !Path::new(ENGINE).exists() {
            return Err(io::Error::other("install the package s3fs on this host"));
        }

        let variables = BTreeMap::from([
            ("AWSACCESSKEYID".to_owned(), context.name.clone()),
            (
                "AWSSECRETACCESSKEY".to_owned(),
                context.key.bucket_secret().0,
            ),
        ]);
        let options = format!(
            "url=http://127.0.0.1:{},endpoint={BUCKET_REGION},uid={uid},gid={uid},{OPTIONS}",
            ports.bucket
        );

        let (command, device) = sandbox.mount_fuse(MOUNT_PATH, ENGINE, &variables)?;
        let (relay, socket) = Relay::new(device)?;
        let engine = Command::from(command)
            .args([&context.name, UNUSED_MOUNT_POINT, "-f", "-o", &options])
            .stdin(OwnedFd::from(socket))
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;

        let mut tasks = JoinSet::new();
        tasks.spawn(relay.run(sandbox.network().clone(), ports.bucket));
        Ok(Self {
            engine,
            _relay: tasks,
        })
    }

    /// Waits until s3fs exits or hangs, and returns the reason. A mount cannot be repaired, so the instance must then
    /// restart.
    pub(crate) async fn failure(&mut self, sandbox: &Sandbox) -> io::Error {
        tokio::select! {
            error = self.exited() => error,
            () = hung(sandbox) => io::Error::other(format!("the mount of {MOUNT_PATH} does not respond")),
        }
    }

    async fn exited(&mut self) -> io::Error {
        let (output, errors) = tokio::join!(
            last_line(self.engine.stdout.as_mut()),
            last_line(self.engine.stderr.as_mut())
        );

        match self.engine.wait().await {
            Ok(status) => io::Error::other(format!(
                "the mount of {MOUNT_PATH} has ended with {status}; its last message was: {}",
                errors.or(output).unwrap_or_default()
            )),
            Err(error) => error,
        }
    }
}

/// Completes when the mount has left several probes in a row unanswered. s3fs answers `statfs` without a request to the
/// object store, so an outage of the store restarts no instance.
async fn hung(sandbox: &Sandbox) {
    let mut unanswered = 0;
    while unanswered < UNANSWERED_PROBES_MAX {
        sleep(PROBE_INTERVAL).await;

        let mut probe = Command::from(sandbox.command("/usr/bin/stat", &BTreeMap::new()));
        probe
            .args(["--file-system", MOUNT_PATH])
            .stdin(Stdio::null())
            .kill_on_drop(true);
        match timeout(PROBE_INTERVAL, probe.output()).await {
            Ok(_) => unanswered = 0,
            Err(_) => unanswered += 1,
        }
    }
}

/// Reads a stream to its end. The other lines are dropped, because they would mix with the output of a command.
async fn last_line(stream: Option<impl AsyncRead + Unpin>) -> Option<String> {
    let mut lines = BufReader::new(stream?).split(b'\n');
    let mut last = None;
    while let Ok(Some(line)) = lines.next_segment().await {
        last = Some(String::from_utf8_lossy(&line).into_owned());
    }

    last
}
