//! Splits the output of the `lz4` program into its blocks, which are stored without compressing them again.
//!
//! See the LZ4 Frame Format Description, version 1.6.

use std::io::{Error, ErrorKind, Result};

use tokio::io::{AsyncRead, AsyncReadExt as _};

/// The uncompressed size of every block but the last.
pub(crate) const BLOCK_BYTES: usize = 4 << 20;
/// The magic number, and the program's default flags: independent blocks, and only a checksum of the whole content.
const SIGNATURE: [u8; 5] = [0x04, 0x22, 0x4d, 0x18, 0x64];
const HEADER_BYTES: usize = 7;
const UNCOMPRESSED_BIT: u32 = 1 << 31;

pub(crate) enum Block {
    Compressed(Vec<u8>),
    Plain(Vec<u8>),
}

pub(crate) async fn read_header(frame: &mut (impl AsyncRead + Unpin)) -> Result<()> {
    let mut header = [0; HEADER_BYTES];
    frame.read_exact(&mut header).await?;
    if !header.starts_with(&SIGNATURE) {
        return Err(Error::from(ErrorKind::InvalidData));
    }
    Ok(())
}

/// Returns `None` at the end mark. A truncated frame fails with [`ErrorKind::UnexpectedEof`].
pub(crate) async fn read_block(frame: &mut (impl AsyncRead + Unpin)) -> Result<Option<Block>> {
    let prefix = frame.read_u32_le().await?;
    let length = (prefix & !UNCOMPRESSED_BIT) as usize;
    if length > BLOCK_BYTES {
        return Err(Error::from(ErrorKind::InvalidData));
    }

    let mut data = vec![0; length];
    frame.read_exact(&mut data).await?;
    Ok(match prefix {
        0 => None,
        1..UNCOMPRESSED_BIT => Some(Block::Compressed(data)),
        _ => Some(Block::Plain(data)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The output of `echo a | lz4`, without its checksum.
    const FRAME: &[u8] = b"\x04\x22\x4d\x18\x64\x40\xa7\x02\0\0\x80a\n\0\0\0\0";

    async fn content(mut frame: &[u8]) -> Result<Vec<u8>> {
        read_header(&mut frame).await?;
        let mut content = Vec::new();
        while let Some(Block::Plain(data)) = read_block(&mut frame).await? {
            content.extend(data);
        }
        Ok(content)
    }

    #[tokio::test]
    async fn detects_every_truncation() {
        assert_eq!(content(FRAME).await.unwrap(), b"a\n");
        for length in 0..FRAME.len() {
            let error = content(&FRAME[..length]).await.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::UnexpectedEof);
        }
    }
}
