//! Converts whole files, in constant memory.

use std::io::{self, BufRead, Read as _, Write};

use data_encoding::HEXUPPER;
use serde::Serialize;
use serde_json::{Map, Value};

use crate::codec::{BLOCK_KEY, Codec, FieldError};
use crate::decoder::Decoder;
use crate::encoder;
use crate::error::CodecError;
use crate::framing::{Framing, FramingError, RecordReader, RecordWriter};
use crate::layout::Item;

const FLUSH_BYTES: usize = 256 << 10;
const LINE_BYTES_MAX: u64 = 32 << 20;

/// The text format in which decoded mainframe records are written: JSON Lines or CSV.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OutputFormat {
    /// One JSON object per line, from which [`encode`] reproduces the file.
    JsonLines,
    /// A CSV table with a header and one row per record. Each occurrence of each field has its own column.
    Csv,
}

/// An error that ends the decoding or encoding of a whole mainframe file.
#[derive(Debug, thiserror::Error)]
pub enum StreamError {
    /// A file cannot be read or written, or its framing is invalid.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// A line of the input cannot be encoded as a mainframe record. The values are the line's number, counted from 1,
    /// and the reason.
    #[error("line {0}: {1}")]
    Line(u64, String),
    /// The fixed record length (first value) is less than the length of the layout (second value).
    #[error("the record length {0} is less than the layout's {1}")]
    RecordLength(usize, usize),
    /// The codec's options do not suffice for fixed records.
    #[error(transparent)]
    Codec(#[from] CodecError),
    /// The file is not in a supported format.
    #[error(transparent)]
    Framing(#[from] FramingError),
    /// Encoding was requested for a file with a header or trailer. Decoding does not keep these bytes, so they cannot
    /// be written.
    #[error("a file's header and trailer cannot be encoded; encode the records alone")]
    HeaderOrTrailer,
}

/// The report of a mainframe record that cannot be decoded: its position in the file, the first invalid field, the
/// reason, and the raw bytes.
#[derive(Debug, Clone, Serialize)]
pub struct Reject {
    /// The record's number in the file, counted from 1.
    pub record: u64,
    /// The name of the record's first field that cannot be decoded, or `record` if the error concerns the whole record.
    pub field: String,
    /// The byte offset of the invalid field from the start of its record.
    pub offset: usize,
    /// The byte offset of the invalid field from the start of the file.
    pub file_offset: u64,
    /// The raw bytes of the field that cannot be decoded, in hexadecimal.
    pub bytes: String,
    /// What is wrong with the value, without the field's name.
    pub reason: String,
    /// The raw bytes of the whole rejected record, in hexadecimal.
    pub record_bytes: String,
}

impl Reject {
    /// Builds the reject for a record from its field error. `end` is the file offset after the record.
    fn new(
        number: u64,
        record: &[u8],
        end: u64,
        FieldError {
            field,
            range,
            reason,
        }: FieldError,
    ) -> Self {
        Self {
            record: number,
            field,
            offset: range.start,
            file_offset: end - record.len() as u64 + range.start as u64,
            bytes: HEXUPPER.encode(
                record
                    .get(range.start..range.end.min(record.len()))
                    .unwrap_or_default(),
            ),
            reason,
            record_bytes: HEXUPPER.encode(record),
        }
    }
}

/// The counts of a file conversion. Every record that was read is either written or rejected.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct Totals {
    /// The number of records that were converted and written to the output.
    pub written: u64,
    /// The number of records that could not be decoded, and were left out of the output.
    pub rejected: u64,
    /// The number of bytes that the conversion has read from its input.
    pub bytes: u64,
}

/// Receives the rejects and the progress of a conversion.
pub trait DecodeObserver {
    /// Receives the report of a record that cannot be decoded. Returning an error ends the conversion of the file.
    fn reject(&mut self, reject: Reject) -> io::Result<()>;

    /// Receives the totals so far, after every few hundred kilobytes of output and after each reject.
    fn progress(&mut self, _totals: Totals) {}
}

impl DecodeObserver for Vec<Reject> {
    fn reject(&mut self, reject: Reject) -> io::Result<()> {
        self.push(reject);
        Ok(())
    }
}

fn check_length(codec: &Codec, framing: Framing) -> Result<(), StreamError> {
    match framing.fixed_length() {
        Some(length) if length < codec.record_length() => {
            Err(StreamError::RecordLength(length, codec.record_length()))
        }
        Some(_) => Ok(codec.check_fixed()?),
        None => Ok(()),
    }
}

/// Appends the heading and the JSON pointer of each column below a group.
fn add_columns(
    codec: &Codec,
    group: &Item,
    (heading, pointer): (&str, &str),
    columns: &mut Vec<(String, String)>,
) {
    for item in group
        .areas
        .iter()
        .flat_map(|area| codec.possible(area))
        .filter(|item| !item.is_filler())
    {
        let heading = format!("{heading}{}", item.name());
        let pointer = format!("{pointer}/{}", item.name());
        let occurrences = match &item.entry.occurs {
            Some(occurs) => (0..occurs.max)
                .map(|index| {
                    (
                        format!("{heading}({})", index + 1),
                        format!("{pointer}/{index}"),
                    )
                })
                .collect(),
            None => vec![(heading, pointer)],
        };

        for (heading, pointer) in occurrences {
            if item.field.is_some() {
                columns.push((heading, pointer));
            } else {
                add_columns(codec, item, (&format!("{heading}."), &pointer), columns);
            }
        }
    }
}

fn append_row(cells: impl Iterator<Item = String>, out: &mut Vec<u8>) -> io::Result<()> {
    let mut writer = csv::Writer::from_writer(out);
    writer.write_record(cells)?;
    writer.flush()
}

/// Decodes a mainframe file into JSON lines or CSV, and returns the numbers of written and rejected records. An invalid
/// record goes to the observer, and the conversion continues. Invalid framing ends the conversion with an error, after
/// the preceding records were written.
pub fn decode(
    (codec, framing): (&Codec, Framing),
    mut input: impl BufRead,
    (format, mut output): (OutputFormat, impl Write),
    observer: &mut dyn DecodeObserver,
) -> Result<Totals, StreamError> {
    check_length(codec, framing)?;
    framing.check_start(input.fill_buf()?)?;
    let mut reader = RecordReader::new(input, framing, codec.record_length());
    let mut decoder = Decoder::new(codec);
    let mut record = Vec::new();
    let mut out = Vec::new();
    let mut columns = Vec::new();
    let mut totals = Totals::default();
    if format == OutputFormat::Csv {
        add_columns(codec, &codec.root, ("", ""), &mut columns);
        append_row(columns.iter().map(|(heading, _)| heading.clone()), &mut out)?;
    }

    let ending = loop {
        match reader.next(&mut record) {
            Ok(true) => totals.bytes = reader.position,
            other => break other,
        }

        let start = out.len();
        if let Err(error) = decoder.decode(&record, framing.fixed_length().is_none(), &mut out) {
            out.truncate(start);
            totals.rejected += 1;
            observer.reject(Reject::new(
                totals.written + totals.rejected,
                &record,
                reader.position,
                error,
            ))?;
            observer.progress(totals);
            continue;
        }

        totals.written += 1;
        if format == OutputFormat::Csv {
            let object: Value =
                serde_json::from_slice(&out.split_off(start)).map_err(io::Error::other)?;
            let text = |value: &Value| match value {
                Value::Null => String::new(),
                Value::String(text) => text.clone(),
                other => other.to_string(),
            };
            append_row(
                columns
                    .iter()
                    .map(|(_, pointer)| object.pointer(pointer).map(text).unwrap_or_default()),
                &mut out,
            )?;
        } else {
            if reader.starts_block {
                out.pop();
                out.extend((out.len() > start + 1).then_some(b','));
                write!(out, "\"{BLOCK_KEY}\":true}}")?;
            }
            out.push(b'\n');
        }

        if out.len() >= FLUSH_BYTES {
            output.write_all(&out)?;
            out.clear();
            observer.progress(totals);
        }
    };

    output.write_all(&out)?;
    output.flush()?;
    Ok(ending.map(|_| totals)?)
}

/// Decodes a mainframe file, and calls `visit` with each record's number, counted from 1, and with its JSON object or
/// the reason why it cannot be decoded. An error from `visit`, or invalid framing, ends the reading.
pub fn for_each_record(
    (codec, framing): (&Codec, Framing),
    mut input: impl BufRead,
    mut visit: impl FnMut(u64, Result<Value, Reject>) -> io::Result<()>,
) -> Result<(), StreamError> {
    check_length(codec, framing)?;
    framing.check_start(input.fill_buf()?)?;
    let mut reader = RecordReader::new(input, framing, codec.record_length());
    let mut decoder = Decoder::new(codec);
    let mut record = Vec::new();
    let mut json = Vec::new();
    let mut number = 0;

    while reader.next(&mut record)? {
        number += 1;
        json.clear();
        visit(
            number,
            match decoder.decode(&record, framing.fixed_length().is_none(), &mut json) {
                Ok(()) => Ok(serde_json::from_slice(&json).map_err(io::Error::other)?),
                Err(error) => Err(Reject::new(number, &record, reader.position, error)),
            },
        )?;
    }

    Ok(())
}

/// Encodes JSON objects, one per line, as the records of a mainframe file. The first invalid line ends the conversion
/// with an error, because a file that lacks records must not reach a mainframe. The caller must then discard the
/// output.
pub fn encode(
    (codec, framing): (&Codec, Framing),
    mut input: impl BufRead,
    output: impl Write,
    progress: &dyn Fn(Totals),
) -> Result<Totals, StreamError> {
    check_length(codec, framing)?;
    if framing.header_bytes > 0 || framing.trailer_bytes > 0 {
        return Err(StreamError::HeaderOrTrailer);
    }

    let mut writer = RecordWriter::new(output, framing);
    let mut line = Vec::new();
    let mut totals = Totals::default();
    for number in 1.. {
        line.clear();
        if input
            .by_ref()
            .take(LINE_BYTES_MAX)
            .read_until(b'\n', &mut line)?
            == 0
        {
            break;
        }

        totals.bytes += line.len() as u64;
        if !line.trim_ascii().is_empty() {
            let object: Map<String, Value> = serde_json::from_slice(&line)
                .map_err(|error| StreamError::Line(number, format!("invalid JSON: {error}")))?;
            let starts_block = object.contains_key(BLOCK_KEY);
            let record = encoder::encode(codec, object, framing.fixed_length())
                .map_err(|error| StreamError::Line(number, error.to_string()))?;
            writer.write(&record, starts_block)?;
            totals.written += 1;
        }

        if number % 1_000 == 0 {
            progress(totals);
        }
    }

    writer.finish()?;
    Ok(totals)
}
