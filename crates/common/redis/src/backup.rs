//! Backs up and restores a durable cache. A backup is the engine's own snapshot, an RDB file of one moment.
//!
//! A running server cannot load such a file without losing its epoch marker. A restore therefore loads the file into a
//! scratch server, and copies each key to the primary, from which the replicas get the keys as usual.

use std::fs::{OpenOptions, Permissions};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileTypeExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;
use std::process::{Command as ProcessCommand, Stdio};
use std::time::Duration;

use dujiang_api::storage::cache::CacheRoute;
use nix::libc::{O_NOFOLLOW, O_PATH};
use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader,
};
use tokio::net::UnixStream;
use tokio::process::Child;
use tokio::time::{sleep, timeout};

use crate::barrier;
use crate::command::Command;
use crate::connection::Connection;
use crate::error::Error;
use crate::marker::{POSITION_DATABASE, POSITION_KEY};
use crate::observation::{Admission, Observation};
use crate::resp::{BYTES_MAX, number};
use crate::server::Server;

const SNAPSHOT_FILE: &str = "dump.rdb";
const SOCKET_FILE: &str = "socket";
const DATABASES: u8 = 16;
const CHUNK_BYTES: usize = 64 << 10;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a snapshot may pause. A server that is still preparing the snapshot sends a line end every second.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// The length of the random text that announces a snapshot, and that follows the snapshot.
const END_MARK_BYTES: usize = 40;
/// Lets the primary accept one key of any size. The relay has its own limit for the commands of programs.
const LIFT_SIZE_LIMITS: &str =
    "CONFIG SET proto-max-bulk-len 1024gb client-query-buffer-limit 1024gb";

impl Server {
    /// Writes a snapshot of the server's data to `output`, and returns the snapshot's size in bytes.
    pub async fn back_up(&self, output: &mut (impl AsyncWrite + Unpin)) -> Result<u64, Error> {
        let mut connection = self.open().await?;
        connection.run("REPLCONF capa eof rdb-only 1").await?;
        connection.send_commands(&[Command::line("SYNC")]).await?;
        let mut stream = BufReader::new(connection.into_stream());

        let mut header = Vec::new();
        while header.is_empty() {
            header = timeout(SILENCE_MAX, read_line(&mut stream)).await??;
        }
        let mark = header.strip_prefix(b"$EOF:");
        let mark = mark
            .filter(|mark| mark.len() == END_MARK_BYTES)
            .ok_or(Error::Protocol)?;

        let mut pending = Vec::new();
        let mut bytes = 0;
        loop {
            pending.reserve(CHUNK_BYTES);
            if timeout(SILENCE_MAX, stream.read_buf(&mut pending)).await?? == 0 {
                return Err(Error::Io(io::ErrorKind::UnexpectedEof.into()));
            }

            let certain = pending.len().saturating_sub(END_MARK_BYTES);
            output.write_all(&pending[..certain]).await?;
            pending.drain(..certain);
            bytes += certain as u64;
            if pending == mark {
                output.flush().await?;
                return Ok(bytes);
            }
        }
    }

    /// Replaces all keys of this primary by the keys of `scratch`, and returns their number once the replicas have them.
    /// Fails unless clients are locked out, and unless the server is still the primary at the end.
    pub async fn restore(&self, scratch: &mut Scratch) -> Result<u64, Error> {
        let mut connection = self.open().await?;
        let route = self.require_locked_primary(&mut connection).await?;
        connection.run(LIFT_SIZE_LIMITS).await?;
        connection.run("FLUSHALL ASYNC").await?;

        let keys = scratch.copy(Some(&mut connection)).await?;
        let mut connection = barrier::replicate(route, connection).await?;
        if self.require_locked_primary(&mut connection).await? != route {
            return Err(Error::NotLocked);
        }
        Ok(keys)
    }

    async fn require_locked_primary(
        &self,
        connection: &mut Connection,
    ) -> Result<CacheRoute, Error> {
        let observed = Observation::read(connection).await?;
        let epoch = observed.marker.epoch;
        if !observed.is_unsealed_primary() || observed.users.get(&epoch) != Some(&Admission::Locked)
        {
            return Err(Error::NotLocked);
        }

        Ok(CacheRoute {
            epoch,
            address: self.address(),
            complete_since: None,
        })
    }
}

/// Reads one line without its line end.
async fn read_line(stream: &mut BufReader<impl AsyncRead + Unpin>) -> Result<Vec<u8>, Error> {
    let mut line = Vec::new();
    stream
        .take(CHUNK_BYTES as u64)
        .read_until(b'\n', &mut line)
        .await?;
    if !line.ends_with(b"\n") {
        return Err(Error::Io(io::ErrorKind::UnexpectedEof.into()));
    }

    Ok(line.trim_ascii_end().to_vec())
}

/// A server that has loaded a backup, and that only its creator can reach. Dropping the value kills the server.
#[derive(Debug)]
pub struct Scratch {
    stream: BufReader<UnixStream>,
    _process: Child,
}

impl Scratch {
    /// Stores the backup `input` in `dir`, and waits until the engine has loaded that file and checked its checksum.
    /// `engine` must run [`crate::executable`] in `dir`.
    pub async fn load(
        dir: &Path,
        mut input: impl AsyncRead + Unpin,
        mut engine: ProcessCommand,
    ) -> Result<Self, Error> {
        let mut options = tokio::fs::OpenOptions::new();
        let mut file = options
            .write(true)
            .create_new(true)
            .open(dir.join(SNAPSHOT_FILE))
            .await?;
        tokio::io::copy(&mut input, &mut file).await?;
        file.flush().await?;
        // The engine may have another user, and the directory keeps all other users out.
        file.set_permissions(Permissions::from_mode(0o644)).await?;

        let arguments = [
            "--port",
            "0",
            "--unixsocket",
            SOCKET_FILE,
            "--dbfilename",
            SNAPSHOT_FILE,
            "--save",
            "",
        ];
        engine.args(arguments);
        engine.stdin(Stdio::null()).stdout(Stdio::null());
        let mut process = tokio::process::Command::from(engine)
            .kill_on_drop(true)
            .spawn()?;

        while process.try_wait()?.is_none() {
            if let Ok(stream) = Self::connect(dir).await {
                return Ok(Self {
                    stream,
                    _process: process,
                });
            }
            sleep(POLL_INTERVAL).await;
        }
        Err(Error::UnreadableBackup)
    }

    /// Fails while the server is loading.
    async fn connect(dir: &Path) -> Result<BufReader<UnixStream>, Error> {
        // The descriptor cannot be a link to another socket, and its name is short enough for a socket's address.
        let mut options = OpenOptions::new();
        options.read(true).custom_flags(O_PATH | O_NOFOLLOW);
        let socket = options.open(dir.join(SOCKET_FILE))?;
        if !socket.metadata()?.file_type().is_socket() {
            return Err(Error::Protocol);
        }

        let stream = UnixStream::connect(format!("/proc/self/fd/{}", socket.as_raw_fd())).await?;
        let mut stream = BufReader::new(stream);
        stream.write_all(b"DBSIZE\r\n").await?;
        if read_line(&mut stream).await?.starts_with(b":") {
            Ok(stream)
        } else {
            Err(Error::Protocol)
        }
    }

    /// Reads every key as a restore does, and returns the number of keys.
    pub async fn verify(&mut self) -> Result<u64, Error> {
        self.copy(None).await
    }

    /// Copies every key that has not expired to `target`, and returns the number of keys.
    async fn copy(&mut self, mut target: Option<&mut Connection>) -> Result<u64, Error> {
        let mut copied = 0;
        for database in 0..DATABASES {
            let select = Command::line(&format!("SELECT {database}"));
            self.send(std::slice::from_ref(&select)).await?;
            if read_line(&mut self.stream).await? != b"+OK" {
                return Err(Error::Protocol);
            }
            if let Some(target) = &mut target {
                target.call(select).await?;
            }

            let mut cursor = b"0".to_vec();
            loop {
                let mut keys = self.scan(&mut cursor).await?;
                keys.retain(|key| database != POSITION_DATABASE || key != POSITION_KEY.as_bytes());
                copied += self.copy_keys(&keys, target.as_deref_mut()).await?;
                if cursor == b"0" {
                    break;
                }
            }
        }

        Ok(copied)
    }

    /// Returns the next keys, and advances `cursor`.
    async fn scan(&mut self, cursor: &mut Vec<u8>) -> Result<Vec<Vec<u8>>, Error> {
        let scan = Command::line("SCAN")
            .with(cursor)
            .with(b"COUNT")
            .with(b"256");
        self.send(&[scan]).await?;

        self.header(b'*').await?;
        *cursor = self.string().await?;
        let mut keys = Vec::new();
        for _ in 0..self.header(b'*').await? {
            keys.push(self.string().await?);
        }
        Ok(keys)
    }

    /// Passes each value on in pieces, because one value can be as large as the cache.
    async fn copy_keys(
        &mut self,
        keys: &[Vec<u8>],
        mut target: Option<&mut Connection>,
    ) -> Result<u64, Error> {
        let reads: Vec<Command> = keys
            .iter()
            .flat_map(|key| ["PEXPIRETIME", "DUMP"].map(|name| Command::line(name).with(key)))
            .collect();
        self.send(&reads).await?;

        let mut request = Vec::new();
        let mut copied = 0;
        for key in keys {
            // `RESTORE` takes 0 for a key that never expires.
            let expiry = self.header(b':').await?.max(0).to_string();
            let Ok(mut left) = usize::try_from(self.header(b'$').await?) else {
                continue;
            };

            request
                .extend_from_slice(format!("*6\r\n$7\r\nRESTORE\r\n${}\r\n", key.len()).as_bytes());
            request.extend_from_slice(key);
            request.extend_from_slice(
                format!("\r\n${}\r\n{expiry}\r\n${left}\r\n", expiry.len()).as_bytes(),
            );
            left += "\r\n".len();
            while left > 0 {
                let start = request.len();
                request.resize(start + left.min(CHUNK_BYTES), 0);
                left -= self.stream.read_exact(&mut request[start..]).await?;

                if request.len() >= CHUNK_BYTES {
                    if let Some(target) = &mut target {
                        target.send(&request).await?;
                    }
                    request.clear();
                }
            }
            request.extend_from_slice(b"$7\r\nREPLACE\r\n$6\r\nABSTTL\r\n");
            copied += 1;
        }

        if let Some(target) = target {
            target.send(&request).await?;
            for _ in 0..copied {
                target.reply().await?;
            }
        }
        Ok(copied)
    }

    async fn send(&mut self, commands: &[Command]) -> Result<(), Error> {
        let mut request = Vec::new();
        for command in commands {
            command.encode(&mut request);
        }
        Ok(self.stream.write_all(&request).await?)
    }

    /// Reads a line that has the type `kind` and a number.
    async fn header(&mut self, kind: u8) -> Result<i64, Error> {
        let line = read_line(&mut self.stream).await?;
        line.strip_prefix(&[kind])
            .and_then(number)
            .ok_or(Error::Protocol)
    }

    async fn string(&mut self) -> Result<Vec<u8>, Error> {
        let length = usize::try_from(self.header(b'$').await?).ok();
        let length = length
            .filter(|length| *length <= BYTES_MAX)
            .ok_or(Error::TooLarge)?;

        let mut text = vec![0; length + "\r\n".len()];
        self.stream.read_exact(&mut text).await?;
        text.truncate(length);
        Ok(text)
    }
}
