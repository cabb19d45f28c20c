//! Makes `open` and `write` in a shared volume fail with `ENOSPC` when the bucket's quota has no room for them.
//!
//! s3fs uploads a file at `close`, whose result a shell and many programs ignore, so a refusal by the S3 gateway would
//! lose the file silently. The sidecar therefore relays the FUSE messages between the kernel and s3fs, and itself refuses
//! each request that needs more room than the gateway has stated. The gateway then accepts what s3fs uploads.
//!
//! The relay also refuses, with `EBUSY`, the renames that [`OpenFiles`] does not admit.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::sync::Mutex;
use std::time::Duration;

use dujiang_api::storage::object_store::{OBJECT_BYTES_MIN, ROOM_PATH};
use dujiang_service::lock;
use dujiang_service::sandbox::Network;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::libc::{EBUSY, ENOSPC, O_TRUNC};
use socket2::{Domain, Socket, Type};
use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, Interest};
use tokio::time::{Instant, timeout};

use crate::bucket::fuse::{
    ARGUMENTS, CODE, CREATE, MKDIR, MKNOD, OPEN, RELEASE, SETATTR, SYMLINK, UNIQUE, WRITE, u32_at,
    u64_at,
};
use crate::bucket::open_files::OpenFiles;

/// The largest message of libfuse 2: 128 KiB of data, and a page for the headers.
const MESSAGE_BYTES_MAX: usize = 132 << 10;
/// The size of `fuse_out_header`.
const REFUSAL_BYTES: u32 = 16;

/// The bit of a `SETATTR` that changes a file's size.
const FATTR_SIZE: u32 = 1 << 3;

/// For how long the gateway's statement of the room admits requests.
const ROOM_AGE_MAX: Duration = Duration::from_secs(1);
/// All requests wait while the gateway is asked, so this is shorter than the timeout of the mount's probe.
const ROOM_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_BYTES_MAX: u64 = 4_096;

/// What a FUSE request means for the quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Demand {
    /// The request stores an object of this size.
    Object(u64),
    /// An open file will be uploaded with at least `size` bytes.
    Content { handle: u64, size: u64 },
    /// An open file has been uploaded and closed.
    Release { handle: u64 },
}

impl Demand {
    /// `None` for a request that needs no room, such as a read or a deletion.
    fn of(request: &[u8]) -> Option<Self> {
        let short = |offset| u32_at(request, offset);
        let long = |offset| u64_at(request, offset);

        match short(CODE)? {
            CREATE | MKDIR | MKNOD | SYMLINK => Some(Self::Object(0)),
            // On a full volume, a file must not be emptied for content that cannot be stored.
            OPEN if short(ARGUMENTS)?.cast_signed() & O_TRUNC != 0 => Some(Self::Object(0)),
            SETATTR if short(ARGUMENTS)? & FATTR_SIZE != 0 => {
                Some(Self::Object(long(ARGUMENTS + 16)?))
            }
            WRITE => Some(Self::Content {
                handle: long(ARGUMENTS)?,
                size: long(ARGUMENTS + 8)?.saturating_add(short(ARGUMENTS + 16)?.into()),
            }),
            RELEASE => Some(Self::Release {
                handle: long(ARGUMENTS)?,
            }),
            _ => None,
        }
    }
}

/// The room in the bucket, as one mount knows it.
#[derive(Debug, Default)]
struct Budget {
    /// What the gateway has stated, less the objects that this mount has stored since.
    room: u64,
    /// The sizes of the open files that have been written, by handle. Each counts beyond the least size of an object,
    /// which the file's creation has taken.
    open: BTreeMap<u64, u64>,
}

impl Budget {
    /// Takes the room that a request needs. Returns false, and changes nothing, if the request does not fit.
    fn take(&mut self, demand: Demand) -> bool {
        let promised = self.open.values().copied().fold(0, u64::saturating_add);
        let free = self.room.saturating_sub(promised);

        match demand {
            Demand::Object(size) => {
                let bytes = size.max(OBJECT_BYTES_MIN);
                if bytes > free {
                    return false;
                }
                self.room -= bytes;
            }
            Demand::Content { handle, size } => {
                let bytes = size.saturating_sub(OBJECT_BYTES_MIN);
                let taken = self.open.get(&handle).copied().unwrap_or(0);
                if bytes.saturating_sub(taken) > free {
                    return false;
                }
                self.open.insert(handle, bytes.max(taken));
            }
            Demand::Release { handle } => {
                let stored = self.open.remove(&handle).unwrap_or(0);
                self.room = self.room.saturating_sub(stored);
            }
        }
        true
    }
}

/// Asks an S3 gateway, through the bucket endpoint at `port`, how many more bytes fit into the bucket.
async fn ask_for_room(network: &Network, port: u16) -> Option<u64> {
    let mut stream = network.connect(port).await.ok()?;
    let request =
        format!("GET {ROOM_PATH} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.ok()?;

    let mut response = String::new();
    let mut limited = stream.take(RESPONSE_BYTES_MAX);
    limited.read_to_string(&mut response).await.ok()?;
    let (_, body) = response
        .strip_prefix("HTTP/1.1 200")?
        .split_once("\r\n\r\n")?;
    body.parse().ok()
}

/// Passes the messages of one mount between the kernel and s3fs.
pub(crate) struct Relay {
    device: AsyncFd<File>,
    engine: AsyncFd<Socket>,
    open_files: Mutex<OpenFiles>,
}

impl Relay {
    /// Also returns the socket that s3fs uses as its device. Like the device, the socket transfers whole messages.
    pub(crate) fn new(device: File) -> io::Result<(Self, Socket)> {
        let (own, other) = Socket::pair(Domain::UNIX, Type::SEQPACKET, None)?;
        for socket in [&own, &other] {
            socket.set_send_buffer_size(2 * MESSAGE_BYTES_MAX)?;
        }
        own.set_nonblocking(true)?;
        fcntl(&device, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;

        #[expect(
            deprecated,
            reason = "the replacement is unsafe, and owned descriptors already meet its requirement"
        )]
        let relay = Self {
            device: AsyncFd::with_interest(device, Interest::READABLE)?,
            engine: AsyncFd::new(own)?,
            open_files: Mutex::default(),
        };
        Ok((relay, other))
    }

    /// Relays until either side ends, and then closes the other side. `port` is the bucket endpoint in `network`.
    pub(crate) async fn run(self, network: Network, port: u16) {
        let result = tokio::select! {
            result = self.pass_requests(&network, port) => result,
            result = self.pass_replies() => result,
        };
        if let Err(error) = result {
            tracing::warn!(%error, "the relay of the shared volume has ended");
        }
    }

    async fn pass_requests(&self, network: &Network, port: u16) -> io::Result<()> {
        let mut buffer = vec![0; MESSAGE_BYTES_MAX];
        let mut budget = Budget::default();
        let mut asked_at: Option<Instant> = None;

        loop {
            let read = |mut device: &File| device.read(&mut buffer);
            let length = self.device.async_io(Interest::READABLE, read).await?;
            let request = &buffer[..length];

            if let Some(demand) = Demand::of(request) {
                let is_current = matches!(demand, Demand::Release { .. })
                    || asked_at.is_some_and(|at| at.elapsed() < ROOM_AGE_MAX);
                if !(is_current && budget.take(demand)) {
                    // Without an answer, the upload decides.
                    let room = timeout(ROOM_TIMEOUT, ask_for_room(network, port)).await;
                    budget.room = room.ok().flatten().unwrap_or(u64::MAX);
                    asked_at = Some(Instant::now());

                    if !budget.take(demand) {
                        self.refuse(request, ENOSPC);
                        continue;
                    }
                }
            }

            if !lock(&self.open_files).admit(request) {
                self.refuse(request, EBUSY);
                continue;
            }

            let write = |mut engine: &Socket| engine.write(request);
            self.engine.async_io(Interest::WRITABLE, write).await?;
        }
    }

    async fn pass_replies(&self) -> io::Result<()> {
        let mut buffer = vec![0; MESSAGE_BYTES_MAX];
        loop {
            let read = |mut engine: &Socket| engine.read(&mut buffer);
            match self.engine.async_io(Interest::READABLE, read).await? {
                0 => return Ok(()),
                length => {
                    lock(&self.open_files).note_reply(&buffer[..length]);
                    self.reply(&buffer[..length]);
                }
            }
        }
    }

    fn refuse(&self, request: &[u8], error: i32) {
        let unique = u64_at(request, UNIQUE).unwrap_or_default();
        let mut reply = REFUSAL_BYTES.to_ne_bytes().to_vec();
        reply.extend((-error).to_ne_bytes());
        reply.extend(unique.to_ne_bytes());
        self.reply(&reply);
    }

    fn reply(&self, message: &[u8]) {
        // The write never waits. It fails if the request was interrupted, or the mount has ended.
        let _ = self.device.get_ref().write(message);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn content(handle: u64, objects: u64) -> Demand {
        let size = objects * OBJECT_BYTES_MIN;
        Demand::Content { handle, size }
    }

    #[test]
    fn open_files_share_the_room() {
        let mut budget = Budget {
            room: 10 * OBJECT_BYTES_MIN,
            ..Budget::default()
        };
        for handle in [1, 2] {
            assert!(budget.take(Demand::Object(0)));
            assert!(budget.take(content(handle, 5)));
        }

        assert!(!budget.take(content(1, 6)));
        assert!(budget.take(content(1, 2)), "a rewrite needs no more room");
        assert!(budget.take(Demand::Release { handle: 1 }));
        assert!(!budget.take(Demand::Object(0)));

        // The gateway does not count the file that is still open.
        budget.room = 6 * OBJECT_BYTES_MIN;
        assert!(!budget.take(content(2, 8)));
        assert!(budget.take(content(2, 7)));
    }
}
