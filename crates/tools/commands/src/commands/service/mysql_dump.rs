//! Turns a dump for MariaDB into UTF-8, if the dump is text.
//!
//! The output of `mysqldump` is not always text in one encoding. It has the bytes of binary columns between quotes, and it
//! can declare another character set for the whole file or for one routine. Only the dump's own statements say so: the
//! bytes `CD F5` are the name 王 in a text column of a file that Notepad has saved, and two bytes of a photo in a `blob`
//! column. Such a dump is uploaded as it is. Every other dump is text, which the shared decoder reads.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::path::Path;

use dujiang_types::text::Parts;
use tempfile::NamedTempFile;

/// The name of the service class that imports the output of `mysqldump`.
pub(super) const CLASS: &str = "mariadb";
/// The first line of a converted dump. The class's script then refuses a binary value that the conversion may have changed.
const DECODED_LINE: &[u8] = b"DECODED\n";
/// The types whose values `mysqldump` writes as bytes, unless it runs with `--hex-blob`.
const BINARY_TYPES: &str = "binary varbinary bit tinyblob blob mediumblob longblob vector geometry point linestring polygon \
    multipoint multilinestring multipolygon geometrycollection geomcollection";
/// More than the longest name, which has 64 characters. A longer word is a hexadecimal value.
const WORD_BYTES_MAX: usize = 256;
const CHUNK_BYTES: usize = 1 << 20;

/// Converts the dump in `path` to UTF-8. `None` if the dump needs no conversion.
pub(super) fn decode(path: &Path) -> io::Result<Option<NamedTempFile>> {
    // Most dumps are UTF-8 already, and may not fit into the directory for temporary files.
    if declares_bytes(File::open(path)?)? || !write_text(path, &mut io::sink())? {
        return Ok(None);
    }

    let mut converted = NamedTempFile::new()?;
    converted.write_all(DECODED_LINE)?;
    write_text(path, &mut converted)?;
    Ok(Some(converted))
}

/// Writes the text of a file in UTF-8. Returns false, possibly early, if the file itself is UTF-8.
fn write_text(path: &Path, output: &mut impl Write) -> io::Result<bool> {
    let mut input = File::open(path)?;
    let mut parts = Parts::default();
    let mut buffer = vec![0; CHUNK_BYTES];
    let mut is_ascii = true;

    loop {
        let length = input.read(&mut buffer)?;
        let text = parts.decode(&buffer[..length]);
        if parts.is_utf_8() {
            return Ok(false);
        }

        output.write_all(text.map_err(io::Error::other)?.as_bytes())?;
        is_ascii &= buffer[..length].is_ascii();
        if length == 0 {
            return Ok(!is_ascii);
        }
    }
}

/// Whether the dump has more than ASCII in a binary value, or where the dump declares another character set than UTF-8.
fn declares_bytes(dump: impl Read) -> io::Result<bool> {
    let mut scanner = Scanner {
        bytes: BufReader::with_capacity(CHUNK_BYTES, dump).bytes(),
        unread: None,
        is_other_charset: false,
        has_bytes: false,
    };
    let mut tables = BTreeMap::new();
    let mut names_other_charset = false;
    let mut previous = Vec::new();

    while let Some(token) = scanner.token()? {
        let Token::Word(word) = token else { continue };
        match (previous.as_slice(), word.as_slice()) {
            (b"create" | b"replace", b"table") => {
                let table = scanner.name()?;
                tables.insert(table, scanner.columns()?);
            }
            (_, b"into") => {
                if let Some(columns) = tables.get(&scanner.name()?) {
                    scanner.rows(columns)?;
                }
            }
            (b"names", charset) => {
                names_other_charset = !charset.starts_with(b"utf8");
                scanner.is_other_charset = names_other_charset;
            }
            // A variable holds the character set from before a table's or a routine's definition.
            (b"character_set_client", [b'@', ..]) => scanner.is_other_charset = names_other_charset,
            (b"character_set_client", charset) => {
                scanner.is_other_charset = !charset.starts_with(b"utf8");
            }
            _ => {}
        }

        // These words are settings only after `SET`.
        let is_setting = matches!(word.as_slice(), b"names" | b"character_set_client");
        previous = if is_setting && previous != b"set" {
            Vec::new()
        } else {
            word
        };
    }

    Ok(scanner.has_bytes)
}

enum Token {
    /// A keyword or a number, in lower case.
    Word(Vec<u8>),
    /// A name between backticks.
    Name(Vec<u8>),
    String {
        is_ascii: bool,
    },
    /// A parenthesis, a comma or a semicolon.
    Mark(u8),
}

struct Column {
    name: Vec<u8>,
    is_binary: bool,
}

/// Reads as much SQL as [`declares_bytes`] needs. The class's script reads and checks the statements.
struct Scanner<R> {
    bytes: io::Bytes<BufReader<R>>,
    unread: Option<u8>,
    is_other_charset: bool,
    /// The result. The scanner reads no further token once this is true.
    has_bytes: bool,
}

impl<R: Read> Scanner<R> {
    fn byte(&mut self) -> io::Result<Option<u8>> {
        let byte = match self.unread.take() {
            None => self.bytes.next().transpose()?,
            unread => unread,
        };
        self.has_bytes |= self.is_other_charset && byte.is_some_and(|byte| !byte.is_ascii());
        Ok(byte)
    }

    fn token(&mut self) -> io::Result<Option<Token>> {
        let is_in_word =
            |byte: u8| byte.is_ascii_alphanumeric() || b"_$@".contains(&byte) || !byte.is_ascii();

        while !self.has_bytes
            && let Some(first) = self.byte()?
        {
            if b"(),;".contains(&first) {
                return Ok(Some(Token::Mark(first)));
            }
            if b"'\"`".contains(&first) {
                return self.quoted(first).map(Some);
            }
            if is_in_word(first) {
                let mut word = Vec::new();
                self.unread = Some(first);
                while let Some(byte) = self.byte()? {
                    if !is_in_word(byte) {
                        self.unread = Some(byte);
                        break;
                    }
                    if word.len() < WORD_BYTES_MAX {
                        word.push(byte.to_ascii_lowercase());
                    }
                }
                return Ok(Some(Token::Word(word)));
            }
        }
        Ok(None)
    }

    /// Reads up to the closing `quote`. A value in a dump has no line break, so the end of the line also closes a quote. An
    /// apostrophe in a comment then hides no more than the rest of its line.
    fn quoted(&mut self, quote: u8) -> io::Result<Token> {
        let mut start = Vec::new();
        let mut is_ascii = true;
        let mut is_escaped = false;

        while let Some(byte) = self.byte()?
            && byte != b'\n'
            && (is_escaped || byte != quote)
        {
            is_escaped = !is_escaped && byte == b'\\' && quote != b'`';
            is_ascii &= byte.is_ascii();
            if quote == b'`' && start.len() < WORD_BYTES_MAX {
                start.push(byte);
            }
        }
        Ok(if quote == b'`' {
            Token::Name(start)
        } else {
            Token::String { is_ascii }
        })
    }

    /// Reads the name of a table.
    fn name(&mut self) -> io::Result<Vec<u8>> {
        loop {
            match self.token()? {
                Some(Token::Word(word))
                    if matches!(word.as_slice(), b"if" | b"not" | b"exists") => {}
                Some(Token::Word(name) | Token::Name(name)) => return Ok(name),
                _ => return Ok(Vec::new()),
            }
        }
    }

    /// Passes each token between the statement's next pair of parentheses to `visit`, with the number of its item in that
    /// list. Returns the keyword `VALUES` if it comes first, or else the closing parenthesis. `None` at the statement's end.
    fn list(&mut self, mut visit: impl FnMut(usize, Token)) -> io::Result<Option<Token>> {
        let (mut depth, mut item) = (0_usize, 0);
        while let Some(token) = self.token()? {
            match token {
                Token::Mark(b';') => break,
                Token::Mark(b'(') => depth += 1,
                Token::Mark(b')') if depth <= 1 => return Ok(Some(token)),
                Token::Mark(b')') => depth -= 1,
                Token::Mark(_) => item += usize::from(depth == 1),
                Token::Word(ref word) if depth == 0 && word == b"values" => return Ok(Some(token)),
                _ if depth > 0 => visit(item, token),
                _ => {}
            }
        }
        Ok(None)
    }

    /// Reads the columns of `CREATE TABLE`. Keys and constraints follow them, and so count as further columns.
    fn columns(&mut self) -> io::Result<Vec<Column>> {
        let mut columns: Vec<Column> = Vec::new();
        let mut awaits_type = false;
        self.list(|item, token| match token {
            Token::Word(name) | Token::Name(name) if item >= columns.len() => {
                columns.push(Column {
                    name,
                    is_binary: false,
                });
                awaits_type = true;
            }
            Token::Word(word) if awaits_type => {
                columns[item].is_binary =
                    BINARY_TYPES.split(' ').any(|name| name.as_bytes() == word);
                awaits_type = false;
            }
            _ => {}
        })?;
        Ok(columns)
    }

    /// Reads the rest of an `INSERT` into a table with `columns`.
    fn rows(&mut self, columns: &[Column]) -> io::Result<()> {
        let mut is_binary = Vec::new();
        let end = self.list(|item, token| {
            if let Token::Word(name) | Token::Name(name) = token {
                is_binary.resize(item + 1, false);
                is_binary[item] |= columns
                    .iter()
                    .any(|column| column.is_binary && column.name.eq_ignore_ascii_case(&name));
            }
        })?;
        match end {
            None => return Ok(()),
            Some(Token::Word(_)) => is_binary.extend(columns.iter().map(|column| column.is_binary)),
            Some(_) => {}
        }

        let mut has_bytes = false;
        while !has_bytes
            && self
                .list(|item, token| {
                    has_bytes |= matches!(token, Token::String { is_ascii: false })
                        && is_binary.get(item) == Some(&true);
                })?
                .is_some()
        {}
        self.has_bytes |= has_bytes;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 王錦 in GBK, whose last byte is a backslash.
    const GBK: &[u8] = b"\xcd\xf5\xe5\x5c";
    const START: &str = "/*!40101 SET NAMES utf8mb4 */;\n-- it's a dump\n/*!40101 SET character_set_client = utf8 */;
        CREATE TABLE `t` (\n  `id` decimal(9,2) COMMENT 'a, (',\n  `names` text,\n  `photo` blob,\n  PRIMARY KEY (`id`)\n);
        /*!40101 SET character_set_client = @saved_cs_client */;\n";

    /// A dump with `statements`, in which `value` replaces each `?`.
    fn dump(statements: &str, value: &[u8]) -> Vec<u8> {
        let text = format!("{START}{statements}\n-- Dump completed\n");
        Vec::from_iter(text.split('?').map(str::as_bytes)).join(value)
    }

    fn converted(dump: &[u8]) -> io::Result<Option<Vec<u8>>> {
        let mut file = NamedTempFile::new()?;
        file.write_all(dump)?;
        decode(file.path())?.map(std::fs::read).transpose()
    }

    #[test]
    fn converts_what_windows_saves() {
        let statements =
            "INSERT INTO `t` VALUES (1,'?,\\'',0xCDF5),\n(2,'?','\\0'),\n(3,'?',NULL);";
        let utf_8 = dump(statements, "王錦".as_bytes());
        let marked = format!("\u{feff}{}", str::from_utf8(&utf_8).unwrap());
        let utf_16 =
            |to_bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(to_bytes).collect();

        for saved in [
            dump(statements, GBK),
            utf_16(u16::to_le_bytes),
            utf_16(u16::to_be_bytes),
        ] {
            assert_eq!(
                converted(&saved).unwrap(),
                Some([DECODED_LINE, &utf_8].concat())
            );
        }
        for unchanged in [dump(statements, b"a"), marked.clone().into_bytes(), utf_8] {
            assert_eq!(converted(&unchanged).unwrap(), None);
        }
    }

    #[test]
    fn keeps_bytes_that_look_like_text() {
        for statements in [
            "INSERT INTO `t` VALUES (1,'a','?');",
            "INSERT INTO `t` VALUES\n(1,'张三',NULL),\n(2,'a\\\\',_binary '\\'?');",
            "INSERT IGNORE INTO `t` (`photo`, `id`) VALUES (NULL,1),('?',2);",
            "create table if not exists u (id int, uuid BINARY(16));\nreplace into u values (1,'?');",
            "SET NAMES latin1;\nINSERT INTO `t` VALUES (1,'?',NULL);",
            "/*!50003 SET character_set_client  = gbk */ ;\nCREATE FUNCTION f() RETURNS text RETURN '?';",
        ] {
            for value in [&GBK[..2], b"\xff\\0\x80"] {
                assert_eq!(
                    converted(&dump(statements, value)).unwrap(),
                    None,
                    "{statements}"
                );
            }
        }
    }

    #[test]
    fn keeps_a_real_dump_whose_binary_value_makes_it_valid_gbk() {
        // From `mariadb-dump` 10.11, with names in UTF-8 and the bytes CD F5 in a `blob`.
        let dump = include_bytes!("mysql_dump.fixture");
        assert!(dujiang_types::text::decode(dump).is_ok_and(|text| !text.contains("张三")));
        assert_eq!(converted(dump).unwrap(), None);
    }

    #[test]
    fn names_the_line_that_is_not_text() {
        let error = converted(&dump(
            "INSERT INTO `t` VALUES (1,'caf? au lait',NULL);",
            b"\xe9",
        ))
        .unwrap_err();
        assert!(
            error.to_string().starts_with("line 11 is not text"),
            "{error}"
        );
    }
}
