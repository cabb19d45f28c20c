//! Reads the file of concatenated exports as rows of CSV, in the forms that programs and spreadsheets save.

use std::path::Path;

use csv::ReaderBuilder;
use dujiang_service::text_file;
use dujiang_types::Failure;

/// The size limit of the file in MiB, which is held in memory: about ten million records.
const MIB_MAX: u64 = 1024;
/// A spreadsheet separates cells by one of these, depending on the computer's region and the chosen format.
const DELIMITERS: [u8; 3] = *b",;\t";

/// A row that has content.
#[derive(Debug)]
pub(super) struct Row {
    /// The row's line in the file, counted from 1.
    pub(super) line: usize,
    /// The trimmed cells, without the empty cells with which a spreadsheet pads a short row.
    pub(super) cells: Vec<String>,
}

pub(super) fn invalid(line: usize, cause: impl std::fmt::Display) -> Failure {
    Failure::usage(format!("line {line} of the records: {cause}"))
}

pub(super) fn read_file(path: &Path) -> Result<String, Failure> {
    text_file::read_large(path, MIB_MAX).map_err(Failure::file("read", path))
}

/// Calls `visit` with each row of the file that has content, in order.
pub(super) fn for_each(
    text: &str,
    mut visit: impl FnMut(Row) -> Result<(), Failure>,
) -> Result<(), Failure> {
    // Concatenation leaves each export's byte order mark in the file, and `copy` on Windows appends Ctrl-Z.
    let lines: Vec<(usize, &str)> = (1..)
        .zip(text.lines())
        .flat_map(|(line, content)| content.split('\r').map(move |part| (line, part)))
        .map(|(line, content)| (line, content.trim_matches(['\u{feff}', '\u{1a}'])))
        .filter(|(_, content)| !content.is_empty())
        .collect();

    // Each export can have its own delimiter.
    for run in lines.chunk_by(|left, right| delimiter(left.1) == delimiter(right.1)) {
        let delimiter = delimiter(run[0].1);
        let contents: Vec<&str> = run.iter().map(|(_, content)| *content).collect();
        let joined = contents.join("\n") + "\n";
        let mut reader = ReaderBuilder::new()
            .has_headers(false)
            .flexible(true)
            .delimiter(delimiter)
            .from_reader(joined.as_bytes());

        for (&(line, _), record) in run.iter().zip(reader.records()) {
            let record = record.map_err(|error| invalid(line, error))?;
            // An open quote swallows the following lines. No cell of a record can have a line break.
            if record.as_slice().contains('\n') {
                return Err(invalid(
                    line,
                    "a quotation mark is not closed; close it on the same line",
                ));
            }

            let mut cells: Vec<String> = record.iter().map(|cell| cell.trim().to_owned()).collect();
            while cells.last().is_some_and(String::is_empty) {
                cells.pop();
            }
            if !cells.is_empty() {
                visit(Row { line, cells })?;
            }
        }
    }

    Ok(())
}

/// Returns the delimiter of a line. A line's first cell is an account or a keyword, which contains no delimiter.
fn delimiter(line: &str) -> u8 {
    // A tab after the opening quote keeps a spreadsheet from changing the number.
    line.strip_prefix("\"\t")
        .unwrap_or(line)
        .bytes()
        .find(|byte| DELIMITERS.contains(byte))
        .unwrap_or(b',')
}
