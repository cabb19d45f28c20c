//! Connects the standard streams of a process to a session, through pipes or a terminal.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::fchown;
use std::os::unix::process::ExitStatusExt as _;
use std::time::Duration;

use dujiang_members::session::{Message, read_data};
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};
use rustix::termios::{Winsize, tcsetwinsize};
use tokio::io::AsyncWriteExt as _;
use tokio::net::UnixStream;
use tokio::net::unix::pipe::{Receiver, Sender};
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::process::{Child, Command};
use tokio::time::{sleep, timeout};

/// A command, and the namespace that must stay open until the command has started.
pub(super) type Prepared = (std::process::Command, Option<File>);

/// How long the output may pause after the exit. A process in the background can keep the output open forever.
const LAST_OUTPUT_TIMEOUT: Duration = Duration::from_millis(200);
/// The time between two signs of life, whose failure shows that the user has left.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
/// How long a process may take to end by itself, after its user has left and its streams have been closed.
const GRACE: Duration = Duration::from_secs(5);

/// A running process of a session. Dropping the value kills the process.
pub(super) struct Process {
    child: Child,
    streams: Streams,
    _namespace: Option<File>,
}

/// The sidecar's ends of the standard streams.
struct Streams {
    input: Sender,
    output: Receiver,
    /// `None` with a terminal, which has one output.
    errors: Option<Receiver>,
}

impl Streams {
    /// Opens the streams. Also returns the process's ends of its input, output and errors.
    fn open(has_terminal: bool) -> io::Result<(Self, [OwnedFd; 3])> {
        if has_terminal {
            let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
            let master = openpt(flags)?;
            unlockpt(&master)?;
            let slave = ioctl_tiocgptpeer(&master, flags)?;
            rustix::io::ioctl_fionbio(&master, true)?;

            let streams = Self {
                input: Sender::from_owned_fd_unchecked(master.try_clone()?)?,
                output: Receiver::from_owned_fd_unchecked(master)?,
                errors: None,
            };
            return Ok((streams, [slave.try_clone()?, slave.try_clone()?, slave]));
        }

        let (input, output, errors) = (io::pipe()?, io::pipe()?, io::pipe()?);
        let streams = Self {
            input: Sender::from_owned_fd(input.1.into())?,
            output: Receiver::from_owned_fd(output.0.into())?,
            errors: Some(Receiver::from_owned_fd(errors.0.into())?),
        };
        Ok((streams, [input.0.into(), output.1.into(), errors.1.into()]))
    }
}

impl Process {
    /// Starts the command. Its streams belong to `owner`, so that it can open `/dev/stdout`.
    pub(super) fn start(
        (command, namespace): Prepared,
        has_terminal: bool,
        owner: Option<u32>,
    ) -> io::Result<Self> {
        let (streams, ends) = Streams::open(has_terminal)?;
        ends.iter().try_for_each(|end| fchown(end, owner, None))?;

        let [input, output, errors] = ends;
        let mut command = Command::from(command);
        command.stdin(input).stdout(output).stderr(errors);
        Ok(Self {
            child: command.kill_on_drop(true).spawn()?,
            streams,
            _namespace: namespace,
        })
    }

    /// Relays the streams until the user closes the connection.
    pub(super) async fn relay(mut self, stream: UnixStream) -> io::Result<()> {
        let (reader, mut writer) = stream.into_split();
        let Streams {
            input,
            output,
            errors,
        } = self.streams;
        let is_terminal = errors.is_none();

        let result = tokio::select! {
            result = receive(reader, input, is_terminal) => result,
            result = send(&mut self.child, [Some(output), errors], &mut writer) => result,
        };
        let _ = timeout(GRACE, self.child.wait()).await;
        result
    }
}

async fn receive(mut user: OwnedReadHalf, input: Sender, is_terminal: bool) -> io::Result<()> {
    let mut input = Some(input);
    loop {
        match (Message::read(&mut user).await?, &mut input) {
            (Message::Input(data), _) if data.is_empty() && !is_terminal => input = None,
            (Message::Input(data), Some(pipe)) => {
                // A process need not read all its input.
                if pipe.write_all(&data).await.is_err() {
                    input = None;
                }
            }
            (Message::Resize { rows, columns }, Some(terminal)) if is_terminal => {
                let size = Winsize {
                    ws_row: rows,
                    ws_col: columns,
                    ws_xpixel: 0,
                    ws_ypixel: 0,
                };
                tcsetwinsize(&*terminal, size)?;
            }
            _ => {}
        }
    }
}

/// The next data of a stream. Never completes once the stream has ended, which a terminal reports as an error.
async fn next_data(stream: &mut Option<Receiver>) -> Vec<u8> {
    if let Some(open) = stream {
        match read_data(open).await {
            Ok(data) if !data.is_empty() => return data,
            _ => *stream = None,
        }
    }
    std::future::pending().await
}

async fn send(
    child: &mut Child,
    [mut output, mut errors]: [Option<Receiver>; 2],
    user: &mut OwnedWriteHalf,
) -> io::Result<()> {
    let mut exit_code = None;
    loop {
        let pause = match exit_code {
            None => HEARTBEAT_INTERVAL,
            Some(_) if output.is_none() && errors.is_none() => Duration::ZERO,
            Some(_) => LAST_OUTPUT_TIMEOUT,
        };
        let message = tokio::select! {
            biased;
            data = next_data(&mut errors) => Message::Errors(data),
            data = next_data(&mut output) => Message::Output(data),
            status = child.wait(), if exit_code.is_none() => {
                let status = status?;
                let code = status.code().or(status.signal().map(|signal| 128 + signal));
                exit_code = Some(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1));
                continue;
            }
            () = sleep(pause) => exit_code.map_or(Message::Output(Vec::new()), Message::Exit),
        };

        message.write(user).await?;
        if matches!(message, Message::Exit(_)) {
            // Closing the connection with unread input could discard the exit code.
            return std::future::pending().await;
        }
    }
}
