//! Reads the rows that a script for MySQL inserts into one table.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use data_encoding::HEXLOWER_PERMISSIVE;
use regex::bytes::Regex;

/// A comment, a quoted text, a word, or any other character.
static TOKEN: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r#"(?s-u)--\s[^\n]*|\#[^\n]*|/\*.*?\*/|'(?:[^'\\]|\\.|'')*'|"(?:[^"\\]|\\.|"")*"|`[^`]*`|[\w$\x80-\xff]+|\S"#;
    Regex::new(pattern).expect("a test uses the pattern")
});

/// The values by column, in lower case. `NULL` and values that are no text, such as `now()`, are left out.
pub(crate) type Row = BTreeMap<String, String>;

/// The rows of `table`. Fails with the number of the line at which an insertion cannot be read.
pub(crate) fn read(sql: &str, table: &str) -> Result<Vec<Row>, usize> {
    let is_comment = |token: &&str| {
        ["--", "#", "/*"]
            .iter()
            .any(|start| token.starts_with(start))
    };
    let found = TOKEN
        .find_iter(sql.as_bytes())
        .filter_map(|token| sql.get(token.range()));
    let tokens: Vec<&str> = found.filter(|token| !is_comment(token)).collect();

    let mut defined = Vec::new();
    let mut rows = Vec::new();
    for statement in tokens.split(|token| *token == ";") {
        let head = statement
            .iter()
            .position(|token| *token == "(" || is_values(token));
        let (head, rest) = statement.split_at(head.unwrap_or(0));
        if head.last().is_none_or(|last| name(last) != table) {
            continue;
        }

        match name(head[0]).as_str() {
            "create" => defined = list(rest).map_or_default(|(columns, _)| names(&columns)),
            "insert" | "replace" => {
                let offset = head[0].as_ptr().addr() - sql.as_ptr().addr();
                let line = || sql[..offset].matches('\n').count() + 1;
                rows.extend(inserted(rest, &defined).ok_or_else(line)?);
            }
            _ => {}
        }
    }
    Ok(rows)
}

fn is_values(token: &str) -> bool {
    token.eq_ignore_ascii_case("values") || token.eq_ignore_ascii_case("value")
}

fn name(token: &str) -> String {
    token.trim_matches('`').to_ascii_lowercase()
}

fn names(items: &[Item<'_>]) -> Vec<String> {
    items
        .iter()
        .filter_map(|item| Some(name(item.first()?)))
        .collect()
}

/// The tokens between two commas.
type Item<'a> = &'a [&'a str];

/// Splits the list in the parentheses with which `tokens` start. Also returns the tokens after the list.
fn list<'a>(tokens: &'a [&'a str]) -> Option<(Vec<Item<'a>>, &'a [&'a str])> {
    let tokens = tokens.strip_prefix(&["("])?;
    let (mut items, mut start, mut depth) = (Vec::new(), 0, 0_usize);
    for (index, token) in tokens.iter().enumerate() {
        match *token {
            "," | ")" if depth == 0 => {
                items.push(&tokens[start..index]);
                start = index + 1;
                if *token == ")" {
                    return Some((items, &tokens[start..]));
                }
            }
            "(" => depth += 1,
            ")" => depth -= 1,
            _ => {}
        }
    }
    None
}

/// `tokens` follow the table's name. Keys follow the `defined` columns, so those can outnumber the values.
fn inserted(tokens: &[&str], defined: &[String]) -> Option<Vec<Row>> {
    let (columns, mut rest) = list(tokens).map_or((defined.to_vec(), tokens), |(items, rest)| {
        (names(&items), rest)
    });
    let mut rows = Vec::new();
    while let Some((separator, tokens)) = rest.split_first() {
        let (values, after) = list(tokens).filter(|_| is_values(separator) || *separator == ",")?;
        let texts = columns.get(..values.len())?.iter().zip(values);
        let row = texts
            .filter_map(|(column, value)| Some(text(value)?.map(|text| (column.clone(), text))));
        rows.push(row.collect::<Option<Row>>()?);
        rest = after;
    }
    Some(rows)
}

/// `None` for a value without text, and `Some(None)` for a text that only the server could compute.
#[expect(clippy::option_option, reason = "the comment tells the cases apart")]
fn text(value: &[&str]) -> Option<Option<String>> {
    let is_quoted = |token: &&str| token.len() > 1 && token.starts_with(['\'', '"']);
    match value {
        [token] | ["_utf8" | "_utf8mb4" | "_binary" | "N", token] if is_quoted(token) => {
            Some(Some(unescape(token)))
        }
        [token] => {
            let bytes = HEXLOWER_PERMISSIVE.decode(token.strip_prefix("0x")?.as_bytes());
            Some(bytes.ok().and_then(|bytes| String::from_utf8(bytes).ok()))
        }
        _ => value.iter().any(is_quoted).then_some(None),
    }
}

fn unescape(token: &str) -> String {
    let mut characters = token[..token.len() - 1].chars();
    let quote = characters.next();
    let mut text = String::new();
    while let Some(character) = characters.next() {
        if character != '\\' && Some(character) != quote {
            text.push(character);
            continue;
        }
        match characters.next() {
            Some('0') => text.push('\0'),
            Some('b') => text.push('\x08'),
            Some('n') => text.push('\n'),
            Some('r') => text.push('\r'),
            Some('t') => text.push('\t'),
            Some('Z') => text.push('\x1a'),
            Some(wildcard @ ('%' | '_')) => text.extend(['\\', wildcard]),
            other => text.extend(other),
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(sql: &str) -> Result<Vec<String>, usize> {
        let show = |row: Row| {
            Vec::from_iter(
                row.iter()
                    .map(|(column, value)| format!("{column}={value}")),
            )
            .join(" ")
        };
        Ok(read(sql, "t")?.into_iter().map(show).collect())
    }

    #[test]
    fn columns_come_from_the_insertion_or_the_definition() {
        let sql = r##"-- it's a dump; of t
            CREATE TABLE IF NOT EXISTS `t` (`id` bigint(20) COMMENT 'a, b', B text, PRIMARY KEY (`id`));
            INSERT INTO `t` VALUES (1, 'a;\n''b\\ \% 都'), (-2, NULL);
            INSERT INTO his_t VALUES (3, 'other');
            /* ; */ insert ignore into db.t(b, c) value (0xE983BD, now());
            replace into t (b) values ("# \"x\"")"##;
        assert_eq!(
            values(sql).unwrap(),
            ["b=a;\n'b\\ \\% 都", "", "b=都", "b=# \"x\""]
        );
    }

    #[test]
    fn unreadable_row_names_its_line() {
        for row in [
            "values ('no columns')",
            "(a) values (concat('a', 'b'))",
            "(a) values ('cut",
            "(a) select 1",
        ] {
            assert_eq!(values(&format!("\ninsert into t {row}")), Err(2), "{row}");
        }
    }
}
