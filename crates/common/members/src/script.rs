//! The agent's side of a script that a member runs: both streams travel as frames, and the result follows the output.

use std::io;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::frames;
use crate::protocol::{Tunnel, read_message};

/// The last message of a script's connection.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScriptResult {
    /// Why the script has failed; `None` if the script has exited with status 0.
    pub failure: Option<String>,
}

/// Sends `input` to the script that `tunnel` has started, and copies the script's output to `output`. Returns
/// the size of the output in bytes.
///
/// The script sees the end of its input only if `input` ends without an error, and `confirmed` then succeeds. For
/// example, restic reports a damaged backup only through its exit status.
///
/// # Errors
/// The script's own message if the script has failed, and otherwise the error of the input or of the connection.
pub async fn run_script(
    tunnel: Tunnel,
    mut input: impl AsyncRead + Unpin,
    confirmed: impl Future<Output = io::Result<()>>,
    output: &mut (impl AsyncWrite + Unpin),
) -> io::Result<u64> {
    let (mut reader, mut writer) = tokio::io::split(tunnel);
    let send = async {
        frames::send(&mut input, &mut writer).await?;
        confirmed.await?;
        frames::end(&mut writer).await
    };
    let receive = async {
        let bytes = frames::receive(&mut reader, output)
            .await
            .map_err(explain)?;
        let result: ScriptResult = read_message(&mut reader).await.map_err(explain)?;
        match result.failure {
            Some(failure) => Err(io::Error::other(failure)),
            None => Ok(bytes),
        }
    };

    tokio::try_join!(receive, send).map(|(bytes, ())| bytes)
}

/// Replaces the error of a connection that has ended early by its usual cause.
fn explain(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset => io::Error::other(
            "the member stopped during the operation; check `dujiang service status`, and start the operation again",
        ),
        _ => error,
    }
}
