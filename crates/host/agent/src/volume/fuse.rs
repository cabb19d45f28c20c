//! Drives `weed mount`, the FUSE client of SeaweedFS.

use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dujiang_api::object_store::ports;
use dujiang_assignment::{StorageAssignment, bucket_name};
use dujiang_service::{files, watchdog};
use dujiang_types::DcId;
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde::{Deserialize, Serialize};
use tokio::net::UnixStream;
use tokio::process::Child;
use tokio::time::sleep;

use crate::options::Options;

/// The user and group ID under which the store keeps a program's files. The program's own ID differs between hosts.
pub(super) const STORED_UID: u32 = 1_000;
/// SeaweedFS counts both copies of a file toward a mount's capacity.
const COPIES: u64 = 2;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Where a mount finds a volume.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct MountSource {
    pub(crate) weed: PathBuf,
    /// The directory with SeaweedFS's configuration and certificates.
    pub(crate) config_dir: PathBuf,
    /// The filer on this host. A mount that switched between filers could reorder its own writes.
    pub(crate) filer: SocketAddr,
    pub(crate) dc: DcId,
    /// The UID of the bucket that stores the volume.
    pub(crate) bucket_uid: String,
}

impl MountSource {
    /// Locates the bucket `bucket_uid` for this host; `None` if the host does not belong to the object store.
    pub(crate) fn of(
        options: &Options,
        store: &StorageAssignment,
        bucket_uid: &str,
    ) -> Option<Self> {
        Some(Self {
            weed: options.resolve_program("weed"),
            config_dir: options.storage_dir().join(&store.uid),
            filer: SocketAddr::new(*store.hosts.get(&options.host)?, ports::FILER),
            dc: options.dc.clone(),
            bucket_uid: bucket_uid.to_owned(),
        })
    }
}

/// A running `weed mount`, which is killed when this value is dropped.
pub(super) struct FuseMount {
    pub(super) child: Child,
    /// The open cache directory, through which the control socket has a path that is short enough for a socket.
    cache: File,
}

impl FuseMount {
    /// Mounts the volume at `target` with additional `flags`. Empties the directory `TARGET.cache`, and uses it for
    /// temporary files.
    pub(super) async fn start(
        source: &MountSource,
        target: &Path,
        flags: &[String],
    ) -> io::Result<Self> {
        let cache_dir = target.with_extension("cache");
        files::remove_dir(&cache_dir)?;
        files::create_private_dir(&cache_dir)?;
        files::create_private_dir(target)?;

        let cache = File::open(&cache_dir)?;
        let unmounted_device = fs::metadata(target)?.dev();
        let bucket = bucket_name(&source.bucket_uid);
        let mut child = watchdog::child_command(&source.weed)
            .current_dir(&source.config_dir)
            .env("GOMEMLIMIT", "256MiB")
            .args(["-logtostderr", "mount", "-umask=000", "-disableXAttr"])
            .args([
                "-concurrentWriters=8",
                "-concurrentReaders=16",
                "-cacheCapacityMB=0",
            ])
            .arg(format!("-filer={}", source.filer))
            .arg(format!("-filer.path=/buckets/{bucket}"))
            .arg(format!("-collection={bucket}"))
            .arg(format!("-dataCenter={}", source.dc))
            .arg(format!("-dir={}", target.display()))
            .arg(format!("-cacheDir={}", cache_dir.display()))
            .arg(format!("-localSocket={}", socket_path(&cache)))
            .args(flags)
            .spawn()?;

        while tokio::fs::metadata(target).await?.dev() == unmounted_device {
            if let Some(status) = child.try_wait()? {
                return Err(io::Error::other(format!("weed mount ended with {status}")));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(Self { child, cache })
    }

    /// The flag that makes a mount refuse writes beyond about `bytes`.
    pub(super) fn capacity_flag(bytes: u64) -> String {
        format!("-collectionQuotaMB={}", (COPIES * bytes).div_ceil(1 << 20))
    }

    /// Changes the size beyond which the mount refuses writes, by the gRPC method `SeaweedMount.Configure`.
    pub(super) async fn set_capacity(&self, bytes: u64) -> io::Result<()> {
        let socket = TokioIo::new(UnixStream::connect(socket_path(&self.cache)).await?);
        let handshake = hyper::client::conn::http2::handshake(TokioExecutor::new(), socket);
        let (mut sender, connection) = handshake.await.map_err(io::Error::other)?;
        tokio::spawn(connection);

        let request = hyper::Request::post("http://mount/messaging_pb.SeaweedMount/Configure")
            .header("content-type", "application/grpc")
            .body(axum::body::Body::from(configure_request(COPIES * bytes)))
            .map_err(io::Error::other)?;
        let response = sender
            .send_request(request)
            .await
            .map_err(io::Error::other)?;

        // A failed call has its status in the headers, and a successful call in the trailers.
        match response.headers().get("grpc-status") {
            Some(status) => Err(io::Error::other(format!(
                "weed mount refused the quota with status {status:?}"
            ))),
            None => Ok(()),
        }
    }
}

fn socket_path(cache: &File) -> String {
    format!(
        "/proc/{}/fd/{}/control.sock",
        std::process::id(),
        cache.as_raw_fd()
    )
}

/// Encodes a gRPC message with one integer in field 1, as a varint that is padded to nine bytes.
fn configure_request(capacity: u64) -> Vec<u8> {
    let mut message = vec![0, 0, 0, 0, 10, 0x08];
    for group in 0..9 {
        let continues = if group < 8 { 0x80 } else { 0 };
        message.push((capacity >> (7 * group)).to_le_bytes()[0] & 0x7f | continues);
    }

    message
}
