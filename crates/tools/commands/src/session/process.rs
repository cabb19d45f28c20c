//! Connects the standard streams of a remote process to those of this process, or to a file.

use std::io::{self, Read as _, Write};
use std::path::Path;
use std::thread;

use dujiang_members::session::{DATA_BYTES_MAX, Message};
use dujiang_service::files;
use dujiang_types::Failure;
use reqwest::Upgraded;
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use tempfile::NamedTempFile;
use tokio::io::{AsyncRead, AsyncWrite, split};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

use super::ended;
use crate::context::shutdown_signal;
use crate::output;

/// Ends the input of a terminal. After an unfinished line, the first one only ends that line.
const CTRL_D: u8 = 4;

/// What the remote process reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Input {
    Nothing,
    /// The bytes of the standard input.
    Stream,
    /// The keys of the user's terminal, also Ctrl-C.
    Terminal,
}

/// Keeps the user's terminal in raw mode, and holds the earlier mode.
struct RawMode(Termios);

impl RawMode {
    /// `None` if the standard input is no terminal.
    fn enter() -> Option<Self> {
        let earlier = tcgetattr(io::stdin()).ok()?;
        let mut raw = earlier.clone();
        raw.make_raw();
        tcsetattr(io::stdin(), OptionalActions::Now, &raw).ok()?;
        Some(Self(earlier))
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.0);
    }
}

/// Relays the streams until the process exits, and returns its exit code.
pub(crate) async fn relay(
    connection: Upgraded,
    input: Input,
    output: &mut impl Write,
) -> Result<u8, Failure> {
    let interrupt = shutdown_signal()?;
    let _raw = (input == Input::Terminal).then(RawMode::enter);
    let (mut reader, writer) = split(connection);

    let send = async {
        // The exit code can arrive after the process has stopped reading.
        let _ = send_input(writer, input).await;
        std::future::pending().await
    };
    let receive = async {
        loop {
            match next_output(&mut reader).await? {
                Ok(data) => write(output, &data)?,
                Err(code) => return Ok(code),
            }
        }
    };
    tokio::select! {
        outcome = receive => outcome,
        never = send => never,
        () = interrupt => Err(Failure::failed("the session was interrupted")),
    }
}

fn write(output: &mut impl Write, data: &[u8]) -> Result<(), Failure> {
    let written = output.write_all(data).and_then(|()| output.flush());
    written.map_err(|error| Failure::because("cannot write the output", &error))
}

/// The next bytes of the standard output, or else the exit code. Errors go to this process's standard error.
async fn next_output(
    connection: &mut (impl AsyncRead + Unpin),
) -> Result<Result<Vec<u8>, u8>, Failure> {
    loop {
        match Message::read(connection).await.map_err(|_| ended())? {
            Message::Output(data) => return Ok(Ok(data)),
            Message::Exit(code) => return Ok(Err(code)),
            Message::Errors(data) => write(&mut io::stderr(), &data)?,
            Message::Input(_) | Message::Resize { .. } => {}
        }
    }
}

async fn send_input(mut remote: impl AsyncWrite + Unpin, input: Input) -> io::Result<()> {
    if input == Input::Nothing {
        return Message::Input(Vec::new()).write(&mut remote).await;
    }

    // A read of the standard input cannot be cancelled, so Tokio's runtime must not wait for one.
    let (sender, mut chunks) = mpsc::channel(1);
    thread::spawn(move || {
        let mut buffer = vec![0; DATA_BYTES_MAX];
        loop {
            let chunk = io::stdin()
                .read(&mut buffer)
                .map(|length| buffer[..length].to_vec());
            let is_last = chunk.as_ref().is_ok_and(Vec::is_empty) || chunk.is_err();
            if sender.blocking_send(chunk).is_err() || is_last {
                break;
            }
        }
    });

    let mut resized = signal(SignalKind::window_change())?;
    let mut message = size();
    loop {
        if let Some(message) = message {
            message.write(&mut remote).await?;
        }
        message = tokio::select! {
            Some(chunk) = chunks.recv() => Some(match chunk? {
                data if data.is_empty() && input == Input::Terminal => Message::Input(vec![CTRL_D; 2]),
                data => Message::Input(data),
            }),
            _ = resized.recv() => size(),
        };
    }
}

fn size() -> Option<Message> {
    tcgetwinsize(io::stdin()).ok().map(|size| Message::Resize {
        rows: size.ws_row,
        columns: size.ws_col,
    })
}

/// Reads the first line that the process prints, and leaves the process running.
pub(crate) async fn first_line(connection: &mut Upgraded) -> Result<Vec<u8>, Failure> {
    let mut line = Vec::new();
    while !line.ends_with(b"\n") && line.len() < DATA_BYTES_MAX {
        line.extend(next_output(connection).await?.map_err(|_| ended())?);
    }
    Ok(line)
}

/// Writes the process's output to the standard output, or to a file that only the user can read. The file appears only
/// if it is complete.
pub(crate) async fn download(
    connection: impl Future<Output = Result<Upgraded, Failure>>,
    path: Option<&Path>,
) -> Result<(), Failure> {
    let Some(path) = path else {
        output::restrict_file();
        return super::exit_with(
            relay(connection.await?, Input::Nothing, &mut io::stdout()).await?,
        );
    };

    if path.exists() {
        return Err(
            Failure::usage(format!("{} exists", path.display())).hint("choose another file")
        );
    }
    // The directory is tested first, because an approval may take long.
    let create =
        || NamedTempFile::new_in(files::parent(path)).map_err(Failure::file("create", path));
    create()?;

    let connection = connection.await?;
    let mut file = create()?;
    super::exit_with(relay(connection, Input::Nothing, &mut file).await?)?;
    file.as_file()
        .sync_all()
        .and_then(|()| Ok(file.persist_noclobber(path)?))
        .map_err(Failure::file("write", path))?;
    output::line(format_args!("wrote {}", path.display()))
}
