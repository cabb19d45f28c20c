//! Parses YAML that a person has typed, and explains each error by its cause, its line and its remedy.
//!
//! The parser's own messages describe its state, such as "simple key expected". Some mistakes are even valid YAML:
//! `run: ! grep x` loses its `!`, and `name： a` with a Chinese keyboard's colon is one long word.

mod error;
mod mistakes;
mod scalars;

use dujiang_types::wrong_type;
use serde::de::DeserializeOwned;
use serde_saphyr::budget::BudgetBreach;
use serde_saphyr::{MessageFormatter as _, UserMessageFormatter};

pub use error::Error;
pub use scalars::{Scalar, scalars};

/// The maximum number of documents in a file.
const DOCUMENTS_MAX: usize = 10_000;

/// Parts of the parser's messages, each with a message that names the usual cause.
const REMEDIES: [(&str, &str); 8] = [
    (
        "duplicate mapping key",
        "the key occurs twice; remove one of the two, or check the indentation",
    ),
    (
        "only single YAML document",
        "the file has several documents; remove the line `---` between them",
    ),
    (
        "simple key expected",
        "the line lacks a colon and a space after its key",
    ),
    (
        "mapping values are not allowed",
        "a key cannot stand here; check the indentation, or put a value with `: ` in quotes",
    ),
    (
        "tabs disallowed",
        "the line is indented with a tab; indent with spaces",
    ),
    (
        "unknown escape",
        "a backslash in double quotes begins an escape; put a path or a pattern in single quotes",
    ),
    (
        "unexpected character",
        "a value cannot begin with this character; put the value in quotes",
    ),
    (
        "reference to unknown value",
        "a value that begins with `*` must name an anchor; put the value in quotes",
    ),
];

/// The parser's options for every file.
fn options(has_strict_booleans: bool) -> serde_saphyr::Options {
    serde_saphyr::options! {
        strict_booleans: has_strict_booleans,
        // Templates and editors write `port: "8080"`.
        coerce_quoted_scalars: true,
        // One anchor may serve any number of aliases, as in a mapping's rules. The limit on nodes bounds their expansion.
        budget: serde_saphyr::budget! {
            max_documents: DOCUMENTS_MAX,
            max_nodes: 250_000,
            max_depth: 64,
            enforce_alias_anchor_ratio: false,
        },
    }
}

/// Parses a file with one document in a format of Dujiang's own, such as `dujiang.yaml`.
pub fn parse<T: DeserializeOwned>(text: &str) -> Result<T, Error> {
    without_mistakes(text, parse_foreign(text)?)
}

/// Parses a file of resources, which has up to 10,000 documents. Only `true` and `false` are booleans.
pub fn parse_resources<T: DeserializeOwned>(text: &str) -> Result<Vec<T>, Error> {
    let documents = serde_saphyr::from_multiple_with_options(text, options(true))
        .map_err(|error| explain(text, &error))?;
    without_mistakes(text, documents)
}

/// Parses one document that must be accepted whenever it is valid YAML, such as a file of another program.
pub fn parse_foreign<T: DeserializeOwned>(text: &str) -> Result<T, Error> {
    serde_saphyr::from_str_with_options(text, options(false)).map_err(|error| explain(text, &error))
}

/// Does what [`parse_foreign`] does, for a file with any number of documents.
pub fn parse_foreign_documents<T: DeserializeOwned>(text: &str) -> Result<Vec<T>, Error> {
    serde_saphyr::from_multiple_with_options(text, options(false))
        .map_err(|error| explain(text, &error))
}

/// Refuses a text that the parser has accepted but misunderstood.
fn without_mistakes<T>(text: &str, value: T) -> Result<T, Error> {
    mistakes::in_valid_part(text).next().map_or(Ok(value), Err)
}

/// Explains an error of the parser for `text`.
fn explain(text: &str, error: &serde_saphyr::Error) -> Error {
    let mut error = error.without_snippet();
    let characters = error.location().map_or(0, |place| place.span().offset());
    let offset = text
        .char_indices()
        .nth(usize::try_from(characters).unwrap_or(usize::MAX))
        .map_or(text.len(), |(offset, _)| offset);

    while let serde_saphyr::Error::AliasError { error: cause, .. } = error {
        error = cause.without_snippet();
    }
    let message = match error {
        serde_saphyr::Error::Budget { breach, .. } => {
            return Error::at(text, offset, exceeded_limit(breach));
        }
        _ if text[offset..].starts_with("```") => {
            "the line is a fence of Markdown; remove the line".to_owned()
        }
        serde_saphyr::Error::NullIntoString { .. } => missing_value(text, offset),
        _ => with_remedy(&UserMessageFormatter.format_message(error)),
    };
    mistakes::near(text, offset).unwrap_or_else(|| Error::at(text, offset, message))
}

/// Rewrites a message of the parser, if its usual cause is known.
fn with_remedy(message: &str) -> String {
    let expected = message
        .strip_prefix("expected ")
        .or(message.strip_prefix("invalid "));
    if let Some(remedy) = expected.and_then(wrong_type::remedy) {
        return format!("the value does not fit here; {remedy}");
    }

    let known = REMEDIES.iter().find(|(part, _)| message.contains(part));
    wrong_type::explain(message)
        .unwrap_or_else(|| known.map_or(message, |(_, better)| *better).to_owned())
}

fn exceeded_limit(breach: &BudgetBreach) -> String {
    match breach {
        BudgetBreach::Documents { documents } => {
            let limit = documents - 1;
            format!("the file has more than {limit} documents; split the file")
        }
        BudgetBreach::Depth { .. } => {
            "the file is nested more than 64 levels deep; check its indentation and brackets"
                .to_owned()
        }
        _ => "the file has more than 250,000 keys and values, or too many aliases; split the file"
            .to_owned(),
    }
}

fn missing_value(text: &str, offset: usize) -> String {
    let start = text[..offset].rfind('\n').map_or(0, |end| end + 1);
    let line = text[start..].lines().next().unwrap_or_default().trim();
    let name = line.split(':').next().unwrap_or_default();
    format!("`{name}` lacks a value; write a value, or \"\" for an empty text")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde_json::Value;

    use super::*;

    type Sections = BTreeMap<String, BTreeMap<String, String>>;

    #[test]
    fn reads_quoted_numbers_and_booleans() {
        let values: (u16, bool) = parse("- \"8080\"\n- 'true'\n").unwrap();
        assert_eq!(values, (8080, true));
    }

    #[test]
    fn names_the_cause_and_the_line() {
        for (text, line, cause) in [
            ("env:\n  A: 甲\n  EMPTY:\n  B: b\n", 3, "`EMPTY` lacks"),
            ("env:\n  A: a\n  EMPTY:\n", 3, "`EMPTY` lacks"),
            ("env:\n  A: !N\n\n  B: b\n", 2, "`!N`"),
            ("env: {A: !N , B: b}\n", 1, "`!N`"),
            ("env:\n  A: ! grep x\n", 2, "`!`"),
            ("env:\n  A: !secret x\n", 2, "`!s`"),
            ("env:\n  A: “8080”\n", 2, "curly quotes"),
            ("env: {A: a，b}\n", 1, "full-width comma"),
            ("env:\n  A: a\n  B:b\n  C: c\n", 3, "lacks a colon"),
            ("env:\n  A: a: b\n", 2, "in quotes"),
            ("env:\n\tA: a\n", 2, "with spaces"),
            ("env:\n  A: \"C:\\dir\"\n", 2, "single quotes"),
            ("env:\n  A: @a\n", 2, "in quotes"),
            ("env:\n  A: *.a\n", 2, "`*`"),
            ("env:\n  A: {NAME}\n", 2, "write a text in quotes"),
            ("env: [a]\n", 1, "write keys"),
            ("env:\n  A: a\n  A: b\n", 3, "occurs twice"),
            ("```yaml\nenv: {}\n```\n", 1, "Markdown"),
            (
                "env:\n  A: a\n  timing： patient\n  B: b\n",
                3,
                "full-width colon",
            ),
            (
                "env:\n  A: a\n  B：b\n\n# c\n\n  C: c\n",
                3,
                "full-width colon",
            ),
            ("env:\n  A：a\n", 2, "full-width colon"),
            ("env:\n  A:\u{3000}a\n", 2, "U+3000"),
            ("env:\n\u{3000}A: a\n  B: b\n", 2, "U+3000"),
            ("env:\n  \u{3000}A: a\n", 2, "U+3000"),
            ("env:\n\u{a0}\u{a0}A: a\n", 2, "U+00A0"),
            ("env:\n  A: a\n\u{3000}\n  B: b\n", 3, "U+3000"),
        ] {
            for text in [text.to_owned(), text.replace('\n', "\r\n")] {
                let error = parse::<Sections>(&text).unwrap_err();
                assert!(error.message.contains(cause), "{text:?}: {error}");
                assert_eq!(error.line, line, "{text:?}: {error}");
            }
        }
    }

    #[test]
    fn says_what_to_write_for_a_wrong_type() {
        for (error, remedy) in [
            (parse::<u16>("two").unwrap_err(), "from 0 to 65535"),
            (parse::<u16>("70000").unwrap_err(), "from 0 to 65535"),
            (parse::<f64>("1,5").unwrap_err(), "write a number"),
            (parse::<bool>("maybe").unwrap_err(), "true or false"),
            (parse::<Vec<u8>>("a: 1").unwrap_err(), "write a list"),
        ] {
            assert!(error.message.contains(remedy), "{error}");
        }
    }

    #[test]
    fn leaves_values_and_comments_alone() {
        let text = "# 注意：!x\nenv:\n  A: 备注：甲\u{3000}乙!\n  B: '!N'\n  C: |\n    Note：a\n    \u{3000}b: c\n  D: !!str 1\n  E: “三农”\n  F: a，b\n";
        let sections: Sections = parse(text).unwrap();
        let values: Vec<&String> = sections["env"].values().collect();
        assert_eq!(
            values,
            [
                "备注：甲\u{3000}乙!",
                "!N",
                "Note：a\n\u{3000}b: c\n",
                "1",
                "“三农”",
                "a，b"
            ]
        );
    }

    #[test]
    fn expands_many_aliases_within_the_limit_on_nodes() {
        let rules = format!("- &rule [a]\n{}", "- *rule\n".repeat(1000));
        assert_eq!(parse::<Vec<Value>>(&rules).unwrap().len(), 1001);
        assert!(parse_foreign::<Value>(&rules).is_ok());
        assert!(parse_foreign_documents::<Value>(&rules).is_ok());

        let large = format!("- &rule [{}]\n", "a, ".repeat(1000));
        assert!(parse::<Value>(&(large + &"- *rule\n".repeat(2000))).is_err());
    }

    #[test]
    fn states_its_limits() {
        let documents = |count| parse_resources::<Value>(&"---\na: 1\n".repeat(count));
        assert_eq!(documents(DOCUMENTS_MAX).unwrap().len(), DOCUMENTS_MAX);

        let nested = "[".repeat(65) + &"]".repeat(65);
        for (error, limit) in [
            (documents(DOCUMENTS_MAX + 1).unwrap_err(), "10000 documents"),
            (parse::<Value>(&nested).unwrap_err(), "64 levels"),
        ] {
            assert!(error.message.contains(limit), "{error}");
        }
    }
}
