//! The CLI's borderless table style, on top of comfy-table.

use comfy_table::{Color, ContentArrangement, presets};
use dujiang_types::Failure;

use crate::output::{self, Paint};

/// The meaning of a cell's color.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tone {
    /// Neutral.
    Plain,
    /// Healthy.
    Good,
    /// In progress, or needs attention.
    Warning,
    /// Failed.
    Bad,
}

/// A table cell.
#[derive(Debug, Clone)]
pub struct Cell(comfy_table::Cell);

impl Cell {
    /// Creates a colored cell. Line breaks become spaces, so that a row can be found with grep.
    pub fn new(text: impl Into<String>, tone: Tone) -> Self {
        let cell = comfy_table::Cell::new(text.into().replace(['\n', '\r'], " "));
        Self(match tone {
            Tone::Plain => cell,
            Tone::Good => cell.fg(Color::DarkGreen),
            Tone::Warning => cell.fg(Color::DarkYellow),
            Tone::Bad => cell.fg(Color::DarkRed),
        })
    }
}

impl<T: Into<String>> From<T> for Cell {
    fn from(text: T) -> Self {
        Self::new(text, Tone::Plain)
    }
}

/// Left-aligned columns, two spaces apart.
#[derive(Debug)]
pub struct Table(comfy_table::Table);

impl Table {
    /// Creates a table; without headings it has no header row.
    pub fn new(headings: &[&str]) -> Self {
        let mut table = comfy_table::Table::new();
        table
            .load_style(presets::NOTHING)
            .force_no_tty()
            .style_text_only();
        if !headings.is_empty() {
            table.set_header(headings);
        }

        Self(table)
    }

    /// Appends a row.
    pub fn row(&mut self, cells: impl IntoIterator<Item = Cell>) {
        self.0.add_row(cells.into_iter().map(|cell| cell.0));
    }

    /// Wraps cells so that no line exceeds `width` columns.
    #[must_use]
    pub fn wrapped(mut self, width: u16) -> Self {
        self.0
            .set_width(width)
            .set_content_arrangement(ContentArrangement::Dynamic);
        self
    }

    /// Renders the table; every line ends with a newline.
    pub fn render(mut self, paint: Paint) -> String {
        if paint.enabled {
            self.0.enforce_styling();
        }
        for column in self.0.column_iter_mut() {
            column.set_padding((0, 2));
        }

        self.0
            .lines()
            .map(|line| line.trim_end().to_owned() + "\n")
            .collect()
    }

    /// Writes the table to standard output.
    pub fn print(self) -> Result<(), Failure> {
        output::text(&self.render(Paint::stdout()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aligns_columns() {
        let mut table = Table::new(&["NAME", "HOME", "REASON"]);
        table.row(["unit-1".into(), "chengdu-1".into(), "two\nlines".into()]);
        table.row(["u".into(), Cell::new("-", Tone::Bad), "".into()]);
        let expected = "NAME    HOME       REASON\nunit-1  chengdu-1  two lines\nu       -\n";
        assert_eq!(table.render(Paint::none()), expected);
    }
}
