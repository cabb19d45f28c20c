//! Frames with a length prefix, by which a receiver can tell the end of a stream from a broken connection.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// The largest frame, in bytes.
const FRAME_BYTES_MAX: usize = 64 << 10;

/// Writes and flushes one frame. Fails if `payload` exceeds 64 KiB.
pub async fn write(stream: &mut (impl AsyncWrite + Unpin), payload: &[u8]) -> io::Result<()> {
    if payload.len() > FRAME_BYTES_MAX {
        return Err(too_large());
    }

    let length = u32::try_from(payload.len()).map_err(io::Error::other)?;
    stream
        .write_all(&[&length.to_be_bytes(), payload].concat())
        .await?;
    stream.flush().await
}

/// Reads the payload of one frame. Fails if the stream ends first, or if the frame exceeds 64 KiB.
pub async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let length = stream.read_u32().await? as usize;
    if length > FRAME_BYTES_MAX {
        return Err(too_large());
    }

    let mut payload = vec![0; length];
    stream.read_exact(&mut payload).await?;
    Ok(payload)
}

/// Writes all of `source` as frames. The caller then marks the end with [`end`], once it knows that `source` was complete.
pub async fn send(
    source: &mut (impl AsyncRead + Unpin),
    stream: &mut (impl AsyncWrite + Unpin),
) -> io::Result<()> {
    let mut buffer = vec![0; FRAME_BYTES_MAX];
    loop {
        match source.read(&mut buffer).await? {
            0 => return Ok(()),
            length => write(stream, &buffer[..length]).await?,
        }
    }
}

/// Writes the empty frame that marks the end of a complete stream.
pub async fn end(stream: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
    write(stream, &[]).await
}

/// Copies frames to `sink` until the empty frame, and returns the number of bytes. Fails if the connection ends without that frame.
pub async fn receive(
    stream: &mut (impl AsyncRead + Unpin),
    sink: &mut (impl AsyncWrite + Unpin),
) -> io::Result<u64> {
    let mut bytes = 0;
    loop {
        let payload = read(stream).await?;
        if payload.is_empty() {
            return sink.flush().await.map(|()| bytes);
        }

        bytes += payload.len() as u64;
        sink.write_all(&payload).await?;
    }
}

fn too_large() -> io::Error {
    io::Error::other("a frame exceeds 64 KiB")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn no_truncated_stream_passes_for_complete() {
        let data = vec![7; FRAME_BYTES_MAX + 5];
        let mut wire = Vec::new();
        send(&mut data.as_slice(), &mut wire).await.unwrap();
        end(&mut wire).await.unwrap();

        let mut received = Vec::new();
        receive(&mut wire.as_slice(), &mut received).await.unwrap();
        assert_eq!(received, data);

        for length in (0..8).chain(FRAME_BYTES_MAX..wire.len()) {
            let result = receive(&mut &wire[..length], &mut Vec::new()).await;
            assert!(result.is_err(), "{length}");
        }
    }
}
