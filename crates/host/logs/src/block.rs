//! Storage format of log lines: LZ4-compressed blocks of `ID JSON` lines.

use std::fmt::Write as _;

use crate::line::Line;

/// The most lines in one block. The value balances the compression ratio against the cost of reading a single line.
const LINES_MAX: usize = 256;
/// The maximum uncompressed size of a block of log lines. A single longer line gets a block of its own.
const BYTES_MAX: usize = 256 << 10;

/// Why a stored block of compressed log lines cannot be read: it cannot be decompressed or decoded, or it lacks a line.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BlockError {
    #[error(transparent)]
    Compression(#[from] lz4_flex::block::DecompressError),
    #[error(transparent)]
    Encoding(#[from] std::string::FromUtf8Error),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error("line {id} is missing from its block")]
    MissingLine { id: i64 },
}

/// Packs lines into blocks. Returns the line IDs and compressed bytes of each.
pub(crate) fn pack(lines: &[(i64, &Line)]) -> Vec<(Vec<i64>, Vec<u8>)> {
    let mut blocks = Vec::new();
    let mut ids = Vec::new();
    let mut text = String::new();
    for (id, line) in lines {
        let json = serde_json::to_string(line).expect("log lines serialize");
        if ids.len() == LINES_MAX || !ids.is_empty() && text.len() + json.len() > BYTES_MAX {
            blocks.push((
                std::mem::take(&mut ids),
                compressed(&std::mem::take(&mut text)),
            ));
        }

        ids.push(*id);
        let _ = writeln!(text, "{id} {json}");
    }

    if !ids.is_empty() {
        blocks.push((ids, compressed(&text)));
    }

    blocks
}

fn compressed(text: &str) -> Vec<u8> {
    lz4_flex::block::compress_prepend_size(text.as_bytes())
}

/// A decompressed block of stored log lines, in which each line is an ID followed by JSON.
pub(crate) struct Block(String);

impl Block {
    pub(crate) fn unpack(bytes: &[u8]) -> Result<Self, BlockError> {
        let text = lz4_flex::block::decompress_size_prepended(bytes)?;
        String::from_utf8(text)
            .map(Self)
            .map_err(BlockError::Encoding)
    }

    pub(crate) fn line(&self, id: i64) -> Result<Line, BlockError> {
        let start = format!("{id} ");
        let line = self.0.lines().find_map(|line| line.strip_prefix(&start));
        let line = line.ok_or(BlockError::MissingLine { id })?;
        serde_json::from_str(line).map_err(BlockError::Json)
    }

    pub(crate) fn lines(&self) -> Result<Vec<Line>, BlockError> {
        let json = |line: &str| {
            line.split_once(' ')
                .map_or_else(String::new, |(_, json)| json.to_owned())
        };
        let lines = self.0.lines().map(|line| serde_json::from_str(&json(line)));
        lines.collect::<Result<_, _>>().map_err(BlockError::Json)
    }
}
