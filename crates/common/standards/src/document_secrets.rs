//! Finds the passwords and keys in a configuration document, and replaces them by references to secrets.
//!
//! The search works on the text instead of a parsed tree. The document can therefore be restored byte for byte, and a
//! password in a comment is found too. A false match only hides a value from people: the program gets the same text.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::LazyLock;

use dujiang_api::application::member_set::RESERVED_SECRET_PREFIX;
use dujiang_api::config::documents::{REFERENCE_START, references};
use dujiang_api::config::secret_names::SECRET_ENDINGS;
use dujiang_types::Secret;
use jiff::Timestamp;
use regex::bytes::Regex;
use sha2::{Digest as _, Sha256};

use crate::positions::line_at;

/// The number of characters of a property's path that the key of its secret keeps, counted from the end.
const LABEL_LEN_MAX: usize = 64;

/// Compiles a case-insensitive pattern that matches bytes. Groups are delimited by ASCII, so never split a character.
fn pattern(source: &str) -> Regex {
    Regex::new(&format!("(?i-u){source}")).expect("tests use every pattern")
}

/// Matches a property's path without `-` and `_`. Covers the names that the standard `spring-no-secrets` reports.
///
/// A false match does no harm in a document, so names that only suggest a secret, such as `key`, count too.
static SECRET_NAME: LazyLock<Regex> = LazyLock::new(|| {
    let certain = SECRET_ENDINGS.join("|");
    pattern(&format!(
        r"({certain}|pass(word|wd|phrase)s|pwd|(^|[.])pass|secrets|credentials?|salt|keys?|(^|[.])sk|authorization|(passwords|secrets)[.]\w+)[\d\[\]]*$"
    ))
});
static PUBLIC_NAME: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r"(cache|foreign|group|hash|header|idempotency|lock|message|partition|primary|pub|public|routing|sharding|sort)[.]?keys?$",
    )
});
/// Switches, file locations and placeholders without a default are not secrets.
static PUBLIC_VALUE: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"^(true|false|null|~|\[\]|(classpath|file):.*|\$\{[\w.-]+:?\})?$"));
static ASSIGNMENT: LazyLock<Regex> =
    LazyLock::new(|| pattern(r#"(\w[\w.\[\]-]*)(?:\\?["'])?[ \t]*\\?[:=][ \t]*"#));
/// In the properties format, white space alone can separate a name from its value.
static SPACED_PROPERTY: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"(?m)^[ \t]*(?<name>[\w.\[\]-]+)[ \t]+(?<value>[^\s:=][^\r\n]*)"));
/// Secrets that are recognized by their surroundings. If a pattern has the group `name`, the name must suggest a secret.
static EMBEDDED: LazyLock<[Regex; 6]> = LazyLock::new(|| {
    [
        r#"://(?:\$\{[^}\s]*\}|[^/:\s"'])*:(?<value>[^/\s"]+)@"#,
        r"jdbc\\?:oracle\\?:\w+\\?:[^/@\s]+/(?<value>\S+)@",
        r"(?s)(?<value>-----BEGIN [A-Z0-9 ]*PRIVATE KEY.*?(?:-----END [A-Z0-9 ]*-----|$))",
        r"\bBearer (?<value>[\w.~+/=-]{16,})",
        r"<(?<name>[\w.-]+)>\s*(?<value><!\[CDATA\[[^<]*\]\]>|[^<\s][^<]*)\s*</",
        r#"\b(?:name|key)="(?<name>[\w.-]+)"(?:\s+value="|>)(?<value>[^"<\r\n]+)"#,
    ]
    .map(pattern)
});
/// The tag with which the key of an extracted secret ends.
static TAG: LazyLock<Regex> = LazyLock::new(|| pattern(r"[.]\d{8}T\d{6}-[0-9a-f]{8}"));

/// A document whose secrets have been taken out.
#[derive(Debug, Clone, Default)]
pub struct Extracted {
    /// The text, with `$(secret.KEY)` in place of each secret.
    pub text: String,
    /// The removed parts of the text, by `KEY`.
    pub secrets: BTreeMap<String, Secret>,
}

impl Extracted {
    /// Whether the text equals a `stored` text, apart from the tags of the secrets' keys.
    pub fn has_same_text(&self, stored: &str) -> bool {
        TAG.split(self.text.as_bytes())
            .eq(TAG.split(stored.as_bytes()))
    }
}

/// One secret in a document.
struct Found {
    range: Range<usize>,
    /// The end of the property's path, such as `spring.datasource.password`.
    label: String,
}

/// Takes the secrets out of the document with the key `GROUP/DATA_ID`. `extra_names` are the names of further
/// properties whose values are secret, such as `pin`.
///
/// A secret's key is the property's path and a tag with the time `now`, such as
/// `spring.datasource.password.20270102T083000-5d41402a`. Each extraction has new keys, so storing its secrets changes no
/// other version of the document. A key reveals nothing about the secret's value.
pub fn extract_secrets(key: &str, text: &str, extra_names: &[String], now: Timestamp) -> Extracted {
    let time = now.strftime("%Y%m%dT%H%M%S").to_string();

    let mut extracted = Extracted::default();
    let mut position = 0;
    for Found { range, label } in &find(key, text, extra_names) {
        let digest = Sha256::digest(format!("{key} {} {now}", range.start));
        let suffix = u32::from_be_bytes([digest[0], digest[1], digest[2], digest[3]]);
        let name =
            format!("{label}.{time}-{suffix:08x}").replace(RESERVED_SECRET_PREFIX, "dujiang-");

        extracted
            .text
            .extend([&text[position..range.start], REFERENCE_START, &name, ")"]);
        extracted
            .secrets
            .insert(name, Secret(text[range.clone()].to_owned()));
        position = range.end;
    }

    extracted.text += &text[position..];
    extracted
}

/// Replaces a secret of a document by a placeholder if `is_masked` accepts its property's path.
pub fn mask_secrets(key: &str, text: &str, mut is_masked: impl FnMut(&str) -> bool) -> String {
    let mut masked = String::new();
    let mut position = 0;
    for Found { range, label } in find(key, text, &[]) {
        if is_masked(&label) {
            masked.extend([&text[position..range.start], "${masked}"]);
            position = range.end;
        }
    }
    masked + &text[position..]
}

/// The number of the first line of a document that holds a secret in plain text, counted from 1.
pub fn first_secret_line(key: &str, text: &str) -> Option<usize> {
    find(key, text, &[])
        .first()
        .map(|found| line_at(text, found.range.start))
}

/// Finds the secrets of a document, in order and without overlaps.
fn find(key: &str, text: &str, extra_names: &[String]) -> Vec<Found> {
    let normalize = |name: &str| name.to_lowercase().replace(['-', '_'], "");
    let is_secret = |path: &str| {
        let path = normalize(path);
        SECRET_NAME.is_match(path.as_bytes()) && !PUBLIC_NAME.is_match(path.as_bytes())
            || extra_names
                .iter()
                .any(|extra| path.ends_with(&normalize(extra)))
    };

    let is_properties = key.rsplit('.').next() == Some("properties");
    let mut all = assignments(text, is_properties, &is_secret);
    for regex in EMBEDDED
        .iter()
        .chain(is_properties.then_some(&*SPACED_PROPERTY))
    {
        for captures in regex.captures_iter(text.as_bytes()) {
            let name = captures
                .name("name")
                .map_or("credential", |name| &text[name.range()]);
            if is_secret(name)
                && let Some(value) = captures.name("value")
            {
                all.push(Found {
                    range: value.range(),
                    label: label(name),
                });
            }
        }
    }

    // Nacos encrypts a document whose data id has this prefix, but exports the document in plain text.
    if key.contains("/cipher-") {
        all.push(Found {
            range: 0..text.len(),
            label: "document".to_owned(),
        });
    }

    let referenced: Vec<_> = references(text).map(|(range, _)| range).collect();
    all.retain(|Found { range, .. }| {
        let next = referenced.partition_point(|reference| reference.end <= range.start);
        referenced
            .get(next)
            .is_none_or(|reference| reference.start >= range.end)
            && !PUBLIC_VALUE.is_match(text[range.clone()].trim().as_bytes())
    });

    all.sort_by_key(|found| found.range.start);
    all.dedup_by(|later, earlier| {
        let overlaps = later.range.start < earlier.range.end;
        if overlaps {
            earlier.range.end = earlier.range.end.max(later.range.end);
        }
        overlaps
    });
    all
}

/// Shortens an ASCII path to the first part of a secret's key.
fn label(path: &str) -> String {
    path[path.len().saturating_sub(LABEL_LEN_MAX)..]
        .trim_start_matches(['.', '-'])
        .replace(['[', ']'], "")
}

/// Finds the values of `NAME: VALUE` and `NAME=VALUE` whose names are secret, in YAML, properties, JSON and URLs.
fn assignments(text: &str, is_properties: bool, is_secret: &dyn Fn(&str) -> bool) -> Vec<Found> {
    let mut all = Vec::new();
    // The column and the path of each enclosing YAML mapping.
    let mut parents: Vec<(usize, String)> = Vec::new();
    let mut position = 0;

    while let Some(captures) = ASSIGNMENT.captures_at(text.as_bytes(), position)
        && let (Some(whole), Some(name)) = (captures.get(0), captures.get(1))
    {
        position = whole.end();
        let separator = &text[name.end()..position];
        let before = text[..name.start()].trim_end_matches([' ', '\t', '#', '!', '-', '\u{feff}']);
        let starts_line = before.is_empty() || before.ends_with('\n');
        let column = name.start() - before.len();
        let is_comment = text[before.len()..name.start()].contains('#');

        if starts_line && !is_comment {
            parents.retain(|(indent, _)| *indent < column);
        }
        let name = &text[name.range()];
        let path = label(&match parents.last() {
            _ if is_comment => format!("comment.{name}"),
            Some((_, parent)) => format!("{parent}.{name}"),
            None => name.to_owned(),
        });
        if starts_line && !is_comment {
            parents.push((column, path.clone()));
        }

        // Within a line, a bare colon belongs to a value such as `http://token:8080`.
        if !is_secret(&path) || !starts_line && separator == ":" {
            continue;
        }

        let rest = &text[position..];
        let value = if starts_line && (is_properties || separator.contains('=')) {
            property_value(rest)
        } else if let Some(value) = delimited_value(rest) {
            value
        } else if starts_line {
            yaml_value(rest, if is_comment { usize::MAX } else { column })
        } else {
            inline_value(rest, separator.contains('='))
        };

        all.push(Found {
            range: position + value.start..position + value.end,
            label: path,
        });
        position += value.end;
    }

    all
}

/// The value at the start of `rest` in the properties format, where a final backslash continues a line.
fn property_value(rest: &str) -> Range<usize> {
    let mut end = 0;
    for line in rest.split_inclusive('\n') {
        end += line.len();
        if !line.trim_end().ends_with('\\') {
            break;
        }
    }

    0..rest[..end].trim_end().len()
}

/// The content of a quoted string, or a whole list in brackets, at the start of `rest`. An unterminated value takes
/// the remaining text.
fn delimited_value(rest: &str) -> Option<Range<usize>> {
    if let Some(inner) = rest.strip_prefix("\\\"") {
        return Some(2..2 + inner.find("\\\"").unwrap_or(inner.len()));
    }

    let is_list = rest.starts_with('[');
    if !is_list && !rest.starts_with(['"', '\'']) {
        return None;
    }

    let mut quote = None;
    let mut depth = 0;
    let mut bytes = rest.bytes().enumerate().peekable();
    while let Some((index, byte)) = bytes.next() {
        match (quote, byte) {
            (Some(b'"'), b'\\') => {
                bytes.next();
            }
            (Some(b'\''), b'\'') if bytes.next_if(|(_, next)| *next == b'\'').is_some() => {}
            (Some(open), _) if open == byte && is_list => quote = None,
            (Some(open), _) if open == byte => return Some(1..index),
            (None, b'"' | b'\'') => quote = Some(byte),
            (None, b'[') => depth += 1,
            (None, b']') if depth == 1 => return Some(0..index + 1),
            (None, b']') => depth -= 1,
            _ => {}
        }
    }

    Some(0..rest.len())
}

/// The unquoted YAML scalar or list at the start of `rest`, whose name is at `column`. Empty for a mapping, whose
/// entries are judged by their own names.
fn yaml_value(rest: &str, column: usize) -> Range<usize> {
    let mut lines = rest.split_inclusive('\n');
    let first = lines.next().unwrap_or_default();
    let code = first.split(" #").next().unwrap_or_default().trim_end();
    if code.starts_with('{') && code.contains(": ") {
        return 0..0;
    }

    // An anchor stays in the document, because aliases need it.
    let mut value = match code.as_bytes().first() {
        Some(b'#') => 0..0,
        Some(b'&') => code.find(' ').map_or(0..0, |space| space + 1..code.len()),
        _ => 0..code.len(),
    };
    let is_block = rest[value.clone()].starts_with(['|', '>']);

    let mut offset = first.len();
    for line in lines {
        let content = line.trim();
        let indent = line.len() - line.trim_start().len();
        let start = offset + indent;
        offset += line.len();

        if column == usize::MAX {
            break;
        }
        if content.is_empty() || content.starts_with('#') && !is_block {
            continue;
        }

        let is_item = content.starts_with("- ");
        let is_mapping = value.is_empty() && (content.contains(": ") || content.ends_with(':'));
        if indent < column || indent == column && !is_item || is_mapping {
            break;
        }

        if value.is_empty() {
            value.start = start + if is_item { 2 } else { 0 };
        }
        value.end = start + content.len();
    }

    value
}

/// The unquoted value at the start of `rest`: a parameter of a URL or connection string, or an entry in braces.
fn inline_value(rest: &str, is_parameter: bool) -> Range<usize> {
    if !is_parameter && rest.starts_with('{') {
        return 0..0;
    }

    // SQL Server's connection strings put a value with special characters in braces.
    let start = if rest.starts_with('{') || rest.starts_with("${") {
        rest.find(['}', '\n']).map_or(rest.len(), |end| {
            end + usize::from(rest[end..].starts_with('}'))
        })
    } else {
        0
    };
    let delimiters = if is_parameter {
        "&;\"'< \r\n"
    } else {
        ",}\"'\r\n"
    };
    let length = rest[start..].find(|symbol| delimiters.contains(symbol));

    0..length.map_or(rest.len(), |length| start + length)
}

#[cfg(test)]
mod tests {
    use dujiang_api::config::documents::{Documents, extraction_tag};
    use proptest::prelude::*;

    use super::*;

    const NOW: Timestamp = Timestamp::UNIX_EPOCH;

    fn restore(extracted: Extracted) -> String {
        let documents = Documents {
            shared: [("G/a".to_owned(), extracted.text)].into(),
            shared_secrets: extracted.secrets,
            ..Documents::default()
        };
        documents
            .render("G", "a", &BTreeMap::new())
            .unwrap()
            .unwrap()
    }

    /// Every part of a secret contains `XX`, and every `keep` must remain readable.
    #[test]
    fn hides_secrets_and_nothing_around_them() {
        for (data_id, text) in [
            (
                "a.yml",
                "db:\r\n  password: XX密码 XX # keep\r\n  user: keep\r\n",
            ),
            (
                "a.yml",
                "\u{feff}pwd: XX,XX\nsm4:\n  key: 'XX''XX'\nmchKey: \"XX\\\"XX\"\nb: keep",
            ),
            ("a.yml", "a:\n# password: XX\n    b: keep"),
            ("a.yml", "private-key: |\n  XX: XX\n\n  #XX\nb: keep"),
            ("a.yml", "keys:\n- XX\n- XX\nsalt:\n  XX\nb: keep"),
            ("a.yml", "a:\n- password: XX\n  user: keep\n- password: XX2"),
            ("a.yml", "a: {user: keep, password: XX, keys: ['XX]', XX]}"),
            (
                "a.yml",
                "password: &keep XX\nb: *keep\npasswords:\n  keep: XX",
            ),
            (
                "a.yml",
                "password: ${A:XX}\nsecret: ${keep}\ntoken:\n  header: keep\nrouting-key: keep",
            ),
            (
                "a.yml",
                "a: redis://:XX@XX@keep\nb: http://token:80/keep\nc: jdbc:oracle:thin:keep/XX@keep",
            ),
            (
                "a.yml",
                "url: jdbc:mysql://keep/a?password=XX,XX&user=keep\nb: a;password={XX;XX};keep",
            ),
            (
                "a.yml",
                r#"jaas: "Login username=\"keep\" password=\"XX XX\";""#,
            ),
            (
                "a.yml",
                "keep: |\n  -----BEGIN PRIVATE KEY-----\n  XX\n  -----END PRIVATE KEY-----\npin: XX",
            ),
            (
                "a.properties",
                "a.password = XX #XX\\\n  XX\nb=keep\nc.secret XX\nkeys[0]:XX\nu=a?password\\=XX",
            ),
            (
                "a.json",
                r#"{"keep":1,"appSecret":"XX","token":{"a":"keep"}}"#,
            ),
            (
                "a.xml",
                r#"<a><password>XX</password><p name="pwd" value="XX"/><b secret="XX">keep</b></a>"#,
            ),
            ("cipher-aes-a.yml", "a: XX\npassword: XX\n"),
        ] {
            let key = format!("G/{data_id}");
            let extracted = extract_secrets(&key, text, &["pin".to_owned()], NOW);
            let stored = &extracted.text;

            assert!(!stored.contains("XX"), "{stored}");
            assert!(
                extracted
                    .secrets
                    .values()
                    .all(|secret| !secret.0.contains("keep")),
                "{stored}"
            );
            assert_eq!(first_secret_line(&key, stored), None, "{stored}");
            if data_id == "a.yml" {
                assert!(
                    dujiang_yaml::parse_foreign::<serde_json::Value>(stored).is_ok(),
                    "{stored}"
                );
            }
            assert_eq!(restore(extracted), text);
        }
    }

    #[test]
    fn new_secret_never_replaces_another_secret() {
        const TEXT: &str = "- password: one\n- password: two\n";

        let first = extract_secrets("G/a", TEXT, &[], NOW);
        assert!(
            first
                .secrets
                .keys()
                .all(|key| extraction_tag(key).is_some())
        );
        assert_eq!(first.secrets.len(), 2);
        assert!(!first.has_same_text(&format!("{}a: 1", first.text)));

        for (key, now) in [("G/b", NOW), ("G/a", Timestamp::constant(0, 1))] {
            let second = extract_secrets(key, TEXT, &[], now);
            assert!(second.has_same_text(&first.text));
            assert!(
                second
                    .secrets
                    .keys()
                    .all(|name| !first.secrets.contains_key(name))
            );
        }
    }

    proptest! {
        #[test]
        fn restores_any_text(text in r#"(password|key: |\nkey: |://|\n  |- |[ :=@#&|"'\\\[\]{}$<>/\r\n密a\u{3000}]){0,40}"#, key in "G/a[.](yml|properties)") {
            prop_assert_eq!(restore(extract_secrets(&key, &text, &[], NOW)), text);
        }
    }
}
