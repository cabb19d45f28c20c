//! Inserts secrets into a document so that the document's reader gets exactly their values.
//!
//! With the value `pa ss #1`, the line `password: $(secret.db)` becomes `password: "pa ss #1"`. Without the quotes,
//! YAML would read `pa ss`, and a value with a line break could add properties.

use std::borrow::Cow;
use std::fmt::Write as _;
use std::ops::Range;

/// A value that replaces a range of a document's text.
pub(crate) type Insertion<'a> = (Range<usize>, Cow<'a, str>);

/// Inserts values into the document named `data_id`, whose extension gives its format. `find` locates the references in
/// a part of the document. Returns `None` if a value cannot be written where its reference stands.
pub(crate) fn insert<'a>(
    data_id: &str,
    text: &str,
    find: &dyn Fn(&str) -> Vec<Insertion<'a>>,
) -> Option<String> {
    let insertions = find(text);
    let extension = data_id.rsplit('.').next().unwrap_or_default();
    let is_whole = matches!(&insertions[..], [(range, _)] if range.len() == text.trim().len());

    match extension.to_ascii_lowercase().as_str() {
        // A reference that is the whole document stands for a document, not for a value in it.
        _ if is_whole || insertions.is_empty() => Some(verbatim(text, insertions)),
        // The program's parser may accept a text that this one does not.
        "yaml" | "yml" => into_yaml(text, find).or_else(|| if_plain(text, insertions)),
        "json" => Some(into_json(text, insertions)),
        "properties" => Some(splice(text, insertions, |_, value| property(value))),
        "xml" | "html" => Some(into_xml(text, insertions)),
        _ if text.trim_start().starts_with('<') => Some(into_xml(text, insertions)),
        _ => if_plain(text, insertions),
    }
}

/// Inserts the values into a text of an unknown format, if none of them has a special character.
fn if_plain(text: &str, insertions: Vec<Insertion<'_>>) -> Option<String> {
    let is_safe = insertions.iter().all(|(range, value)| {
        let before = text[..range.start].trim_end_matches(' ');
        let is_misread = before.ends_with([':', '-', '[', ',']) && has_indicator(value);
        is_plain(value) && !is_misread
    });
    is_safe.then(|| verbatim(text, insertions))
}

/// Replaces each range by the result of `write`, which gets the text since the previous range, and the value.
fn splice(
    text: &str,
    insertions: Vec<Insertion<'_>>,
    mut write: impl FnMut(&str, &str) -> String,
) -> String {
    let mut result = String::new();
    let mut position = 0;
    for (range, value) in insertions {
        let between = &text[position..range.start];
        result.extend([between, write(between, &value).as_str()]);
        position = range.end;
    }

    result + &text[position..]
}

/// Replaces each range by its value as it is.
pub(crate) fn verbatim(text: &str, insertions: Vec<Insertion<'_>>) -> String {
    splice(text, insertions, |_, value| value.to_owned())
}

/// Whether YAML, properties, JSON and XML all read the value as it is, with or without quotes around it.
pub fn needs_no_escape(value: &str) -> bool {
    is_plain(value) && !has_indicator(value) && !value.contains(['<', '&'])
}

/// Whether the value begins with a character that has a meaning at the start of a value in YAML.
fn has_indicator(value: &str) -> bool {
    value.starts_with(['!', '#', '%', '&', '*', ',', '>', '@', '[', '`', '{', '|'])
}

/// Whether YAML, properties and JSON all read the value as it is, after the start of a value.
fn is_plain(value: &str) -> bool {
    value.trim() == value
        && !value.contains(|symbol: char| symbol.is_control() || "\"'\\".contains(symbol))
        && !value.contains(" #")
        && !value.contains(": ")
}

/// Percent-encodes a value that stands between `before` and `after` as the password of a URL. Any other value is
/// unchanged, and so is a password that is valid in the URL as it is, because its owner may have encoded it.
pub fn for_url<'a>(before: &str, value: &'a str, after: &str) -> Cow<'a, str> {
    let follows_user = || {
        let user = before.strip_suffix(':').unwrap_or_default();
        user.trim_end_matches(|symbol: char| !"/:@ \n".contains(symbol))
            .ends_with("://")
    };
    let allowed = if after.starts_with('@') && follows_user() {
        "%-._~!$'()*+,;=:&"
    } else if before.ends_with("?password=") || before.ends_with("&password=") {
        "%-._~!$'()*+,;=:/?@"
    } else {
        return value.into();
    };

    let is_escape = |rest: &str| rest.bytes().take_while(u8::is_ascii_hexdigit).count() >= 2;
    let is_allowed = |symbol: char| symbol.is_ascii_alphanumeric() || allowed.contains(symbol);
    if value.chars().all(is_allowed) && value.split('%').skip(1).all(is_escape) {
        return value.into();
    }

    let mut encoded = String::new();
    for byte in value.bytes() {
        if byte.is_ascii_alphanumeric() {
            encoded.push(char::from(byte));
        } else {
            let _ = write!(encoded, "%{byte:02X}");
        }
    }
    encoded.into()
}

/// Escapes a value for a string in double quotes, in a form that JSON and YAML share.
pub fn in_double_quotes(value: &str) -> String {
    let mut result = String::new();
    for symbol in value.chars() {
        if matches!(symbol, '"' | '\\') {
            result.extend(['\\', symbol]);
        } else if symbol.is_control() || "\u{2028}\u{2029}\u{feff}".contains(symbol) {
            let _ = write!(result, "\\u{:04x}", u32::from(symbol));
        } else {
            result.push(symbol);
        }
    }
    result
}

/// Writes each scalar with a reference again in double quotes, which also keep `0123` and `no` text. A block keeps its
/// form, and a reference in a comment stays as it is.
fn into_yaml<'a>(text: &str, find: &dyn Fn(&str) -> Vec<Insertion<'a>>) -> Option<String> {
    let mut expected = Vec::new();
    let mut rewritten = Vec::new();
    for scalar in dujiang_yaml::scalars(text)? {
        let insertions = find(&scalar.value);
        if insertions.is_empty() {
            expected.push(scalar.value);
            continue;
        }

        let value = verbatim(&scalar.value, insertions);
        let source = if scalar.is_block {
            let line = text[..scalar.range.start].rsplit('\n').next()?;
            let block = text.get(scalar.range.clone())?;
            let line_break = format!("\n{}", " ".repeat(line.len()));
            splice(block, find(block), |_, secret| {
                secret.replace('\n', &line_break)
            })
        } else {
            format!("\"{}\"", in_double_quotes(&value))
        };
        rewritten.push((scalar.range, source.into()));
        expected.push(value);
    }

    let result = verbatim(text, rewritten);

    // A block has no escapes, so some values cannot stand in a block. The parser decides. YAML itself changes the line
    // ends of a block.
    let actual = dujiang_yaml::scalars(&result)?;
    let is_exact = actual.len() == expected.len()
        && actual
            .iter()
            .zip(&expected)
            .all(|(scalar, value)| scalar.value.trim_end().lines().eq(value.trim_end().lines()));
    is_exact.then_some(result)
}

/// Escapes the values within strings. Elsewhere a value becomes a string, unless it is a number or a boolean.
fn into_json(text: &str, insertions: Vec<Insertion<'_>>) -> String {
    let mut is_in_string = false;
    splice(text, insertions, |between, value| {
        let mut symbols = between.chars();
        while let Some(symbol) = symbols.next() {
            is_in_string ^= symbol == '"';
            if symbol == '\\' {
                symbols.next();
            }
        }

        let is_literal = serde_json::from_str::<serde_json::Value>(value)
            .is_ok_and(|parsed| parsed.is_number() || parsed.is_boolean());
        if is_in_string || is_literal {
            in_double_quotes(value)
        } else {
            format!("\"{}\"", in_double_quotes(value))
        }
    })
}

/// Escapes a value as `java.util.Properties` reads it.
fn property(value: &str) -> String {
    // The reader skips white space and one separator before a value.
    let guard = if value.starts_with([' ', '=', ':']) {
        "\\"
    } else {
        ""
    };
    let escaped = value
        .replace('\\', r"\\")
        .replace('\n', r"\n")
        .replace('\r', r"\r")
        .replace('\t', r"\t")
        .replace('\u{c}', r"\f");
    format!("{guard}{escaped}")
}

fn into_xml(text: &str, insertions: Vec<Insertion<'_>>) -> String {
    let mut is_in_cdata = false;
    splice(text, insertions, |between, value| {
        match (between.rfind("<![CDATA["), between.rfind("]]>")) {
            (None, None) => {}
            (start, end) => is_in_cdata = start > end,
        }
        if is_in_cdata {
            return value.replace("]]>", "]]]]><![CDATA[>");
        }

        let escape = |symbol: char| {
            if "&<>\"'\t\r\n".contains(symbol) {
                format!("&#{};", u32::from(symbol))
            } else {
                symbol.to_string()
            }
        };
        value.chars().map(escape).collect()
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const VALUES: [&str; 9] = [
        "pa ss #1",
        "a\nadmin: true",
        "it's \"q\" \\n",
        "0123",
        "no",
        " *密码: {x}, ",
        "\u{85}\u{2028}\t",
        "",
        "]]><&",
    ];

    fn rendered(data_id: &str, text: &str, value: &str) -> Option<String> {
        insert(data_id, text, &|part| {
            let places = part.match_indices("$(s)");
            places.map(|(at, _)| (at..at + 4, value.into())).collect()
        })
    }

    #[test]
    fn yaml_and_json_parsers_read_the_exact_value() {
        let yaml = "# 密码 $(s)\r\na: $(s) # c\r\nb: 'x''$(s)' # c\r\nc: [\"$(s)\\t\", $(s)/$(s)]\r\nd: 1\r\n";
        let json = r#"{"a": "$(s)", "b": "x'$(s)", "c": ["$(s)\t", "$(s)/$(s)"], "d": 1}"#;

        for value in VALUES {
            let expected = json!({"a": value, "b": format!("x'{value}"),
                "c": [format!("{value}\t"), format!("{value}/{value}")], "d": 1});
            let yaml = rendered("a.yml", yaml, value).unwrap();
            assert_eq!(dujiang_yaml::parse::<Value>(&yaml).unwrap(), expected);

            let json = rendered("a.json", json, value).unwrap();
            assert_eq!(serde_json::from_str::<Value>(&json).unwrap(), expected);
        }
    }

    #[test]
    fn writes_each_format_or_refuses() {
        for (data_id, text, value, expected) in [
            (
                "a.yaml",
                "k: |\n  $(s)\nb: 1",
                "x\ny: 1",
                Some("k: |\n  x\n  y: 1\nb: 1"),
            ),
            ("a.yaml", "k: >\n  $(s)\nb: 1", "x\ny", None),
            ("a.yaml", "$(s)\n", "a: 1\nb: 2", Some("a: 1\nb: 2\n")),
            ("a.json", r#"["\"", $(s)]"#, "80", Some(r#"["\"", 80]"#)),
            ("a.json", "[$(s)]", "1, 2", Some(r#"["1, 2"]"#)),
            (
                "a.properties",
                "k=$(s)\n",
                " a\\b\nc=d",
                Some("k=\\ a\\\\b\\nc=d\n"),
            ),
            (
                "a.xml",
                "<a b='$(s)'/>",
                "'<&",
                Some("<a b='&#39;&#60;&#38;'/>"),
            ),
            (
                "a.xml",
                "<![CDATA[$(s)]]>$(s)",
                "<",
                Some("<![CDATA[<]]>&#60;"),
            ),
            ("orders", "k: $(s)", "a+b/c!==", Some("k: a+b/c!==")),
            ("a.yaml", "k: $(s)\nv: @a@", "b", Some("k: b\nv: @a@")),
            ("orders", "k=$(s)", "!a&b", Some("k=!a&b")),
            ("orders", "k: $(s)", "!a", None),
            ("orders", "<k>$(s)</k>", "a&b", Some("<k>a&#38;b</k>")),
            ("orders", "k: $(s)", "a #b", None),
        ] {
            assert_eq!(
                rendered(data_id, text, value).as_deref(),
                expected,
                "{text}"
            );
        }
    }
}
