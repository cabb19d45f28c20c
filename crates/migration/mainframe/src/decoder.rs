//! Converts one record to JSON.

use std::io::Write as _;
use std::ops::Range;

use data_encoding::HEXUPPER;

use crate::code_page::SPACE;
use crate::codec::{BYTES_KEY, Codec, FieldError, LENGTH_KEY};
use crate::layout::Item;

/// The state that is reused from one record to the next.
pub(crate) struct Decoder<'a> {
    codec: &'a Codec,
    /// The last value of each numeric item, by ID.
    numbers: Vec<i128>,
    /// The end of the last field.
    position: usize,
    /// The ranges that encoding the values would not reproduce.
    pub(crate) irregular: Vec<Range<usize>>,
}

fn close(out: &mut Vec<u8>, bracket: u8) {
    out.pop_if(|last| *last == b',');
    out.push(bracket);
}

impl<'a> Decoder<'a> {
    pub(crate) fn new(codec: &'a Codec) -> Self {
        Self {
            codec,
            numbers: vec![0; codec.last_id + 1],
            position: 0,
            irregular: Vec::new(),
        }
    }

    /// Appends the record's object. A variable record must have the length that its content implies.
    pub(crate) fn decode(
        &mut self,
        record: &[u8],
        is_variable: bool,
        out: &mut Vec<u8>,
    ) -> Result<(), FieldError> {
        let length = self.values(record, out)?;
        out.pop();
        out.extend((out.last() != Some(&b'{')).then_some(b','));
        if is_variable && record.len() != length {
            if record.len() > length || !self.codec.has_variants {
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

    /// Appends an object with only the values, and returns the length that they imply.
    pub(crate) fn values(&mut self, record: &[u8], out: &mut Vec<u8>) -> Result<usize, FieldError> {
        self.position = 0;
        self.irregular.clear();

        // A counter in a variant that this record lacks must not keep an earlier record's value.
        if self.codec.has_variants {
            self.numbers.fill(-1);
        }

        let length = self.occurrence(&self.codec.root, record, 0, out)?;
        self.skip_to(record.len(), record);
        Ok(length)
    }

    /// Passes fillers, slack bytes and unused space, which are encoded as spaces.
    fn skip_to(&mut self, offset: usize, record: &[u8]) {
        if record
            .get(self.position..offset)
            .is_some_and(|gap| gap.iter().fold(0, |bits, byte| bits | (byte ^ SPACE)) != 0)
        {
            self.irregular.push(self.position..offset);
        }
    }

    /// Returns the bytes that all occurrences take.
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

        out.push(b'"');
        out.extend_from_slice(item.name().as_bytes());
        out.extend_from_slice(b"\":");

        let mut used = 0;
        if let Some(count) = count {
            out.push(b'[');
            for index in 0..count {
                used += self
                    .occurrence(item, record, offset + used, out)
                    .map_err(|error| error.at(index))?;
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
            let range = offset..offset + item.size;
            let bytes = record.get(range.clone()).ok_or_else(|| {
                FieldError::new(
                    item,
                    offset,
                    format!("the record ends after {} bytes", record.len()),
                )
            })?;
            let decoded = field
                .decode(bytes, &self.codec.code_page, out)
                .map_err(|error| FieldError::new(item, offset, error.to_string()))?;
            self.skip_to(offset, record);
            self.numbers[item.id] = decoded.number;
            self.position = range.end;
            self.irregular
                .extend((!decoded.is_canonical).then_some(range));
            return Ok(item.size);
        }

        let mut saved = 0;
        out.push(b'{');
        for area in &item.areas {
            let start = offset + area.variants[0].offset - item.offset - saved;
            let variant = self.codec.select(area, record, start)?;
            saved += area.extent()
                - Codec::area_length(area, variant, self.item(variant, record, start, out)?);
        }

        close(out, b'}');
        Ok(item.size - saved)
    }
}
