//! Removes the values from the database statements in spans, because values are customers' data.
//!
//! The sidecar parses no dialect. Where dialects disagree about a piece of text, that text is removed.

/// The first words of statements whose values are all quoted or numeric. `SET` is also a command of Redis.
const SQL_VERBS: [&str; 14] = [
    "ALTER", "BEGIN", "CALL", "COMMIT", "CREATE", "DELETE", "DROP", "INSERT", "MERGE", "REPLACE",
    "ROLLBACK", "SELECT", "UPDATE", "WITH",
];
/// The systems whose commands have unquoted values, and can start like SQL.
const KEY_VALUE_SYSTEMS: [&str; 4] = ["etcd", "memcached", "redis", "valkey"];

/// Returns `statement` without its values. SQL keeps its structure, and any other command keeps only its first word.
/// `system` is the span's `db.system`, which can be empty.
pub(super) fn without_values(statement: &str, system: &str) -> String {
    let text = without_literals(statement, system);
    let start = text.trim_start_matches(|c: char| c.is_whitespace() || c == '(');
    let (verb, rest) = start.split_at(length_of(start, |c| c.is_ascii_alphabetic()));

    if SQL_VERBS.iter().any(|sql| sql.eq_ignore_ascii_case(verb))
        && !KEY_VALUE_SYSTEMS.contains(&system)
    {
        text
    } else if rest.is_empty() {
        verb.to_owned()
    } else {
        format!("{verb} ?").trim_start().to_owned()
    }
}

/// Replaces each string and number of SQL by `?`, and removes the comments.
pub(super) fn without_literals(mut sql: &str, system: &str) -> String {
    let is_postgres = system == "postgresql";
    let is_word = |c: char| c.is_alphanumeric() || c == '_' || c == '$';

    let mut result = String::new();
    while let Some(first) = sql.chars().next() {
        // Without a replacement, the text is kept.
        let (length, replacement) = match first {
            '"' if is_postgres => (delimited(sql, "\"", "\""), None),
            '`' => (delimited(sql, "`", "`"), None),
            '\'' => (string_length(sql, '\''), Some("?")),
            '"' => (string_length(sql, '"'), Some("?")),
            '0'..='9' => (length_of(sql, |c| is_word(c) || c == '.'), Some("?")),
            '-' if sql.starts_with("--") => (comment_length(sql, "--", "\n"), Some(" ")),
            '#' if !is_postgres => (comment_length(sql, "#", "\n"), Some(" ")),
            '/' if sql.starts_with("/*") => (comment_length(sql, "/*", "*/"), Some(" ")),
            _ => match dollar_quote(sql) {
                Some(quote) => (delimited(sql, quote, quote), Some("?")),
                None => (length_of(sql, is_word).max(first.len_utf8()), None),
            },
        };

        let (token, rest) = sql.split_at(length);
        result.push_str(replacement.unwrap_or(token));
        sql = rest;
    }

    result
}

/// The length of the start of `text` whose characters satisfy `belongs`.
fn length_of(text: &str, belongs: impl Fn(char) -> bool) -> usize {
    text.find(|c| !belongs(c)).unwrap_or(text.len())
}

/// The length of the token that starts `text` with `open`. A token without `close` has the rest of the text.
fn delimited(text: &str, open: &str, close: &str) -> usize {
    let end = text[open.len()..].find(close);
    end.map_or(text.len(), |end| open.len() + end + close.len())
}

/// The length of the string that starts `text`. A backslash escapes a quote only in some dialects, so a string with
/// such a quote has the rest of the text.
fn string_length(text: &str, quote: char) -> usize {
    let mut start = 1;
    while let Some(offset) = text[start..].find(quote) {
        let end = start + offset;
        if text[..end].ends_with('\\') {
            break;
        }
        if !text[end + 1..].starts_with(quote) {
            return end + 1;
        }
        start = end + 2;
    }

    text.len()
}

/// The length of the comment that starts `text`. Dialects disagree on what starts a comment and on nesting, so a comment
/// with half a string or with another comment has the rest of the text.
fn comment_length(text: &str, open: &str, close: &str) -> usize {
    let length = delimited(text, open, close);
    let comment = &text[open.len()..length];
    let has_open_string = ['\'', '"']
        .iter()
        .any(|quote| comment.matches(*quote).count() % 2 == 1);

    if has_open_string || comment.contains("/*") {
        text.len()
    } else {
        length
    }
}

/// The `$$` or `$tag$` with which `text` starts a string of PostgreSQL.
fn dollar_quote(text: &str) -> Option<&str> {
    let rest = text.strip_prefix('$')?;
    let tag = length_of(rest, |c| c.is_alphanumeric() || c == '_');
    rest[tag..].starts_with('$').then(|| &text[..tag + 2])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statement_keeps_no_value() {
        for (system, statement, expected) in [
            (
                "postgresql",
                r#"SELECT "a1" FROM t2 WHERE b = 'O''Neil' AND c > 12.50 AND d = $1"#,
                r#"SELECT "a1" FROM t2 WHERE b = ? AND c > ? AND d = $1"#,
            ),
            (
                "postgresql",
                "select $$李$$, $a$ $$ 雷$a$, E'x'",
                "select ?, ?, E?",
            ),
            (
                "mysql",
                r#"UPDATE `t` SET a = "Li", b = 0x1F"#,
                "UPDATE `t` SET a = ?, b = ?",
            ),
            ("", r"SELECT 'a\' Li', 'Lei'", "SELECT ?"),
            ("", r"SELECT 'a\', 'Lei'", "SELECT ?"),
            ("", "SELECT 'cut 李", "SELECT ?"),
            ("", "/* user='Li' */SELECT 名 -- Lei\n", " SELECT 名  "),
            ("", "SELECT 1 -- it's\n, 'Li'", "SELECT ?  "),
            ("", "SET session:Li secret", "SET ?"),
            ("redis", "PING", "PING"),
            ("memcached", "delete Li", "delete ?"),
            ("mongodb", r#"{"find": {"name": "Li"}}"#, "?"),
        ] {
            assert_eq!(without_values(statement, system), expected);
        }
    }
}
