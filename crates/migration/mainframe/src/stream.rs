//! Converts whole files, in constant memory.

use std::io::{self, BufRead, BufWriter, Write};

use data_encoding::HEXUPPER;
use dujiang_csv::{Form, Writer};
use dujiang_types::text::{self, TextError};
use serde::Serialize;
use serde_json::{Map, Value};

use crate::codec::{BLOCK_KEY, Codec, FieldError};
use crate::columns::Columns;
use crate::decoder::Decoder;
use crate::encoder;
use crate::error::CodecError;
use crate::framing::{Framing, FramingError, RecordReader, RecordWriter};

const BUFFER_BYTES: usize = 256 << 10;
/// The number of records between two reports of the progress.
const PROGRESS_RECORDS: u64 = 1_000;
const LINE_MIB_MAX: usize = 32;

/// The text format in which decoded mainframe records are written: JSON Lines or CSV.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OutputFormat {
    /// One JSON object per line, from which [`encode`] reproduces the file.
    JsonLines,
    /// A CSV table with a header and one row per record. Each occurrence of each field has its own column.
    Csv(Form),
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
    /// The input is not text.
    #[error(transparent)]
    Text(#[from] TextError),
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

    /// Receives the totals so far, after every thousand records and after each reject.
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

/// Decodes a mainframe file into JSON lines or CSV, and returns the numbers of written and rejected records. An invalid
/// record goes to the observer, and the conversion continues. Invalid framing ends the conversion with an error, after
/// the preceding records were written.
pub fn decode(
    (codec, framing): (&Codec, Framing),
    mut input: impl BufRead,
    (format, output): (OutputFormat, impl Write),
    observer: &mut dyn DecodeObserver,
) -> Result<Totals, StreamError> {
    check_length(codec, framing)?;
    framing.check_start(input.fill_buf()?)?;
    let mut output = BufWriter::with_capacity(BUFFER_BYTES, output);

    let result = match format {
        OutputFormat::JsonLines => convert(
            Decoder::new(codec),
            (codec, framing),
            input,
            observer,
            |_, json, starts_block| {
                if starts_block {
                    json.pop();
                    json.extend((json.len() > 1).then_some(b','));
                    write!(json, "\"{BLOCK_KEY}\":true}}")?;
                }
                json.push(b'\n');
                output.write_all(json)
            },
        ),
        OutputFormat::Csv(form) => {
            let mut csv = Writer::new(&mut output, form)?;
            let columns = Columns::start(codec, &mut csv)?;
            let mut decoder = Decoder::new(codec);
            decoder.columns = Some(&columns);

            let result = convert(
                decoder,
                (codec, framing),
                input,
                observer,
                |decoder, json, _| columns.write_row(json, &decoder.cells, &mut csv),
            );
            csv.flush()?;
            result
        }
    };

    output.flush()?;
    Ok(result?)
}

/// Decodes each record, and calls `write` with its JSON and whether the record starts a block.
fn convert(
    mut decoder: Decoder,
    (codec, framing): (&Codec, Framing),
    input: impl BufRead,
    observer: &mut dyn DecodeObserver,
    mut write: impl FnMut(&Decoder, &mut Vec<u8>, bool) -> io::Result<()>,
) -> io::Result<Totals> {
    let mut reader = RecordReader::new(input, framing, codec.record_length());
    let mut record = Vec::new();
    let mut json = Vec::new();
    let mut totals = Totals::default();

    while reader.next(&mut record)? {
        totals.bytes = reader.position;
        json.clear();
        if let Err(error) = decoder.decode(&record, framing.fixed_length().is_none(), &mut json) {
            totals.rejected += 1;
            let number = totals.written + totals.rejected;
            observer.reject(Reject::new(number, &record, reader.position, error))?;
            observer.progress(totals);
            continue;
        }

        write(&decoder, &mut json, reader.starts_block)?;
        totals.written += 1;
        if totals.written.is_multiple_of(PROGRESS_RECORDS) {
            observer.progress(totals);
        }
    }

    Ok(totals)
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
    let mut parts = text::Parts::default();
    let mut line = String::new();
    let mut number = 1;
    let mut totals = Totals::default();
    let mut is_at_end = false;
    while !is_at_end {
        let bytes = input.fill_buf()?;
        let length = bytes.len();
        let mut text = parts.decode(bytes)?;
        input.consume(length);
        totals.bytes += length as u64;

        is_at_end = length == 0;
        text.extend(is_at_end.then_some('\n'));
        for piece in text.split_inclusive('\n') {
            line.push_str(piece);
            let invalid = |reason| StreamError::Line(number, reason);
            if line.len() > LINE_MIB_MAX << 20 {
                return Err(invalid(format!(
                    "it has more than {LINE_MIB_MAX} MiB; write one record on each line"
                )));
            }
            if !line.ends_with('\n') {
                continue;
            }

            if !line.trim().is_empty() {
                let object: Map<String, Value> = serde_json::from_str(line.trim_end())
                    .map_err(|error| invalid(format!("invalid JSON: {error}")))?;
                let starts_block = object.contains_key(BLOCK_KEY);
                let record = encoder::encode(codec, object, framing.fixed_length())
                    .map_err(|error| invalid(error.to_string()))?;

                writer.write(&record, starts_block)?;
                totals.written += 1;
                if totals.written.is_multiple_of(PROGRESS_RECORDS) {
                    progress(totals);
                }
            }
            line.clear();
            number += 1;
        }
    }

    writer.finish()?;
    Ok(totals)
}
