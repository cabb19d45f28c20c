//! Record formats: fixed length, or with record and block descriptor words (*z/OS DFSMS Using Data Sets*).

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, ErrorKind, Write};
use std::os::unix::fs::FileExt as _;

use crate::trailer::WithoutTrailer;

const WORD: usize = 4;
const BLOCK_MAX: usize = 32_760;
/// How many bytes at the start of a file are examined to detect an unsupported format.
const SAMPLE_BYTES: usize = 4_096;
/// The minimum number of ASCII spaces, digits and punctuation marks for which the start of a file counts as ASCII text.
const ASCII_BYTES_MIN: usize = 4;
/// The same minimum for text without line ends, which a few packed numbers can resemble.
const UNBROKEN_ASCII_BYTES_MIN: usize = 32;
/// How many records must show a wrong transfer, if the size of the file does not.
const WRONG_RECORDS_MIN: usize = 8;
/// The first bytes of gzip and of ZIP.
const COMPRESSED_STARTS: [&[u8]; 2] = [b"\x1f\x8b\x08", b"PK\x03\x04"];
/// CRLF and LF, each in ASCII and in EBCDIC, and EBCDIC's NL.
const LINE_ENDS: [&[u8]; 6] = [b"\r\n", b"\r\x25", b"\r\x15", b"\n", b"\x25", b"\x15"];
/// The byte with which Windows can end a text file.
const END_MARK: u8 = 0x1A;

/// A file whose size or first bytes contradict its record format.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum FramingError {
    #[error(
        "the file's {size} bytes are not a multiple of the record length {length}: {remainder} remain; check the copybook and the record length, and transfer the whole dataset in binary, without line ends"
    )]
    PartialRecord {
        size: u64,
        length: usize,
        remainder: u64,
    },
    #[error(
        "the file is in Db2's IXF format, which is not supported; unload the table with DSNTIAUL or UNLOAD"
    )]
    Ixf,
    #[error(
        "the file is lines of ASCII, GBK or UTF-8 text, such as Db2's DEL format; only EBCDIC records are supported, so transfer the dataset in binary"
    )]
    TextLines,
    #[error(
        "the file is ASCII, so it was transferred as text; transfer the dataset again in binary, as with FTP's `binary`"
    )]
    Ascii,
    #[error("the file is compressed; unpack it first, as with gunzip or unzip")]
    Compressed,
    #[error(
        "each record begins with a descriptor word; read the file with --records {0}, or with `records: {0}` in a mapping"
    )]
    DescriptorWords(&'static str),
    #[error(
        "each record of {0} bytes is followed by a line end, so the file was transferred as text; transfer the dataset again in binary"
    )]
    LineEnds(usize),
    #[error(
        "the file ends in the mark 1A of a transfer as text; transfer the dataset again in binary, or skip the mark with --file-trailer 1"
    )]
    EndMark,
}

/// How the records of a mainframe file are delimited: by a fixed length, or by descriptor words that give each record's
/// length.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordFormat {
    /// All records have this length, in bytes.
    Fixed(usize),
    /// Variable-length records, each preceded by a record descriptor word (RDW) that gives the length.
    Variable,
    /// Variable-length records that are grouped in blocks. Each block is preceded by a block descriptor word (BDW).
    Blocked,
}

/// How a mainframe file is divided into records: the record format, the layout of its descriptor words, and any header
/// or trailer.
#[derive(Debug, Clone, Copy)]
pub struct Framing {
    /// Whether the file has fixed-length records, variable-length records, or variable-length records in blocks.
    pub format: RecordFormat,
    /// Whether the length in a descriptor word excludes the word's own four bytes. On z/OS, the length includes these
    /// bytes.
    pub excludes_header: bool,
    /// Whether the length in a record or block descriptor word is little-endian.
    pub is_little_endian: bool,
    /// Whether the length is in the last two bytes of a descriptor word, instead of the first two.
    pub is_length_last: bool,
    /// The number of bytes before the file's first record, which a reader skips.
    pub header_bytes: u16,
    /// The number of bytes after the file's last record, which a reader skips.
    pub trailer_bytes: u16,
}

impl Framing {
    /// The framing of a file in `format` with the conventions of z/OS: any descriptor word starts with a big-endian
    /// length that includes the word itself, and the file has no header or trailer.
    pub fn new(format: RecordFormat) -> Self {
        Self {
            format,
            excludes_header: false,
            is_little_endian: false,
            is_length_last: false,
            header_bytes: 0,
            trailer_bytes: 0,
        }
    }

    /// Swaps the two halves of a descriptor word if the file has the length in the last two bytes. The same swap serves
    /// reading and writing.
    fn arrange(self, mut word: [u8; WORD]) -> [u8; WORD] {
        if self.is_length_last {
            word.rotate_left(WORD / 2);
        }
        word
    }

    pub(crate) fn fixed_length(self) -> Option<usize> {
        if let RecordFormat::Fixed(length) = self.format {
            Some(length)
        } else {
            None
        }
    }

    /// Fails with a [`FramingError`] if the first bytes or the size of a file contradict this framing. The error names
    /// the mistake of the transfer, if the bytes show one. Consumes nothing.
    pub fn check_file(self, reader: &mut BufReader<File>) -> io::Result<()> {
        // A pipe has the size 0.
        let size = reader.get_ref().metadata()?.len();
        let mut last = [0];
        if let Some(offset) = size.checked_sub(1) {
            reader.get_ref().read_exact_at(&mut last, offset)?;
        }

        self.check_bytes(reader.fill_buf()?, size, last[0])
            .map_err(|error| io::Error::new(ErrorKind::InvalidData, error))
    }

    fn check_bytes(self, start: &[u8], size: u64, last: u8) -> Result<(), FramingError> {
        self.check_start(start)?;

        let size =
            size.saturating_sub(u64::from(self.header_bytes) + u64::from(self.trailer_bytes));
        let Some(length) = self.fixed_length() else {
            return Ok(());
        };
        let remainder = size.checked_rem(length as u64).unwrap_or_default();
        let start = start.get(self.header_bytes.into()..).unwrap_or_default();

        // A wrong file can have a right size by chance. Many records must then show the mistake.
        let count = if remainder == 0 { WRONG_RECORDS_MIN } else { 1 };
        let has_words = if remainder == 0 {
            is_each(start, WORD + length, count, |record| {
                described_length(record) == Some(WORD + length)
            })
        } else {
            has_descriptor_words(start)
        };
        let has_line_ends = LINE_ENDS.iter().any(|end| {
            is_each(start, length + end.len(), count, |line| {
                line.ends_with(end) && !line[..length].ends_with(end)
            })
        });

        Err(match remainder {
            _ if has_words => {
                let is_blocked = described_length(&start[WORD..]).is_some();
                FramingError::DescriptorWords(if is_blocked { "bdw" } else { "rdw" })
            }
            _ if has_line_ends => FramingError::LineEnds(length),
            0 => return Ok(()),
            1 if last == END_MARK => FramingError::EndMark,
            _ => FramingError::PartialRecord {
                size,
                length,
                remainder,
            },
        })
    }

    /// Fails if the first bytes of a file show Db2's IXF format, ASCII text or compression. These formats are not
    /// supported, and could decode to garbage without an error.
    pub(crate) fn check_start(self, start: &[u8]) -> Result<(), FramingError> {
        if COMPRESSED_STARTS
            .iter()
            .any(|magic| start.starts_with(magic))
        {
            return Err(FramingError::Compressed);
        }

        let start = start.get(self.header_bytes.into()..).unwrap_or_default();
        let sample = &start[..start.len().min(SAMPLE_BYTES)];

        // The first record of PC/IXF has six digits with its length, its type H, and the identifier IXF.
        if sample
            .get(6..)
            .is_some_and(|rest| rest.starts_with(b"HIXF"))
        {
            return Err(FramingError::Ixf);
        }

        // EBCDIC text has no ASCII line feeds, digits or commas. Packed and binary numbers can, but also have other low bytes.
        let is_text = sample
            .iter()
            .all(|byte| *byte >= b' ' || b"\t\r\n".contains(byte));
        let ascii_count = sample
            .iter()
            .filter(|byte| (b' '..=b'9').contains(*byte))
            .count();
        if is_text && sample.contains(&b'\n') && ascii_count >= ASCII_BYTES_MIN {
            return Err(FramingError::TextLines);
        }
        if is_text && sample.is_ascii() && ascii_count >= UNBROKEN_ASCII_BYTES_MIN {
            return Err(FramingError::Ascii);
        }

        Ok(())
    }

    fn word(self, content: usize) -> io::Result<[u8; WORD]> {
        let length = u16::try_from(content + WORD * usize::from(!self.excludes_header))
            .ok()
            .filter(|length| *length <= 0x7FFF);
        let length = length.ok_or_else(|| io::Error::other("a variable record exceeds 32 KiB"))?;
        let [first, second] = if self.is_little_endian {
            length.to_le_bytes()
        } else {
            length.to_be_bytes()
        };

        Ok(self.arrange([first, second, 0, 0]))
    }
}

/// The length that the descriptor word at the start of `bytes` states on z/OS, if the bytes can be such a word.
fn described_length(bytes: &[u8]) -> Option<usize> {
    let [high, low, 0, 0, ..] = *bytes else {
        return None;
    };
    let length = usize::from(u16::from_be_bytes([high, low]));
    (WORD + 1..=BLOCK_MAX).contains(&length).then_some(length)
}

/// Whether a file that begins with `start` has a descriptor word, and after the described bytes another word or its end.
fn has_descriptor_words(start: &[u8]) -> bool {
    let rest = described_length(start).and_then(|length| start.get(length..));
    rest.is_some_and(|rest| rest.is_empty() || described_length(rest).is_some())
}

/// Whether `bytes` have at least `count` whole pieces of this `length`, and `holds` is true for each.
fn is_each(bytes: &[u8], length: usize, count: usize, holds: impl Fn(&[u8]) -> bool) -> bool {
    let mut pieces = bytes.chunks_exact(length);
    pieces.len() >= count && pieces.all(holds)
}

pub(crate) struct RecordReader<R> {
    input: WithoutTrailer<R>,
    framing: Framing,
    length_max: usize,
    /// The offset in the mainframe file up to which it has been read, in bytes, including any header and descriptor
    /// words.
    pub(crate) position: u64,
    block_remaining: usize,
    pub(crate) starts_block: bool,
}

impl<R: io::BufRead> RecordReader<R> {
    pub(crate) fn new(input: R, framing: Framing, length_max: usize) -> Self {
        Self {
            input: WithoutTrailer::new(input, framing.trailer_bytes.into()),
            framing,
            length_max,
            position: 0,
            block_remaining: 0,
            starts_block: false,
        }
    }

    fn invalid(&self, cause: impl std::fmt::Display) -> io::Error {
        io::Error::new(
            ErrorKind::InvalidData,
            format!(
                "at byte {}: {cause}; check the record format",
                self.position
            ),
        )
    }

    fn fill(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        self.input
            .read_exact(buffer)
            .map_err(|error| match error.kind() {
                ErrorKind::UnexpectedEof => self.invalid(format_args!(
                    "the file ends within the next {} bytes",
                    buffer.len()
                )),
                _ => error,
            })
    }

    /// Reads the four-byte descriptor word before a variable record or a block, and returns the number of bytes that
    /// follow it. Fails unless that number is between 1 and `max`. `kind` is `record` or `block`, for the error
    /// message.
    fn length(&mut self, kind: &str, max: usize) -> io::Result<usize> {
        let mut stored = [0; WORD];
        self.fill(&mut stored)?;
        let word = self.framing.arrange(stored);

        let length = if self.framing.is_little_endian {
            u16::from_le_bytes
        } else {
            u16::from_be_bytes
        }([word[0], word[1]]);
        let length =
            usize::from(length).checked_sub(WORD * usize::from(!self.framing.excludes_header));
        let length = length.filter(|length| (1..=max).contains(length) && word[2..] == [0, 0]);
        let length = length.ok_or_else(|| {
            let is_first = self.position == u64::from(self.framing.header_bytes);
            let remedy = if is_first {
                "; a transfer drops the descriptor words unless it is told to keep them, as with FTP's `quote site rdw` and `binary`"
            } else {
                ""
            };
            self.invalid(format_args!(
                "{:08X} does not describe a {kind} of 1 to {max} bytes{remedy}",
                u32::from_be_bytes(stored)
            ))
        })?;

        self.position += WORD as u64;
        Ok(length)
    }

    /// Reads the next record. Returns false at the end of the file.
    pub(crate) fn next(&mut self, record: &mut Vec<u8>) -> io::Result<bool> {
        if self.position == 0 {
            record.resize(self.framing.header_bytes.into(), 0);
            self.fill(record)?;
            self.position = self.framing.header_bytes.into();
        }
        if self.block_remaining == 0 && self.input.is_at_end()? {
            return Ok(false);
        }

        let length = match self.framing.format {
            RecordFormat::Fixed(length) => length,
            RecordFormat::Variable => self.length("record", self.length_max)?,
            RecordFormat::Blocked => {
                self.starts_block = self.block_remaining == 0;
                if self.starts_block {
                    self.block_remaining = self.length("block", BLOCK_MAX)?;
                }

                let length = self.length(
                    "record",
                    self.length_max
                        .min(self.block_remaining.saturating_sub(WORD)),
                )?;
                self.block_remaining -= WORD + length;
                length
            }
        };

        record.resize(length, 0);
        self.fill(record)?;
        self.position += length as u64;
        Ok(true)
    }
}

pub(crate) struct RecordWriter<W> {
    output: W,
    framing: Framing,
    block: Vec<u8>,
}

impl<W: Write> RecordWriter<W> {
    pub(crate) fn new(output: W, framing: Framing) -> Self {
        Self {
            output,
            framing,
            block: Vec::new(),
        }
    }

    pub(crate) fn write(&mut self, record: &[u8], starts_block: bool) -> io::Result<()> {
        if starts_block || self.block.len() + record.len() + 2 * WORD > BLOCK_MAX {
            self.end_block()?;
        }

        let target: &mut dyn Write = if self.framing.format == RecordFormat::Blocked {
            &mut self.block
        } else {
            &mut self.output
        };
        if self.framing.fixed_length().is_none() {
            target.write_all(&self.framing.word(record.len())?)?;
        }

        target.write_all(record)
    }

    fn end_block(&mut self) -> io::Result<()> {
        if !self.block.is_empty() {
            self.output
                .write_all(&self.framing.word(self.block.len())?)?;
            self.output.write_all(&std::mem::take(&mut self.block))?;
        }
        Ok(())
    }

    pub(crate) fn finish(mut self) -> io::Result<()> {
        self.end_block()?;
        self.output.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_the_mistake_of_a_transfer() {
        let record = [0xF1; 20];
        let wrapped = |before: &[u8], after: &[u8]| [before, &record, after].concat().repeat(3);
        let framing = Framing::new(RecordFormat::Fixed(record.len()));
        let check =
            |file: &[u8]| framing.check_bytes(file, file.len() as u64, file[file.len() - 1]);
        assert!(check(&wrapped(b"", b"")).is_ok());

        for (file, remedy) in [
            (wrapped(b"\0\x18\0\0", b""), "--records rdw"),
            (wrapped(b"\0\x1c\0\0\0\x18\0\0", b""), "--records bdw"),
            (wrapped(b"", b"\r\n"), "followed by a line end"),
            (wrapped(b"", b"\x15").repeat(20), "followed by a line end"),
            (wrapped(b"\0\x18\0\0", b"").repeat(5), "--records rdw"),
            ([&record[..], &[END_MARK]].concat(), "--file-trailer 1"),
            (b"1".repeat(60), "is ASCII"),
            (b"1234\r\n".repeat(10), "transfer the dataset in binary"),
            (wrapped(b"\x1f\x8b\x08", b""), "unpack it"),
            (
                record.repeat(2)[..27].to_vec(),
                "20: 7 remain; check the copybook",
            ),
        ] {
            let error = check(&file).unwrap_err().to_string();
            assert!(error.contains(remedy), "{error}");
        }

        let variable = Framing::new(RecordFormat::Variable);
        let error = RecordReader::new(&record[..], variable, 20).next(&mut Vec::new());
        assert!(error.unwrap_err().to_string().contains("quote site rdw"));
    }
}
