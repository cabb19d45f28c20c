//! Writes every CSV file of the platform.
//!
//! CSV has no types, so a spreadsheet guesses them. It runs `=1+1`, keeps 15 digits of `6210330110000000017`, and turns
//! `0002/17` into a date. Quotes prevent none of that. A tab before the text does: the tab is invisible, and unlike an
//! apostrophe it still protects the cell after Excel has saved the file again (OWASP, "CSV Injection").

use std::io::{self, Write};

/// Without this mark, Excel on Chinese Windows reads a file as GBK.
const BYTE_ORDER_MARK: &str = "\u{feff}";
const TAB: u8 = b'\t';
const FORMULA_STARTS: [char; 8] = ['=', '+', '-', '@', '＝', '＋', '－', '＠'];
/// Excel shows a longer integer as `6.21033E+11`, and saves what it shows.
const INTEGER_DIGITS_MAX: usize = 11;
/// The significant digits that a spreadsheet keeps of a number.
const PRECISION: usize = 15;
/// The decimal places that must survive. A spreadsheet may round further places, so that costs can still be summed.
const DECIMALS_KEPT: usize = 6;
/// The characters of Chinese dates and times, such as `3月5日`.
const DATE_CHARACTERS: &str = "年月日时分秒上下午";
/// A spreadsheet also reads `二〇二七年一月五日` as a date.
const CHINESE_DIGITS: &str = "〇一二三四五六七八九十";
/// The letters that a spreadsheet accepts after the first digit of a number or a time.
const MARKS: [&str; 6] = ["e", "t", "a", "p", "am", "pm"];
/// A spreadsheet also accepts the first three or more letters of a month.
const MONTHS: [&str; 12] = [
    "january",
    "february",
    "march",
    "april",
    "may",
    "june",
    "july",
    "august",
    "september",
    "october",
    "november",
    "december",
];

/// Who reads a CSV file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// A person, in a spreadsheet. The file starts with a byte order mark, and a tab precedes each cell that the
    /// spreadsheet would run or change.
    Spreadsheet,
    /// A program. The file is UTF-8, and each cell has exactly its value.
    Raw,
}

/// A buffered writer of CSV. All rows must have the same number of cells.
#[derive(Debug)]
pub struct Writer<W: Write> {
    csv: csv::Writer<W>,
    form: Form,
    /// The last cell that got a tab. Its buffer serves the next such cell.
    protected: Vec<u8>,
}

impl<W: Write> Writer<W> {
    /// Starts a file in `output`.
    pub fn new(mut output: W, form: Form) -> io::Result<Self> {
        let mut builder = csv::WriterBuilder::new();
        if form == Form::Spreadsheet {
            output.write_all(BYTE_ORDER_MARK.as_bytes())?;
            // A reader may take a bare tab for a separator. The library quotes each cell that has this character.
            builder.comment(Some(TAB));
        }

        Ok(Self {
            csv: builder.from_writer(output),
            form,
            protected: vec![TAB],
        })
    }

    /// Appends a cell to the current row.
    pub fn cell(&mut self, text: &str) -> io::Result<()> {
        let written = if self.form == Form::Spreadsheet && needs_tab(text) {
            self.protected.truncate(1);
            self.protected.extend_from_slice(text.as_bytes());
            self.csv.write_field(&self.protected)
        } else {
            self.csv.write_field(text)
        };
        written.map_err(io_error)
    }

    /// Ends the current row.
    pub fn end_row(&mut self) -> io::Result<()> {
        self.csv.write_record(None::<&[u8]>).map_err(io_error)
    }

    /// Writes a whole row.
    pub fn row(&mut self, cells: impl IntoIterator<Item = impl AsRef<str>>) -> io::Result<()> {
        for cell in cells {
            self.cell(cell.as_ref())?;
        }
        self.end_row()
    }

    /// Writes the buffered rows to the output.
    pub fn flush(&mut self) -> io::Result<()> {
        self.csv.flush()
    }

    /// Writes the buffered rows, and returns the output.
    pub fn finish(self) -> io::Result<W> {
        self.csv
            .into_inner()
            .map_err(csv::IntoInnerError::into_error)
    }
}

/// Keeps the kind of an I/O error, by which a caller recognizes a closed pipe.
fn io_error(error: csv::Error) -> io::Error {
    let kind = match error.kind() {
        csv::ErrorKind::Io(cause) => cause.kind(),
        _ => io::ErrorKind::Other,
    };
    io::Error::new(kind, error)
}

fn needs_tab(text: &str) -> bool {
    // Most cells of a dataset are amounts and identifiers.
    if is_safe_number(text) {
        return false;
    } else if is_digits(text) {
        return true;
    }

    // Names and other words without a digit are the next most common cells.
    let is_word = |byte: u8| byte.is_ascii_alphabetic() || byte == b' ';
    if text.bytes().all(is_word) {
        return false;
    }

    let visible =
        text.trim_start_matches(|first: char| first.is_whitespace() || first.is_control());

    // Some spreadsheets also split a line at each semicolon that is not in quotes.
    visible.starts_with(FORMULA_STARTS) || text.contains(';') || resembles_value(text)
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Whether `text` is a plain decimal number that a spreadsheet keeps, such as `-120.50` but not `0002`.
fn is_safe_number(text: &str) -> bool {
    let unsigned = text.strip_prefix('-').unwrap_or(text);
    let digits = unsigned.bytes().take_while(u8::is_ascii_digit).count();
    if digits == 0 || (digits > 1 && unsigned.starts_with('0')) {
        return false;
    }

    match unsigned[digits..].strip_prefix('.') {
        None => digits == unsigned.len() && digits <= INTEGER_DIGITS_MAX,
        Some(fraction) => {
            is_digits(fraction) && digits + fraction.len().min(DECIMALS_KEPT) <= PRECISION
        }
    }
}

/// Whether a spreadsheet might convert `text` to a number, a time or a date, as it does with `1E5`, `(12)` and `MAR-1`.
fn resembles_value(text: &str) -> bool {
    let is_digit = |character: char| {
        character.is_numeric() || (!character.is_ascii() && CHINESE_DIGITS.contains(character))
    };
    let is_letter = |character: char| {
        character.is_ascii_alphabetic()
            || (character.is_alphabetic()
                && !is_digit(character)
                && !DATE_CHARACTERS.contains(character))
    };
    let is_mark = |word: &str| MARKS.iter().any(|mark| mark.eq_ignore_ascii_case(word));
    let is_month = |word: &str| {
        let mut starts = MONTHS.iter().filter_map(|month| month.get(..word.len()));
        word.len() >= 3 && word.is_ascii() && starts.any(|start| start.eq_ignore_ascii_case(word))
    };

    let mut words = text.split(|character| !is_letter(character)).enumerate();
    words.all(|(index, word)| word.is_empty() || is_month(word) || (index > 0 && is_mark(word)))
        && text.contains(is_digit)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(form: Form, cells: &[&str]) -> String {
        let mut writer = Writer::new(Vec::new(), form).unwrap();
        writer.row(cells).unwrap();
        String::from_utf8(writer.finish().unwrap()).unwrap()
    }

    #[test]
    fn protects_what_a_spreadsheet_would_run_or_change() {
        let formulas = [
            "=1+1", "+86 28", "@SUM(A1)", "-利息", "-", "＝A1", " =A1", "\r=A1", "a;=A1",
        ];
        let numbers = [
            "6210330110000000017",
            "620000000001",
            "0002",
            "1E5",
            "(12)",
            "5%",
            "１２",
        ];
        let dates = [
            "0002/17",
            "1-2",
            "2027-01-05",
            "MAR-1",
            "3月5日",
            "二〇二七年一月五日",
            "9:30 PM",
            "2027-01-05T08:00:00",
        ];

        for cell in [&formulas[..], &numbers, &dates, &["99999999999999.99"]].concat() {
            assert_eq!(
                file(Form::Spreadsheet, &[cell, "x"]),
                format!("\u{feff}\"\t{cell}\",x\n")
            );
            assert!(!file(Form::Raw, &[cell]).contains(['\t', '\u{feff}']));
        }
    }

    #[test]
    fn leaves_amounts_and_words_as_they_are() {
        let amounts = ["0", "-120.50", "9999999999999.99", "12.345678901234567"];
        let words = [
            "",
            "王芳",
            "张三",
            "May",
            "F-1",
            "A1",
            "unit-1",
            "2027-01-05T08:00:00Z",
            "11010519491231002X",
        ];

        for cell in [&amounts[..], &words].concat() {
            assert_eq!(
                file(Form::Spreadsheet, &[cell, "x"]),
                format!("\u{feff}{cell},x\n")
            );
        }
    }

    #[test]
    fn text_cannot_start_another_cell() {
        assert_eq!(
            file(Form::Spreadsheet, &["a\",=1", "a\t=A", "a\n=A"]),
            "\u{feff}\"a\"\",=1\",\"a\t=A\",\"a\n=A\"\n"
        );
    }
}
