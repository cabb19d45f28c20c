//! Reads the bytes of a dump, and turns a file that a person may have saved again into UTF-8.

use std::io;

use dujiang_types::text::{Parts, TextError};
use tokio::io::{AsyncRead, AsyncReadExt as _};

/// How many bytes are read at a time.
pub(super) const CHUNK_BYTES: usize = 256 << 10;

pub(super) type Source = Box<dyn AsyncRead + Send + Sync + Unpin>;

/// What the shared decoder does with a dump.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Decoding {
    /// Nothing, because no person has touched the dump.
    None,
    /// The decoder turns the dump into UTF-8.
    Convert,
    /// The server converts the dump from its declared encoding. The decoder only tells whether the dump is UTF-8 instead.
    Compare,
}

/// A buffered reader with an optional decoder.
pub(super) struct Input {
    source: Source,
    decoding: Decoding,
    decoder: Option<Parts>,
    buffer: Vec<u8>,
    position: usize,
    is_at_end: bool,
}

/// The error of a read whose bytes are not text.
pub(super) fn text_error(error: &io::Error) -> Option<TextError> {
    error.get_ref()?.downcast_ref().copied()
}

impl Input {
    pub(super) fn new(source: Source, decoding: Decoding) -> Self {
        Self {
            source,
            decoding,
            decoder: (decoding != Decoding::None).then(Parts::default),
            buffer: Vec::new(),
            position: 0,
            is_at_end: false,
        }
    }

    /// Whether the input is UTF-8, whatever encoding the dump declares.
    pub(super) fn is_decoded(&self) -> bool {
        self.decoding == Decoding::Convert
    }

    /// Whether the bytes so far are UTF-8, and more than ASCII.
    pub(super) fn is_utf_8(&self) -> bool {
        self.decoder.as_ref().is_some_and(Parts::is_utf_8)
    }

    /// The bytes that are available without a read.
    pub(super) fn buffer(&self) -> &[u8] {
        &self.buffer[self.position..]
    }

    pub(super) fn consume(&mut self, length: usize) {
        self.position += length;
    }

    /// Reads until the buffer has bytes, or the input has ended.
    async fn fill(&mut self) -> io::Result<()> {
        while self.buffer().is_empty() && !self.is_at_end {
            self.buffer.clear();
            self.buffer.reserve(CHUNK_BYTES);
            self.position = 0;
            let mut part = (&mut self.source).take(CHUNK_BYTES as u64);
            self.is_at_end = part.read_buf(&mut self.buffer).await? == 0;

            if let Some(decoder) = &mut self.decoder {
                let text = decoder.decode(&self.buffer);
                if self.decoding == Decoding::Convert {
                    self.buffer = text.map_err(io::Error::other)?.into_bytes();
                } else if text.is_err() {
                    self.decoder = None;
                }
            }
        }

        Ok(())
    }

    /// Appends the rest of the line to `line`, up to `limit` bytes. Returns the number of bytes.
    pub(super) async fn read_line(
        &mut self,
        line: &mut Vec<u8>,
        limit: usize,
    ) -> io::Result<usize> {
        let mut total = 0;
        loop {
            self.fill().await?;
            let mut available = &self.buffer()[..self.buffer().len().min(limit - total)];
            let length = io::BufRead::read_until(&mut available, b'\n', line)?;
            self.consume(length);

            total += length;
            if length == 0 || line.ends_with(b"\n") {
                return Ok(total);
            }
        }
    }
}
