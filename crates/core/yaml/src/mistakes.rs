//! Recognizes the characters that a Chinese keyboard or a pasted web page puts into YAML, and an unquoted `!`.

use std::ops::Range;

use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle};

use crate::error::Error;

/// Spaces that look like indentation, but are letters to YAML: the ideographic space and the no-break space.
const FALSE_SPACES: [char; 2] = ['\u{3000}', '\u{a0}'];
const FULL_WIDTH_COLON: char = '：';
const FULL_WIDTH_COMMA: char = '，';
const COLON_MESSAGE: &str =
    "the key ends in a full-width colon `：`; type `:` and a space, or put a text in quotes";
const CURLY_QUOTES: [char; 4] = ['“', '”', '‘', '’'];

/// The mistakes in the part of `text` that precedes its first syntax error.
pub(crate) fn in_valid_part(text: &str) -> impl Iterator<Item = Error> {
    // For each open collection, whether it is written in brackets.
    let mut inline = Vec::new();
    let events = Parser::new_from_str(text).map_while(Result::ok);
    events.filter_map(move |(event, span)| {
        let start = span.byte_range()?.start;
        if event
            .tag()
            .is_some_and(|tag| !tag.handle().starts_with("tag:"))
        {
            return Some(unquoted_tag(text, span.tag_span()?.byte_range()?));
        }

        match event {
            Event::SequenceStart { .. } | Event::MappingStart { .. } => {
                let is_inline = text.get(start..)?.starts_with(['[', '{']);
                inline.push(is_inline || inline.last() == Some(&true));
                None
            }
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => {
                inline.pop();
                None
            }
            Event::Scalar {
                value,
                style: ScalarStyle::Plain { .. },
                ..
            } if !value.is_ascii() => {
                let before = text[..start].trim_end_matches([' ', '-']);
                let starts_line = before.is_empty() || before.ends_with('\n');
                let in_key = starts_line.then(|| in_line(text, before.len()));
                in_key.flatten().or_else(|| {
                    let message = in_value(&value, inline.last() == Some(&true))?;
                    Some(Error::at(text, start, message))
                })
            }
            _ => None,
        }
    })
}

/// The mistake in a value without quotes. Only a value that is otherwise ASCII counts, because Chinese text rightly has
/// such punctuation. `is_inline` is true within `[...]` or `{...}`.
fn in_value(value: &str, is_inline: bool) -> Option<&'static str> {
    let inner = value
        .strip_prefix(CURLY_QUOTES)
        .and_then(|rest| rest.strip_suffix(CURLY_QUOTES));
    if inner.is_some_and(str::is_ascii) {
        return Some(
            "the value has curly quotes, which would become a part of it; type straight quotes",
        );
    }

    (is_inline && value.split(FULL_WIDTH_COMMA).all(str::is_ascii))
        .then_some("a full-width comma `，` separates nothing; type `,`, or put the text in quotes")
}

/// The mistake that has caused the parser's error at `offset`, if there is one. The parser often notices a mistake only
/// in the next line that has content. A false indentation also leaves the key in the line before it without a value.
pub(crate) fn near(text: &str, offset: usize) -> Option<Error> {
    let own = text[..offset].rfind('\n').map_or(0, |end| end + 1);
    let own_and_next = text[own..].split_inclusive('\n').take(2);
    let end = own + own_and_next.map(str::len).sum::<usize>();

    let mut previous = own;
    for line in text[..own].split_inclusive('\n').rev() {
        previous -= line.len();
        if !line.trim_ascii().is_empty() && !line.trim_ascii().starts_with('#') {
            break;
        }
    }

    let is_near = |mistake: &Error| (previous..end).contains(&mistake.offset);
    in_line(text, previous)
        .or_else(|| in_line(text, own))
        .or_else(|| in_braces(text, own))
        .or_else(|| in_valid_part(text).next().filter(is_near))
}

/// The mistake in the indentation or after the key of the line that begins at the byte `start`.
fn in_line(text: &str, start: usize) -> Option<Error> {
    let line = text[start..].lines().next()?;
    let content = line.trim_start_matches([' ', '-']);
    let after_key = after_key(content);
    let at = |rest: &str, message: String| {
        Some(Error::at(text, start + line.len() - rest.len(), message))
    };

    let after_key = after_key.trim_start_matches(' ');
    if after_key.starts_with(FULL_WIDTH_COLON) {
        return at(after_key, COLON_MESSAGE.to_owned());
    }

    let rest = after_key.strip_prefix(':').unwrap_or(content);
    let space = rest
        .chars()
        .next()
        .filter(|first| FALSE_SPACES.contains(first))?;
    let code = format!("U+{:04X}", u32::from(space));
    at(
        rest,
        format!(
            "the line has a full-width or no-break space ({code}); replace it by ordinary spaces"
        ),
    )
}

/// The full-width colon after a key within `{...}`, in the line that begins at the byte `start`.
fn in_braces(text: &str, start: usize) -> Option<Error> {
    let (_, entries) = text[start..].lines().next()?.split_once('{')?;
    let mut entries = entries.split([',', '{']);
    entries
        .any(|entry| after_key(entry.trim_start()).starts_with(FULL_WIDTH_COLON))
        .then(|| Error::at(text, start, COLON_MESSAGE))
}

/// The rest of a line after its key. A key is a name, a text in quotes, or a mapping's template such as `${STATE}`.
fn after_key(content: &str) -> &str {
    let enclosed = [("\"", '"'), ("'", '\''), ("${", '}')]
        .into_iter()
        .find_map(|(start, end)| content.strip_prefix(start)?.split_once(end));
    match enclosed {
        Some((_, rest)) => rest,
        None => content.trim_start_matches(|symbol: char| {
            symbol.is_ascii_alphanumeric() || "_-./".contains(symbol)
        }),
    }
}

/// The mistake of a value that begins with `!`. YAML takes its first word for a tag.
fn unquoted_tag(text: &str, tag: Range<usize>) -> Error {
    let offset = tag.start;
    // The rest of the word could be a password.
    let shown: String = text[tag].chars().take(2).collect();
    let message = format!(
        "the value begins with `{shown}`, which YAML reads as a tag; put the value in quotes"
    );
    Error::at(text, offset, message)
}
