//! Splits a plain dump into statements and `COPY` data. It understands what `pg_dump` writes, not every SQL script.

use std::io;
use std::path::Path;

use tokio::fs::File;
use tokio::io::AsyncReadExt as _;

use super::error::{DumpError, TRAILER};
use super::input::{CHUNK_BYTES, Decoding, Input, Source};
use super::settings::SettingsFilter;
use crate::database::locale::Locale;

const HEADER: &str = "-- PostgreSQL database dump";
pub(super) const END_OF_DATA: &[u8] = b"\\.\n";
/// The comment by which an import recognizes an export of the platform.
pub(super) const EXPORT_HEADER: &str = "-- Dujiang database export";
/// The start of the comment in which an export states its locale.
pub(super) const EXPORT_LOCALE: &str = "-- Locale: ";
/// A dump declares its encoding within this many bytes.
const HEAD_BYTES: u64 = 4096;
const STATEMENT_BYTES_MAX: usize = 16 << 20;
const SET_ENCODING: &str = "SET client_encoding = '";
/// The encodings that need no conversion. `SQL_ASCII` declares no encoding, so the text must already be UTF-8.
const UNCONVERTED_ENCODINGS: [&str; 2] = ["UTF8", "SQL_ASCII"];
/// The beginnings of the names of the encodings that the server converts. In these encodings, no byte of a multibyte
/// character looks like a quote, a parenthesis or a semicolon, so statements can be split before their conversion.
const CONVERTED_ENCODINGS: [&str; 10] = [
    "BIG5",
    "EUC_",
    "GB18030",
    "GBK",
    "ISO_8859_",
    "KOI8",
    "LATIN",
    "SJIS",
    "UHC",
    "WIN",
];
/// The most extensions that [`check`] returns.
const EXTENSIONS_MAX: usize = 100;

/// Whether the statement is a `COPY ... FROM stdin`, which is followed by rows of data in the dump.
pub(super) fn is_copy(statement: &str) -> bool {
    statement.starts_with("COPY ") && statement.ends_with(" FROM stdin;")
}

/// Validates the encoding that a dump declares in `line`. Returns `None` if the dump needs no conversion.
fn encoding_to_convert(name: &str, line: u64) -> Result<Option<String>, DumpError> {
    if UNCONVERTED_ENCODINGS.contains(&name) {
        return Ok(None);
    }

    let is_word = name
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    if is_word
        && CONVERTED_ENCODINGS
            .iter()
            .any(|start| name.starts_with(start))
    {
        Ok(Some(name.to_owned()))
    } else {
        Err(DumpError::Encoding { line })
    }
}

/// Whether the dump that begins with `head` is as `pg_dump` has written it for another encoding than UTF-8. A byte order
/// mark shows that an editor or a shell has saved it again.
fn declares_other_encoding(head: &[u8]) -> bool {
    let mut names = head
        .split(|byte| *byte == b'\n')
        .filter_map(|line| line.strip_prefix(SET_ENCODING.as_bytes()));
    let is_converted = |name: &[u8]| {
        let mut starts = CONVERTED_ENCODINGS.iter();
        starts.any(|start| name.starts_with(start.as_bytes()))
    };

    head.first().is_some_and(u8::is_ascii) && names.next().is_some_and(is_converted)
}

/// The name of the extension that a dump's statement creates; `None` for any other statement.
fn created_extension(statement: &str) -> Option<&str> {
    let rest = statement.strip_prefix("CREATE EXTENSION ")?;
    let name = rest
        .trim_start_matches("IF NOT EXISTS ")
        .split([' ', ';'])
        .next()?;
    Some(name.trim_matches('"'))
}

/// The locale that a line between two statements states for the dump's database.
fn stated_locale(line: &str) -> Option<Locale> {
    let options = match line.strip_prefix("CREATE DATABASE ") {
        Some(rest) => rest.rsplit_once(" WITH TEMPLATE = template0 ")?.1,
        None => line.strip_prefix(EXPORT_LOCALE)?,
    };
    Locale::parse(options.trim_end_matches(';'))
}

/// Scans the lines of one SQL statement of a dump, and tracks quotes and parentheses to find the line that ends the
/// statement (PostgreSQL manual, "Lexical Structure").
#[derive(Default)]
struct Scanner {
    /// The delimiter that will end the currently open string or quoted identifier. A doubled quote is treated as the
    /// end of one string and the start of another.
    quote: Option<String>,
    parentheses: usize,
    is_in_atomic_body: bool,
    /// Whether the scanner has seen syntax that `pg_dump` does not write, and that could hide one statement inside
    /// another.
    is_edited: bool,
}

impl Scanner {
    fn ends_statement(&mut self, line: &str) -> bool {
        if self.quote.is_none() {
            // The END of a CASE expression is indented.
            self.is_in_atomic_body = line.trim() == "BEGIN ATOMIC"
                || self.is_in_atomic_body && line.trim_end() != "END;";
        }

        let mut rest = line;
        let mut last = ' ';
        loop {
            if let Some(quote) = &self.quote {
                let Some((_, after)) = rest.split_once(quote.as_str()) else {
                    return false;
                };
                rest = after;
                self.quote = None;
            }

            let has_ended = last == ';' && self.parentheses == 0 && !self.is_in_atomic_body;
            if rest.starts_with("--") {
                return has_ended;
            }
            let Some(next) = rest.chars().next() else {
                return has_ended;
            };
            self.is_edited |= has_ended && !next.is_whitespace() || rest.starts_with("/*");

            match next {
                '\'' | '"' => self.quote = Some(next.to_string()),
                '$' => self.quote = dollar_quote(rest).map(str::to_owned),
                '(' => self.parentheses += 1,
                ')' => self.parentheses = self.parentheses.saturating_sub(1),
                _ => {}
            }

            if !next.is_whitespace() {
                last = next;
            }
            rest = &rest[self.quote.as_ref().map_or(next.len_utf8(), String::len)..];
        }
    }
}

/// The PostgreSQL dollar-quote delimiter, such as `$body$`, at the start of `text`; `None` if the text does not start
/// with one.
fn dollar_quote(text: &str) -> Option<&str> {
    let tag = text.strip_prefix('$')?;
    let after = tag
        .trim_start_matches(|character: char| character.is_alphanumeric() || character == '_')
        .strip_prefix('$')?;
    text.strip_suffix(after)
}

/// Reads a plain SQL dump one statement, or one chunk of `COPY` rows, at a time, so that its memory use stays bounded.
#[expect(
    clippy::struct_excessive_bools,
    reason = "independent facts about the dump"
)]
pub(super) struct DumpReader {
    input: Input,
    /// The number of lines that have been read.
    pub(super) line: u64,
    /// The encoding that the dump has declared, if it needs a conversion. Each character of a statement then stands for
    /// one byte, and the caller must convert statements and rows.
    pub(super) encoding: Option<String>,
    /// Whether the reader has passed the header of an export.
    pub(super) is_export: bool,
    /// The locale of the dump's database, once the reader has passed the line that states the locale.
    pub(super) locale: Option<Locale>,
    /// The number of `CREATE DATABASE` statements that have been read.
    databases: u64,
    /// Whether the first line ends with CRLF. Windows has then also added a CR to each line break within a value.
    has_crlf: bool,
    is_in_data: bool,
    is_at_line_start: bool,
}

impl DumpReader {
    /// Opens a dump from a person.
    pub(super) async fn open(path: &Path) -> Result<Self, DumpError> {
        let mut file = File::open(path).await?;
        let mut head = Vec::new();
        (&mut file).take(HEAD_BYTES).read_to_end(&mut head).await?;

        let decoding = if declares_other_encoding(&head) {
            Decoding::Compare
        } else {
            Decoding::Convert
        };
        let source = Box::new(io::Cursor::new(head).chain(file));
        Ok(Self::with_input(Input::new(source, decoding)))
    }

    /// Reads the output of `pg_dump` itself.
    pub(super) fn new(source: Source) -> Self {
        Self::with_input(Input::new(source, Decoding::None))
    }

    fn with_input(input: Input) -> Self {
        Self {
            input,
            line: 0,
            encoding: None,
            is_export: false,
            locale: None,
            databases: 0,
            has_crlf: false,
            is_in_data: false,
            is_at_line_start: true,
        }
    }

    /// Appends the rest of the line, up to `limit` bytes. Returns false at the end of the file.
    async fn read_line(&mut self, buffer: &mut Vec<u8>, limit: usize) -> io::Result<bool> {
        self.line += u64::from(self.is_at_line_start);
        let length = self.input.read_line(buffer, limit).await?;
        self.is_at_line_start = buffer.ends_with(b"\n");
        Ok(length > 0)
    }

    /// The next statement without the comments before it; `None` at the end of a complete dump. Unread rows are skipped.
    pub(super) async fn statement(&mut self) -> Result<Option<String>, DumpError> {
        while self.data().await?.is_some() {}

        let mut statement = String::new();
        let mut scanner = Scanner::default();
        let mut is_complete = false;
        loop {
            let mut bytes = Vec::new();
            if !self.read_line(&mut bytes, STATEMENT_BYTES_MAX).await? {
                return match &self.encoding {
                    _ if !is_complete || !statement.is_empty() => Err(DumpError::Truncated),
                    Some(name) if self.input.is_utf_8() => {
                        Err(DumpError::SavedAsUtf8(name.clone()))
                    }
                    _ => Ok(None),
                };
            }

            let line = self.line;
            if statement.len() + bytes.len() >= STATEMENT_BYTES_MAX {
                return Err(DumpError::TooLong { line });
            }
            if bytes.ends_with(b"\r\n") && (self.has_crlf || line == 1) {
                self.has_crlf = true;
                bytes.remove(bytes.len() - 2);
            }
            let text = if self.encoding.is_some() {
                bytes.into_iter().map(char::from).collect()
            } else {
                String::from_utf8(bytes).map_err(|_| DumpError::Encoding { line })?
            };

            if statement.is_empty() {
                let text = text.trim();
                self.is_export |= text == EXPORT_HEADER;
                self.locale = stated_locale(text).or(self.locale.take());
                if text.starts_with(HEADER) {
                    is_complete = text == TRAILER;
                }
                if text.is_empty()
                    || ["--", "\\restrict ", "\\unrestrict "]
                        .iter()
                        .any(|start| text.starts_with(start))
                {
                    continue;
                }
                // `pg_dump --create` connects to the database that it has created.
                self.databases += u64::from(text.starts_with("CREATE DATABASE "));
                if self.databases == 1
                    && (text.starts_with("\\connect ") || text == "\\encoding SQL_ASCII")
                {
                    continue;
                }
                if text.starts_with('\\') {
                    return Err(DumpError::PsqlCommand { line });
                }
                if let Some(name) = text.strip_prefix(SET_ENCODING) {
                    let declared = encoding_to_convert(name.trim_end_matches("';"), line)?;
                    let is_other = declared.is_some();
                    self.encoding = if self.input.is_decoded() {
                        None
                    } else {
                        declared
                    };
                    // The loading session keeps UTF-8.
                    if is_other {
                        continue;
                    }
                }
                if text.starts_with("SET client_encoding ") && !text.starts_with(SET_ENCODING) {
                    return Err(DumpError::Encoding { line });
                }
            }

            statement.push_str(&text);
            let has_ended = scanner.ends_statement(&text);
            if scanner.is_edited {
                return Err(DumpError::Edited { line });
            }
            if has_ended {
                let statement = statement.trim();
                self.is_in_data = is_copy(statement);
                return Ok(Some(statement.to_owned()));
            }
        }
    }

    /// Appends the complete rows that are in the buffer, which saves an asynchronous read for each.
    fn take_buffered_rows(&mut self, chunk: &mut Vec<u8>) -> io::Result<()> {
        let buffer = self.input.buffer();
        let mut rest = buffer;
        let mut length = 0;
        while self.is_at_line_start && !matches!(rest, [b'\\', b'.', ..]) {
            let row_bytes = std::io::BufRead::skip_until(&mut rest, b'\n')?;
            // The last row may be incomplete.
            if rest.is_empty() {
                break;
            }
            length += row_bytes;
            self.line += 1;
        }

        chunk.extend_from_slice(&buffer[..length]);
        self.input.consume(length);
        Ok(())
    }

    /// The next chunk of the `COPY` rows that follow the last statement; `None` when there are no more rows.
    pub(super) async fn data(&mut self) -> Result<Option<Vec<u8>>, DumpError> {
        let mut chunk = Vec::new();
        while self.is_in_data && chunk.len() < CHUNK_BYTES {
            self.take_buffered_rows(&mut chunk)?;

            let start = chunk.len();
            let is_whole_line = self.is_at_line_start;
            if !self.read_line(&mut chunk, CHUNK_BYTES).await? {
                return Err(DumpError::Truncated);
            }

            if is_whole_line && matches!(&chunk[start..], END_OF_DATA | b"\\.\r\n") {
                chunk.truncate(start);
                self.is_in_data = false;
            }
        }

        Ok((!chunk.is_empty()).then_some(chunk))
    }
}

/// Fails unless the file is a complete plain dump of one database, whose settings can be imported. Returns the
/// extensions that the dump creates. It runs no SQL.
pub async fn check(path: &Path) -> Result<Vec<String>, DumpError> {
    let mut reader = DumpReader::open(path).await?;
    let mut extensions = Vec::new();
    let mut settings = SettingsFilter::default();
    while let Some(statement) = reader.statement().await? {
        extensions.extend(created_extension(&statement).map(str::to_owned));
        extensions.truncate(EXTENSIONS_MAX);
        settings.adapt(statement, reader.line)?;
    }

    Ok(extensions)
}

#[cfg(test)]
mod tests {
    use super::*;

    const STATEMENTS: [&str; 5] = [
        "COMMENT ON TABLE \"a;'\" IS 'it''s;\n\\! id\n-- PostgreSQL database dump complete\n';",
        "CREATE FUNCTION f() AS $_$ SELECT $1, $$;\n$_$;",
        "CREATE RULE r DO ( SELECT 1;\n SELECT 2;\n);",
        "CREATE PROCEDURE p()\n    BEGIN ATOMIC\n SELECT CASE $1\n  END;\nEND;",
        "COPY t (a) FROM stdin;",
    ];

    async fn split(text: &str) -> Result<Vec<String>, DumpError> {
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(file.path(), text)?;

        let mut reader = DumpReader::open(file.path()).await?;
        let mut statements = Vec::new();
        while let Some(statement) = reader.statement().await? {
            statements.push(statement);
        }
        Ok(statements)
    }

    #[tokio::test]
    async fn accepts_a_whole_dump_and_no_part_of_it() {
        let dump = format!(
            "{HEADER}\n\\restrict key\n{}\n{TRAILER}\n\\\\.\n\\.\n{TRAILER}",
            STATEMENTS.join("\n-- it's\n")
        );
        assert_eq!(split(&dump).await.unwrap(), STATEMENTS);

        for length in 0..dump.len() {
            assert!(split(&dump[..length]).await.is_err(), "{length}");
        }
    }

    #[tokio::test]
    async fn line_ends_of_windows_do_not_enter_values() {
        let insert = "INSERT INTO t VALUES ('a\nb', 'c\r\nd');";
        let dump = format!("--\n{insert}\n{TRAILER}\n");
        for text in [dump.replace('\n', "\r\n"), dump] {
            assert_eq!(split(&text).await.unwrap(), [insert]);
        }
    }

    #[tokio::test]
    async fn returns_and_counts_rows_across_buffers() {
        let rows = "1\tweir\n".repeat(100_000);
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(
            file.path(),
            format!("COPY t (a) FROM stdin;\n{rows}\\.\n{TRAILER}"),
        )
        .unwrap();

        let mut reader = DumpReader::open(file.path()).await.unwrap();
        reader.statement().await.unwrap();
        let mut read: Vec<u8> = Vec::new();
        while let Some(chunk) = reader.data().await.unwrap() {
            read.extend(chunk);
        }
        assert_eq!(read, rows.as_bytes());
        assert_eq!(reader.line, 100_002);
    }

    /// All statements and rows of the dump `bytes`, and the encoding that the server would have to convert.
    async fn contents(bytes: &[u8]) -> Result<(Vec<u8>, Option<String>), DumpError> {
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(file.path(), bytes)?;

        let mut reader = DumpReader::open(file.path()).await?;
        let mut all = Vec::new();
        while let Some(statement) = reader.statement().await? {
            if !statement.starts_with(SET_ENCODING) {
                all.extend(statement.bytes());
            }
            all.extend(reader.data().await?.unwrap_or_default());
        }
        Ok((all, reader.encoding))
    }

    #[tokio::test]
    async fn reads_a_dump_that_was_saved_again() {
        let dump = |encoding: &str| {
            format!(
                "--\n{SET_ENCODING}{encoding}';\nCOPY 客户 (a) FROM stdin;\n王芳\n李锦\n\\.\n{TRAILER}\n"
            )
        };
        let expected = ("COPY 客户 (a) FROM stdin;王芳\n李锦\n".into(), None);
        let gbk = |text: &str| encoding_rs::GBK.encode(text).0.into_owned();

        for declared in ["UTF8", "GBK"] {
            let marked = format!("\u{feff}{}", dump(declared));
            let utf_16 = |to_bytes: fn(u16) -> [u8; 2]| -> Vec<u8> {
                marked.encode_utf16().flat_map(to_bytes).collect()
            };
            for bytes in [
                utf_16(u16::to_le_bytes),
                utf_16(u16::to_be_bytes),
                marked.clone().into_bytes(),
            ] {
                assert_eq!(contents(&bytes).await.unwrap(), expected);
            }
        }
        assert_eq!(contents(&gbk(&dump("UTF8"))).await.unwrap(), expected);

        let (_, encoding) = contents(&gbk(&dump("GBK"))).await.unwrap();
        assert_eq!(encoding.as_deref(), Some("GBK"));
        let mislabeled = contents(dump("GBK").as_bytes()).await;
        assert!(matches!(mislabeled, Err(DumpError::SavedAsUtf8(_))));
        let compressed = contents(b"\x1f\x8b\x08\0\0").await;
        assert!(matches!(compressed, Err(DumpError::Encoding { line: 1 })));
    }

    #[tokio::test]
    async fn rejects_psql_commands() {
        let result = split(&format!("SELECT 1;\n\\! id\n{TRAILER}")).await;
        assert!(matches!(result, Err(DumpError::PsqlCommand { line: 2 })));
    }

    #[tokio::test]
    async fn connects_only_to_the_one_database_that_the_dump_creates() {
        let create = "CREATE DATABASE a;\n\\connect a\n";
        let statements = split(&format!("{create}{TRAILER}")).await.unwrap();
        assert_eq!(statements, ["CREATE DATABASE a;"]);

        for text in ["\\connect a\n".to_owned(), create.repeat(2)] {
            let result = split(&format!("{text}{TRAILER}")).await;
            assert!(matches!(result, Err(DumpError::PsqlCommand { .. })));
        }
    }

    #[tokio::test]
    async fn stops_reading_an_endless_statement() {
        let mut reader = DumpReader::new(Box::new(tokio::io::repeat(b'a')));
        let result = reader.statement().await;
        assert!(matches!(result, Err(DumpError::TooLong { line: 1 })));
    }
}
