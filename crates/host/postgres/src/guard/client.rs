//! Client of the guard's socket. Every call has a timeout: if the guard is frozen, the agent must stop
//! PostgreSQL itself.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::protocol::{Command, Deadline, Empty, LINE_BYTES_MAX, ShutdownMode, Status};

/// The guard waits only for CPU time, and a lease is several times longer than this.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);

/// A connection to a guard that reconnects after errors.
#[derive(Debug)]
pub struct Client {
    token: String,
    connection: Mutex<Option<BufReader<UnixStream>>>,
}

impl Client {
    /// A client for the guard with this token. Connects lazily.
    pub fn new(token: impl Into<String>) -> Self {
        Self { token: token.into(), connection: Mutex::new(None) }
    }

    /// Extends the lease to `until_ms` on `CLOCK_BOOTTIME`.
    pub async fn lease(&self, until_ms: u64) -> io::Result<Status> {
        self.send(Command::Lease(Deadline { until_ms })).await
    }

    /// Requests a shutdown without waiting for it.
    pub async fn stop(&self, mode: ShutdownMode) -> io::Result<Status> {
        self.send(Command::Stop(mode)).await
    }

    /// Reads the guard's status.
    pub async fn status(&self) -> io::Result<Status> {
        self.send(Command::Status(Empty {})).await
    }

    async fn send(&self, command: Command) -> io::Result<Status> {
        // The connection is reused only after a complete exchange, so a late response cannot be attributed to
        // the next command.
        let exchange = async {
            let mut slot = self.connection.lock().await;
            let mut stream = match slot.take() {
                Some(stream) => stream,
                None => BufReader::with_capacity(LINE_BYTES_MAX, self.connect().await?),
            };
            let mut line = serde_json::to_vec(&command)?;
            line.push(b'\n');
            stream.get_mut().write_all(&line).await?;
            let mut response = String::new();
            if stream.read_line(&mut response).await? == 0 {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof));
            }
            *slot = Some(stream);
            serde_json::from_str(&response).map_err(io::Error::from)
        };
        timeout(RESPONSE_TIMEOUT, exchange)
            .await
            .unwrap_or_else(|_| Err(io::Error::from(io::ErrorKind::TimedOut)))
    }

    async fn connect(&self) -> io::Result<UnixStream> {
        // A leading NUL selects the abstract namespace.
        UnixStream::connect(format!("\0dujiang-guard-{}", self.token)).await
    }
}
