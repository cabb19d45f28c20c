//! Converts one record to JSON.

use std::io::Write as _;
use std::ops::Range;

use data_encoding::HEXUPPER;

use crate::code_page::SPACE;
use crate::codec::{BYTES_KEY, Codec, FieldError, LENGTH_KEY, NO_COUNT, Occurrence};
use crate::columns::Columns;
use crate::error::ValueError;
use crate::field::Decoded;
use crate::layout::Item;
use crate::{nulls, padding};

/// Converts records to JSON, reusing its buffers from one record to the next.
pub(crate) struct Decoder<'a> {
    codec: &'a Codec,
    /// The last value of each numeric item, by ID.
    numbers: Vec<i128>,
    occurrences: Vec<Occurrence>,
    /// The byte offset in the record at which the last decoded field ends. Bytes between it and the next field belong
    /// to no decoded value.
    position: usize,
    /// The byte ranges of the record that encoding the decoded values would not reproduce.
    pub(crate) irregular: Vec<Range<usize>>,
    /// For CSV, the columns to which the values belong. The output then lacks the names.
    pub(crate) columns: Option<&'a Columns>,
    /// With `columns`: for each value of the last record, its column and the place of its JSON in the output.
    pub(crate) cells: Vec<(usize, Range<usize>)>,
}

fn close(out: &mut Vec<u8>, bracket: u8) {
    out.pop_if(|last| *last == b',');
    out.push(bracket);
}

#[cold]
fn invalid_value(item: &Item, offset: usize, bytes: &[u8], error: &ValueError) -> FieldError {
    let reason = match nulls::rule_for(item, bytes) {
        Some(rule) => format!("{error}; if that means no value, pass --null {rule}"),
        None => error.to_string(),
    };
    FieldError::new(item, offset, reason)
}

/// Appends JSON `null` if the field consists entirely of a byte, such as spaces or low-values, that a null rule
/// declares to mean "no value". Otherwise appends nothing and returns `None`.
fn decode_null(item: &Item, bytes: &[u8], out: &mut Vec<u8>) -> Option<Decoded> {
    let index = item
        .null_fills
        .iter()
        .position(|fill| bytes.iter().all(|byte| byte == fill))?;
    out.extend_from_slice(b"null");

    Some(Decoded {
        number: NO_COUNT,
        is_canonical: index == 0,
    })
}

impl<'a> Decoder<'a> {
    pub(crate) fn new(codec: &'a Codec) -> Self {
        Self {
            codec,
            numbers: vec![0; codec.last_id + 1],
            occurrences: Vec::new(),
            position: 0,
            irregular: Vec::new(),
            columns: None,
            cells: Vec::new(),
        }
    }

    /// Decodes `record`, and appends its JSON object to `out`. A variable record must have the length that its content
    /// implies.
    pub(crate) fn decode(
        &mut self,
        record: &[u8],
        is_variable: bool,
        out: &mut Vec<u8>,
    ) -> Result<(), FieldError> {
        let mut result = self.record(record, is_variable, out);
        if let Err(error) = &mut result
            && self.codec.assumes_padding
            && record.len() < self.codec.record_length()
        {
            error.reason.push_str(
                "; pass --varchar unpadded if a VARCHAR takes only its length, or else padded",
            );
        }
        result
    }

    fn record(
        &mut self,
        record: &[u8],
        is_variable: bool,
        out: &mut Vec<u8>,
    ) -> Result<(), FieldError> {
        let length = self.values(record, out)?;
        out.pop();
        out.extend((out.last() != Some(&b'{')).then_some(b','));
        if is_variable && record.len() != length {
            // A record may lack the unused end of a redefined area, unless a VARCHAR could explain the missing bytes too.
            if record.len() > length || !self.codec.has_variants || self.codec.assumes_padding {
                return Err(FieldError::of_record(
                    0..record.len(),
                    format!(
                        "it has {} bytes, but its fields take {length}",
                        record.len()
                    ),
                ));
            }
            let _ = write!(out, "\"{LENGTH_KEY}\":{},", record.len());
        }

        if !self.irregular.is_empty() {
            // Unused table elements may hold anything. But if fields are assumed to follow the shrunken table, data
            // there could be those fields at their full offsets, so it must be blank.
            let declared = if self.codec.first_moved.is_some() {
                length
            } else {
                self.codec.record_length()
            };
            self.check_blank(record, declared..record.len())?;

            let _ = write!(out, "\"{BYTES_KEY}\":{{");
            for range in &self.irregular {
                let _ = match &record[range.clone()] {
                    [first, rest @ ..]
                        if rest.len() > 3 && rest.iter().all(|other| other == first) =>
                    {
                        write!(out, "\"{}\":\"{first:02X}*{}\",", range.start, range.len())
                    }
                    bytes => write!(out, "\"{}\":\"{}\",", range.start, HEXUPPER.encode(bytes)),
                };
            }

            close(out, b'}');
        }

        close(out, b'}');
        Ok(())
    }

    /// Appends a JSON object with only the record's values, without `_bytes` or `_length`. Returns the record length
    /// that the values imply.
    pub(crate) fn values(&mut self, record: &[u8], out: &mut Vec<u8>) -> Result<usize, FieldError> {
        self.position = 0;
        self.irregular.clear();
        self.cells.clear();
        self.occurrences.clear();

        // A counter in a variant that this record lacks must not keep an earlier record's value.
        if self.codec.has_variants {
            self.numbers.fill(NO_COUNT);
        }

        let length = self.occurrence(&self.codec.root, record, 0, out)?;
        self.skip_to(record.len(), record);
        Ok(length)
    }

    /// Fails if bytes that belong to no item hold data, which shows that the layout is not that of the dataset.
    fn check_blank(&self, record: &[u8], range: Range<usize>) -> Result<(), FieldError> {
        let bytes = record.get(range.clone()).unwrap_or_default();
        if self.codec.allows_undeclared || bytes.iter().all(|byte| matches!(*byte, SPACE | 0)) {
            return Ok(());
        }

        Err(FieldError::of_record(
            range,
            "this data is outside every item; check the copybook, or pass --allow-undeclared",
        ))
    }

    /// Checks that the slack bytes (alignment padding) directly within a group are blank. Their offsets are fixed,
    /// because no shrinking table can precede them.
    fn check_slack(&self, group: &Item, record: &[u8], offset: usize) -> Result<(), FieldError> {
        let mut end = offset;
        for area in &group.areas {
            let start = offset + area.variants[0].offset - group.offset;
            self.check_blank(record, end..start)?;
            end = start + area.extent();
        }

        self.check_blank(record, end..offset + group.size)
    }

    /// Skips the fillers, slack bytes and unused space up to `offset`. The encoder writes spaces there, so any other
    /// content is noted as irregular.
    fn skip_to(&mut self, offset: usize, record: &[u8]) {
        if record
            .get(self.position..offset)
            .is_some_and(|gap| gap.iter().fold(0, |bits, byte| bits | (byte ^ SPACE)) != 0)
        {
            self.irregular.push(self.position..offset);
        }
    }

    /// Appends an item as a JSON member, as an array if the item is a table. Returns the number of bytes that all
    /// occurrences of the item take.
    fn item(
        &mut self,
        item: &Item,
        record: &[u8],
        offset: usize,
        out: &mut Vec<u8>,
    ) -> Result<usize, FieldError> {
        let count = Codec::occurrences(item, &self.numbers, offset)?;
        if item.is_filler() {
            return Ok(self
                .codec
                .table_length(item, item.size * count.unwrap_or(1)));
        }

        if self.columns.is_none() {
            out.push(b'"');
            out.extend_from_slice(item.name().as_bytes());
            out.extend_from_slice(b"\":");
        }

        let mut used = 0;
        if let Some(count) = count {
            out.push(b'[');
            for index in 0..count {
                self.occurrences.push(Occurrence {
                    index,
                    start: offset + used,
                    origin: item.offset,
                });
                used += self
                    .occurrence(item, record, offset + used, out)
                    .map_err(|error| error.at(index))?;
                self.occurrences.pop();
                out.push(b',');
            }

            close(out, b']');
        } else {
            used = self.occurrence(item, record, offset, out)?;
        }

        out.push(b',');
        Ok(self.codec.table_length(item, used))
    }

    fn occurrence(
        &mut self,
        item: &Item,
        record: &[u8],
        offset: usize,
        out: &mut Vec<u8>,
    ) -> Result<usize, FieldError> {
        if let Some(field) = &item.field {
            let size = Codec::value_size(item, &self.numbers, offset)?;
            let range = offset..offset + size;
            let bytes = record.get(range.clone()).ok_or_else(|| {
                FieldError::new(
                    item,
                    offset,
                    format!("the record ends after {} bytes", record.len()),
                )
            })?;
            let bytes = if item.may_be_padded {
                padding::digits(bytes).unwrap_or(bytes)
            } else {
                bytes
            };
            let json_start = out.len();
            let decoded = match decode_null(item, bytes, out) {
                Some(null) => null,
                None => field
                    .decode(bytes, &self.codec.code_page, out)
                    .map_err(|error| invalid_value(item, offset, bytes, &error))?,
            };
            if let Some(columns) = self.columns {
                let column = columns.of(item, &self.occurrences);
                self.cells.push((column, json_start..out.len()));
            }

            self.skip_to(offset, record);
            self.numbers[item.id] = decoded.number;
            self.position = range.end;
            self.irregular
                .extend((!decoded.is_canonical || bytes.len() < size).then_some(range));
            return Ok(self.codec.field_length(item, size));
        }

        if item.alignment > 1 {
            self.check_slack(item, record, offset)?;
        }

        let mut saved = 0;
        out.push(b'{');
        for area in &item.areas {
            let start = offset + area.variants[0].offset - item.offset - saved;
            let variant = self.codec.select(area, record, &self.occurrences)?;
            saved += area.extent()
                - Codec::area_length(area, variant, self.item(variant, record, start, out)?);
        }

        close(out, b'}');
        Ok(item.size - saved)
    }
}
