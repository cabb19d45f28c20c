//! Encodes captured changes as version 1 of `pgoutput`, for tables with `REPLICA IDENTITY FULL`.
//!
//! See the PostgreSQL manual, "Logical Replication Message Formats" and "Streaming Replication Protocol".

use std::collections::HashMap;
use std::io;

use bytes::{BufMut as _, Bytes, BytesMut};
use serde::Deserialize;

use crate::database::protocol::backend;
use crate::database::server::parse;
use crate::database::wire::{frame, invalid};

/// The Unix time of 2000-01-01, from which PostgreSQL counts.
const POSTGRES_EPOCH_MICROSECONDS: i64 = 946_684_800_000_000;
const LAYOUTS_MAX: usize = 1_024;

fn damaged() -> io::Error {
    invalid(
        "a stored change is incomplete or does not match its table; run `dujiang db feed restart` with `--unit`",
    )
}

/// A table and its columns at the time of a change: the result of `pg_dujiang_feed.describe`.
#[derive(Deserialize)]
struct Layout {
    relation: u32,
    /// `SCHEMA.TABLE`.
    table: String,
    columns: Vec<Column>,
}

#[derive(Deserialize)]
struct Column {
    name: String,
    type_oid: u32,
    modifier: i32,
    is_virtual: bool,
}

impl Layout {
    /// The columns that are sent. A virtual generated column has no stored value.
    fn sent(&self) -> impl Iterator<Item = &Column> {
        self.columns.iter().filter(|column| !column.is_virtual)
    }

    fn put_column_count(&self, message: &mut Vec<u8>) {
        message.put_u16(u16::try_from(self.sent().count()).unwrap_or(u16::MAX));
    }

    fn relation_message(&self) -> Vec<u8> {
        const IDENTITY_FULL: u8 = b'f';
        const PART_OF_IDENTITY: u8 = 1;

        let mut message = vec![b'R'];
        message.put_u32(self.relation);
        message.put_slice(self.table.replacen('.', "\0", 1).as_bytes());
        message.put_slice(&[0, IDENTITY_FULL]);
        self.put_column_count(&mut message);

        for column in self.sent() {
            message.put_u8(PART_OF_IDENTITY);
            message.put_slice(column.name.as_bytes());
            message.put_u8(0);
            message.put_u32(column.type_oid);
            message.put_i32(column.modifier);
        }
        message
    }

    fn change_message(&self, change: &Change<'_>) -> io::Result<Vec<u8>> {
        let mut message = vec![change.kind];
        if change.kind == b'T' {
            // One table, and no options.
            message.put_u32(1);
            message.put_u8(0);
        }
        message.put_u32(self.relation);

        for (marker, row) in [(b'O', change.old), (b'N', change.new)] {
            if !row.is_empty() {
                message.put_u8(marker);
                self.put_tuple(row, &mut message)?;
            }
        }
        Ok(message)
    }

    fn put_tuple(&self, row: &[u8], message: &mut Vec<u8>) -> io::Result<()> {
        let values = split_row(row)
            .filter(|values| values.len() == self.columns.len())
            .ok_or_else(damaged)?;

        self.put_column_count(message);
        for (column, value) in self.columns.iter().zip(values) {
            match value {
                _ if column.is_virtual => {}
                None => message.put_u8(b'n'),
                Some(text) => {
                    message.put_u8(b't');
                    message.put_u32(u32::try_from(text.len()).unwrap_or(u32::MAX));
                    message.put_slice(&text);
                }
            }
        }
        Ok(())
    }
}

/// Splits the UTF-8 text of a row, such as `(17,,"green tea")`, into its values, where `None` is NULL. See the manual's
/// "Composite Type Input and Output Syntax".
fn split_row(row: &[u8]) -> Option<Vec<Option<Vec<u8>>>> {
    let fields = row.strip_prefix(b"(")?.strip_suffix(b")")?;
    let mut bytes = fields.iter().copied().peekable();
    let mut values = Vec::new();
    let mut value: Option<Vec<u8>> = None;
    let mut is_quoted = false;

    while let Some(byte) = bytes.next() {
        if byte == b',' && !is_quoted {
            values.push(value.take());
            continue;
        }

        let text = value.get_or_insert_default();
        if byte == b'\\' || byte == b'"' && is_quoted && bytes.peek() == Some(&b'"') {
            text.push(bytes.next()?);
        } else if byte == b'"' {
            is_quoted = !is_quoted;
        } else {
            text.push(byte);
        }
    }

    values.push(value);
    (!is_quoted).then_some(values)
}

/// A row of `pg_dujiang_feed.read`: one change, with the first and last position of its transaction.
pub(super) struct Change<'a> {
    begins: u64,
    ends: u64,
    xid: u32,
    microseconds: i64,
    number: u64,
    pub(super) layout: i64,
    kind: u8,
    old: &'a [u8],
    new: &'a [u8],
}

impl<'a> Change<'a> {
    pub(super) fn parse(row: &'a [Bytes]) -> io::Result<Self> {
        let [begins, ends, xid, time, number, layout, kind, old, new] = row else {
            return Err(damaged());
        };

        Ok(Self {
            begins: parse(begins)?,
            ends: parse(ends)?,
            xid: parse(xid)?,
            microseconds: parse(time)?,
            number: parse(number)?,
            layout: parse(layout)?,
            kind: *kind.first().ok_or_else(damaged)?,
            old,
            new,
        })
    }
}

/// Turns consecutive changes into the messages of a replication stream. A change has the same position in every stream.
#[derive(Default)]
pub(super) struct Encoder {
    /// The end of the last complete transaction, or the start of the stream.
    completed: u64,
    open: Option<OpenTransaction>,
    layouts: HashMap<i64, Layout>,
    /// The layout that the consumer has last received for each relation.
    announced: HashMap<u32, i64>,
    output: BytesMut,
}

/// A transaction of which only some changes were encoded, with the position and the number of the last one.
#[derive(Clone, Copy)]
struct OpenTransaction {
    ends: u64,
    position: u64,
    number: u64,
}

impl Encoder {
    pub(super) fn new(start: u64) -> Self {
        Self {
            completed: start,
            ..Self::default()
        }
    }

    /// The arguments of the next `pg_dujiang_feed.read`.
    pub(super) fn cursor(&self) -> (u64, u64) {
        (self.completed, self.open.map_or(0, |open| open.number))
    }

    pub(super) fn knows(&self, layout: i64) -> bool {
        self.layouts.contains_key(&layout)
    }

    pub(super) fn learn(&mut self, id: i64, json: &[u8]) -> io::Result<()> {
        if self.layouts.len() >= LAYOUTS_MAX {
            self.layouts.clear();
        }

        let layout = serde_json::from_slice(json).map_err(|_| damaged())?;
        self.layouts.insert(id, layout);
        Ok(())
    }

    /// Encodes a change, with `Begin` before the first change of its transaction and `Commit` after the last.
    pub(super) fn push(&mut self, change: &Change<'_>) -> io::Result<()> {
        let layout = self.layouts.get(&change.layout).ok_or_else(damaged)?;
        let commit_position = change.ends.saturating_sub(1);

        let previous = match self.open.take() {
            Some(open) if open.ends == change.ends => open.position,
            None if change.ends > self.completed => {
                let mut begin = vec![b'B'];
                begin.put_u64(commit_position);
                begin.put_i64(change.microseconds);
                begin.put_u32(change.xid);
                put_data(&mut self.output, change.begins, &begin);
                change.begins
            }
            _ => return Err(damaged()),
        };

        if self.announced.insert(layout.relation, change.layout) != Some(change.layout) {
            put_data(&mut self.output, 0, &layout.relation_message());
        }

        let position = previous.saturating_add(1);
        put_data(&mut self.output, position, &layout.change_message(change)?);
        if position.saturating_add(1) < commit_position {
            self.open = Some(OpenTransaction {
                ends: change.ends,
                position,
                number: change.number,
            });
            return Ok(());
        }

        let mut commit = vec![b'C', 0];
        commit.put_u64(commit_position);
        commit.put_u64(change.ends);
        commit.put_i64(change.microseconds);
        put_data(&mut self.output, change.ends, &commit);
        self.completed = change.ends;
        Ok(())
    }

    /// Encodes a keepalive that requests no reply. Drivers may confirm its position, so it names only what was sent.
    pub(super) fn keepalive(&mut self) {
        let mut body = vec![b'k'];
        body.put_u64(self.completed);
        body.put_i64(now());
        body.put_u8(0);
        self.output.unsplit(frame(Some(backend::COPY_DATA), &body));
    }

    /// Removes and returns the encoded messages.
    pub(super) fn take(&mut self) -> BytesMut {
        std::mem::take(&mut self.output)
    }
}

fn now() -> i64 {
    jiff::Timestamp::now().as_microsecond() - POSTGRES_EPOCH_MICROSECONDS
}

/// Appends a `pgoutput` message as `XLogData`.
fn put_data(output: &mut BytesMut, position: u64, message: &[u8]) {
    let mut body = vec![b'w'];
    body.put_u64(position);
    body.put_u64(position);
    body.put_i64(now());
    body.put_slice(message);
    output.unsplit(frame(Some(backend::COPY_DATA), &body));
}

/// The flushed position in a standby status update; `None` for any other message.
pub(super) fn confirmed_position(body: &[u8]) -> Option<u64> {
    let (_written, rest) = body.strip_prefix(b"r")?.split_first_chunk::<8>()?;
    rest.first_chunk().copied().map(u64::from_be_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::database::wire::Message;

    const LAYOUT: &str = r#"{"relation": 7, "table": "public.t", "columns": [
        {"name": "id", "type_oid": 23, "modifier": -1, "is_virtual": false},
        {"name": "twice", "type_oid": 23, "modifier": -1, "is_virtual": true}]}"#;

    fn encode(rows: &[&'static str]) -> io::Result<Encoder> {
        let mut encoder = Encoder::new(90);
        encoder.learn(1, LAYOUT.as_bytes())?;
        for row in rows {
            let row: Vec<Bytes> = row.split('|').map(Bytes::from).collect();
            encoder.push(&Change::parse(&row)?)?;
        }
        Ok(encoder)
    }

    #[test]
    fn splits_rows_as_postgresql_writes_them() {
        let values = split_row(r#"(1,,"","a,""b""\\","""",茶)"#.as_bytes()).unwrap();
        let expected = [
            Some("1"),
            None,
            Some(""),
            Some(r#"a,"b"\"#),
            Some("\""),
            Some("茶"),
        ];
        assert_eq!(values, expected.map(|text| text.map(Vec::from)));
        assert_eq!(split_row(b"(\"a)"), None);
    }

    #[test]
    fn frames_a_transaction_that_spans_two_reads() {
        let rows = ["100|104|5|0|31|1|I||(1,2)", "100|104|5|0|38|1|D|(1,2)|"];
        assert_eq!(encode(&rows[..1]).unwrap().cursor(), (90, 31));

        let mut encoder = encode(&rows).unwrap();
        assert_eq!(encoder.cursor(), (104, 0));

        let mut output = encoder.take();
        let messages: Vec<_> = std::iter::from_fn(|| Message::take(&mut output).unwrap()).collect();
        let positions_and_kinds: Vec<_> = messages
            .iter()
            .map(|message| (message.body()[8], char::from(message.body()[25])))
            .collect();
        assert_eq!(
            positions_and_kinds,
            [(100, 'B'), (0, 'R'), (101, 'I'), (102, 'D'), (104, 'C')]
        );
        assert_eq!(&messages[2].body()[25..], b"I\0\0\0\x07N\0\x01t\0\0\0\x011");
    }

    #[test]
    fn refuses_a_missing_change_or_column() {
        assert!(encode(&["100|104|5|0|31|1|I||(1,2)", "105|108|6|0|39|1|I||(2,4)"]).is_err());
        assert!(encode(&["100|103|5|0|31|1|I||(1)"]).is_err());
    }
}
