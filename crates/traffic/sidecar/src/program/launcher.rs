//! Runs the program and its scripts in the other container of a Pod, through `dujiang-launcher`.

use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::Duration;

use dujiang_launcher::{CommandKind, Order, Outcome, SOCKET, Start};
use dujiang_program::variables::{Invocation, Variables};
use dujiang_service::retry;
use serde_json::{Value, json};
use tokio::io::{
    AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, Lines, Take,
};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::time::timeout;

use crate::context::RETRY_DELAY;
use crate::program::pod_lease::PodLease;

/// The size limit of the launcher's answer, in bytes.
const OUTCOME_BYTES_MAX: u64 = 4 << 20;
/// How often the lease's deadline is passed to the launcher.
const EXTEND_INTERVAL: Duration = Duration::from_millis(200);
/// How long the launcher may take to confirm that it has killed the program.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);

/// A connection to the launcher, which runs one command. Dropping the connection kills that command.
pub(crate) struct Connection {
    reader: Lines<BufReader<Take<OwnedReadHalf>>>,
    writer: OwnedWriteHalf,
}

impl Connection {
    async fn open() -> io::Result<Self> {
        // A leading NUL selects the abstract namespace.
        let (reader, writer) = UnixStream::connect(format!("\0{SOCKET}"))
            .await?
            .into_split();

        Ok(Self {
            reader: BufReader::new(reader.take(OUTCOME_BYTES_MAX)).lines(),
            writer,
        })
    }

    /// Connects as soon as the kubelet has started the program's container.
    pub(crate) async fn wait() -> Self {
        retry::forever(RETRY_DELAY, Self::open, drop).await
    }

    async fn send(&mut self, message: Value) -> io::Result<()> {
        self.writer
            .write_all(format!("{message}\n").as_bytes())
            .await
    }

    /// Waits until the command has ended. This method is cancel safe.
    async fn outcome(&mut self) -> io::Result<Outcome> {
        match self.reader.next_line().await {
            Ok(Some(line)) => Ok(serde_json::from_str(&line)?),
            _ => Err(io::Error::other(
                "the program's container was killed, for example because its lease has expired",
            )),
        }
    }
}

/// Runs a script until the script ends. Dropping the future kills the script.
pub(crate) async fn run_script(script: &[String], env: &Variables) -> io::Result<Outcome> {
    let start = Start {
        command: script.to_vec(),
        env: env.clone(),
        kind: CommandKind::Script,
    };

    let mut connection = Connection::open().await?;
    connection.send(json!(start)).await?;
    connection.outcome().await
}

/// The application's program in the other container. Dropping this value kills the program.
pub(crate) struct LaunchedProgram {
    connection: Connection,
    lease: Option<PodLease>,
}

impl LaunchedProgram {
    /// Starts `program`. With a `lease`, the kernel kills the program when that lease expires.
    pub(crate) async fn start(
        mut connection: Connection,
        lease: Option<PodLease>,
        program: &str,
        Invocation { args, env }: Invocation,
    ) -> io::Result<Self> {
        let start = Start {
            command: std::iter::once(program.to_owned()).chain(args).collect(),
            env,
            kind: CommandKind::Program {
                deadline_ms: lease.as_ref().map(PodLease::deadline_ms),
            },
        };

        if let Some(lease) = &lease {
            lease.set_running(true);
        }
        connection.send(json!(start)).await?;
        Ok(Self { connection, lease })
    }

    /// Waits until the program has exited, and keeps the launcher's deadline current meanwhile.
    pub(crate) async fn wait(&mut self) -> io::Result<ExitStatus> {
        let outcome = loop {
            if let Ok(outcome) = timeout(EXTEND_INTERVAL, self.connection.outcome()).await {
                break outcome?;
            }
            if let Some(deadline_ms) = self.lease.as_ref().map(PodLease::deadline_ms) {
                // If the launcher is gone, the next read says so.
                let _ = self
                    .connection
                    .send(json!(Order::Extend(deadline_ms)))
                    .await;
            }
        };

        if let Some(lease) = &self.lease {
            lease.set_running(false);
        }
        Ok(ExitStatus::from_raw(outcome.wait_status))
    }

    /// Sends SIGTERM to the program, and kills the program if it has not exited after `grace`.
    pub(crate) async fn stop(&mut self, grace: Duration) -> io::Result<()> {
        // If the program has just exited, its outcome can still be read.
        let _ = self.connection.send(json!(Order::Terminate)).await;
        if let Ok(status) = timeout(grace, self.wait()).await {
            return status.map(drop);
        }

        self.connection.writer.shutdown().await?;
        timeout(KILL_TIMEOUT, self.wait()).await?.map(drop)
    }
}
