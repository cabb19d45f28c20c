//! The columns of a dataset as CSV. Each occurrence of each elementary item has one column.

use std::io::{self, Write};
use std::ops::Range;

use dujiang_csv::Writer;

use crate::codec::{Codec, Occurrence};
use crate::layout::Item;

/// The columns of an item's first occurrence.
#[derive(Clone, Copy, Default)]
struct Span {
    first: usize,
    width: usize,
}

pub(crate) struct Columns {
    /// The span of each item, by ID.
    spans: Vec<Span>,
    count: usize,
}

/// The items directly below `group` that a record can have a value for.
fn members<'a>(codec: &Codec, group: &'a Item) -> Vec<&'a Item> {
    let possible = group.areas.iter().flat_map(|area| codec.possible(area));
    possible.filter(|item| !item.is_filler()).collect()
}

/// Writes the heading of each column below `group`, such as `TERMS(2).RATE`.
fn write_headings(
    codec: &Codec,
    group: &Item,
    prefix: &str,
    csv: &mut Writer<impl Write>,
) -> io::Result<()> {
    for item in members(codec, group) {
        let occurs = item.entry.occurs.as_ref();
        for number in 1..=occurs.map_or(1, |occurs| occurs.max) {
            let heading = match occurs {
                Some(_) => format!("{prefix}{}({number})", item.name()),
                None => format!("{prefix}{}", item.name()),
            };
            if item.field.is_some() {
                csv.cell(&heading)?;
            } else {
                write_headings(codec, item, &format!("{heading}."), csv)?;
            }
        }
    }

    Ok(())
}

impl Columns {
    /// Assigns the columns, and writes their headings.
    pub(crate) fn start(codec: &Codec, csv: &mut Writer<impl Write>) -> io::Result<Self> {
        write_headings(codec, &codec.root, "", csv)?;
        csv.end_row()?;

        let mut columns = Self {
            spans: vec![Span::default(); codec.last_id + 1],
            count: 0,
        };
        columns.assign(codec, &codec.root);
        Ok(columns)
    }

    fn assign(&mut self, codec: &Codec, group: &Item) {
        for item in members(codec, group) {
            let first = self.count;
            self.count += usize::from(item.field.is_some());
            self.assign(codec, item);

            let width = self.count - first;
            self.spans[item.id] = Span { first, width };
            self.count = first + width * item.entry.occurs.as_ref().map_or(1, |occurs| occurs.max);
        }
    }

    /// The column of an elementary item in the given elements of its tables, outermost first.
    pub(crate) fn of(&self, item: &Item, occurrences: &[Occurrence]) -> usize {
        let first = self.spans[item.id].first;
        if occurrences.is_empty() {
            return first;
        }

        let tables = item.tables.iter().zip(occurrences);
        let skipped: usize = tables
            .map(|(table, occurrence)| self.spans[*table].width * occurrence.index)
            .sum();
        first + skipped
    }

    /// Writes a record as a row. `cells` has the column of each value, in ascending order, and the value's place in
    /// `json`. The other columns stay empty.
    pub(crate) fn write_row(
        &self,
        json: &[u8],
        cells: &[(usize, Range<usize>)],
        csv: &mut Writer<impl Write>,
    ) -> io::Result<()> {
        let json = str::from_utf8(json).map_err(io::Error::other)?;
        let has_escapes = json.contains('\\');
        let mut written = 0;
        for (column, place) in cells {
            for _ in written..*column {
                csv.cell("")?;
            }
            written = column + 1;

            let Range { start, end } = *place;
            match json.as_bytes()[start] {
                b'"' if has_escapes => {
                    csv.cell(&serde_json::from_str::<String>(&json[start..end])?)?;
                }
                b'"' => csv.cell(&json[start + 1..end - 1])?,
                b'n' => csv.cell("")?,
                _ => csv.cell(&json[start..end])?,
            }
        }
        for _ in written..self.count {
            csv.cell("")?;
        }

        csv.end_row()
    }
}
