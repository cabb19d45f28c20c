//! What the connections of a session carry; `dujiang_api::operation::session` describes their path.
//!
//! A connection begins with a [`Reply`]. A connection to a port then carries plain bytes, and any other carries [`Message`]s.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};

use crate::{Reply, frames, read_message, write_message};

/// The most data in one message, in bytes.
pub const DATA_BYTES_MAX: usize = 60 << 10;

/// The name of the abstract Unix socket at which the sidecar with this process ID accepts its agent.
pub fn socket_name(sidecar_pid: u32) -> String {
    format!("\0dujiang-session-{sidecar_pid}")
}

/// One frame between a user and a process. The frame's first byte is the variant's position, counted from 0.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Message {
    /// Bytes for the standard input. No bytes mark its end.
    Input(Vec<u8>),
    /// Bytes of the standard output. No bytes are a sign of life.
    Output(Vec<u8>),
    /// Bytes of the standard error.
    Errors(Vec<u8>),
    /// The exit code, after all output.
    Exit(u8),
    /// The size of the user's terminal.
    Resize {
        /// The height in lines.
        rows: u16,
        /// The width in characters.
        columns: u16,
    },
}

impl Message {
    /// Writes and flushes the message.
    pub async fn write(&self, stream: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        let frame = match self {
            Self::Input(data) => [&[0], &data[..]].concat(),
            Self::Output(data) => [&[1], &data[..]].concat(),
            Self::Errors(data) => [&[2], &data[..]].concat(),
            Self::Exit(code) => vec![3, *code],
            Self::Resize { rows, columns } => {
                [&[4][..], &rows.to_be_bytes(), &columns.to_be_bytes()].concat()
            }
        };
        frames::write(stream, &frame).await
    }

    /// Reads the next message. Fails if the connection ends.
    pub async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Self> {
        Ok(match frames::read(stream).await?[..] {
            [0, ref data @ ..] => Self::Input(data.to_vec()),
            [1, ref data @ ..] => Self::Output(data.to_vec()),
            [2, ref data @ ..] => Self::Errors(data.to_vec()),
            [3, code] => Self::Exit(code),
            [4, rows_high, rows_low, columns_high, columns_low] => Self::Resize {
                rows: u16::from_be_bytes([rows_high, rows_low]),
                columns: u16::from_be_bytes([columns_high, columns_low]),
            },
            _ => return Err(io::ErrorKind::InvalidData.into()),
        })
    }
}

/// Reads the data for one message. The result is empty at the end of `source`.
pub async fn read_data(source: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut data = Vec::with_capacity(DATA_BYTES_MAX);
    source
        .take(DATA_BYTES_MAX as u64)
        .read_buf(&mut data)
        .await?;
    Ok(data)
}

/// Tells the other side whether `outcome` lets the connection continue, and returns that outcome.
pub async fn answer<T>(
    stream: &mut (impl AsyncWrite + Unpin),
    outcome: io::Result<T>,
) -> io::Result<T> {
    let refusal = outcome.as_ref().err().map(ToString::to_string);
    write_message(stream, &Reply { refusal }).await?;
    outcome
}

/// Reads what [`answer`] has written. A refusal becomes the error.
pub async fn accepted(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<()> {
    match read_message::<Reply>(stream).await?.refusal {
        Some(refusal) => Err(io::Error::other(refusal)),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn each_message_returns_unchanged_and_a_broken_stream_is_an_error() {
        let messages = [
            Message::Input(Vec::new()),
            Message::Output(vec![3; DATA_BYTES_MAX]),
            Message::Errors("都江".into()),
            Message::Resize {
                rows: 300,
                columns: 80,
            },
            Message::Exit(7),
        ];
        let mut bytes = Vec::new();
        for message in &messages {
            message.write(&mut bytes).await.unwrap();
        }

        let mut stream = &bytes[..];
        for message in messages {
            assert_eq!(Message::read(&mut stream).await.unwrap(), message);
        }
        assert!(Message::read(&mut stream).await.is_err());
    }
}
