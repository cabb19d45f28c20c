//! Runs the `zstd` program, with which Incus compresses exports.

use std::process::Stdio;

use tokio::io::{self, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::task::JoinHandle;

const BUFFER_BYTES: usize = 128 << 10;

fn spawn(mode: &str) -> io::Result<(Child, ChildStdin, ChildStdout)> {
    let mut child = Command::new("zstd")
        .args([mode, "--stdout"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| {
            io::Error::other(format!("cannot run zstd on the control host: {error}"))
        })?;

    let stdin = child.stdin.take().expect("it is piped");
    let stdout = child.stdout.take().expect("it is piped");
    Ok((child, stdin, stdout))
}

/// Returns up to `limit` bytes of the output, and the process.
async fn filter(mode: &str, input: Vec<u8>, limit: u64) -> io::Result<(Vec<u8>, Child)> {
    let (child, mut stdin, stdout) = spawn(mode)?;
    tokio::spawn(async move { stdin.write_all(&input).await });

    let mut output = Vec::new();
    stdout.take(limit).read_to_end(&mut output).await?;
    Ok((output, child))
}

/// Compresses `input` into one frame. Concatenated frames are a valid stream.
pub(crate) async fn compress(input: Vec<u8>) -> io::Result<Vec<u8>> {
    let (output, mut child) = filter("--compress", input, u64::MAX).await?;
    let status = child.wait().await?;
    if !status.success() {
        return Err(io::Error::other(format!("zstd failed with {status}")));
    }
    Ok(output)
}

/// Decompresses up to `limit` bytes from the start of a stream.
pub(crate) async fn decompress_start(input: Vec<u8>, limit: u64) -> io::Result<Vec<u8>> {
    Ok(filter("--decompress", input, limit).await?.0)
}

/// The result of [`verify`].
pub(crate) enum Verdict {
    /// The checksum matches this many uncompressed bytes.
    Intact(u64),
    TooLarge,
    Incomplete,
}

/// Checks the stream that the caller writes to the pipe. The pipe breaks at `limit` uncompressed bytes.
pub(crate) fn verify(limit: u64) -> io::Result<(ChildStdin, JoinHandle<io::Result<Verdict>>)> {
    let (child, stdin, stdout) = spawn("--decompress")?;
    Ok((stdin, tokio::spawn(measure(child, stdout, limit))))
}

async fn measure(mut child: Child, stdout: ChildStdout, limit: u64) -> io::Result<Verdict> {
    let mut output = BufReader::with_capacity(BUFFER_BYTES, stdout.take(limit));
    let bytes = io::copy_buf(&mut output, &mut io::sink()).await?;

    Ok(if bytes == limit {
        Verdict::TooLarge
    } else if child.wait().await?.success() {
        Verdict::Intact(bytes)
    } else {
        Verdict::Incomplete
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn verdict(stream: &[u8], limit: u64) -> Verdict {
        let (mut pipe, task) = verify(limit).unwrap();
        pipe.write_all(stream).await.unwrap();
        drop(pipe);
        task.await.unwrap().unwrap()
    }

    #[tokio::test]
    async fn rejects_truncated_and_oversized_streams() {
        let stream = compress(vec![0; 1_000]).await.unwrap();
        assert!(matches!(
            verdict(&stream, 2_000).await,
            Verdict::Intact(1_000)
        ));
        assert!(matches!(verdict(&stream, 500).await, Verdict::TooLarge));

        for length in [0, stream.len() - 1] {
            assert!(matches!(
                verdict(&stream[..length], 2_000).await,
                Verdict::Incomplete
            ));
        }
    }
}
