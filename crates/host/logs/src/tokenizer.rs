//! Tokenizer shared by the index, search and live tail.

use std::borrow::Cow;

use crate::line::{Line, text_of};

/// The maximum number of characters in a searchable word. A longer word is truncated.
const WORD_CHARS_MAX: usize = 64;
/// The maximum number of words of one log line that are indexed for search. The full line is still stored.
const LINE_WORDS_MAX: usize = 4_096;

/// Appends the lowercase alphanumeric runs of `text`. Each CJK character is a token, so CJK words are
/// searched as phrases.
pub(crate) fn tokenize_into(text: &str, words: &mut Vec<String>) {
    let mut word = String::new();
    let mut length = 0;
    for char in text.chars() {
        if is_ideograph(char) {
            flush(&mut word, &mut length, words);
            words.push(char.to_string());
        } else if !char.is_alphanumeric() {
            flush(&mut word, &mut length, words);
        } else if length < WORD_CHARS_MAX {
            word.extend(char.to_lowercase());
            length += 1;
        }
        if words.len() >= LINE_WORDS_MAX {
            return;
        }
    }

    flush(&mut word, &mut length, words);
}

fn flush(word: &mut String, length: &mut usize, words: &mut Vec<String>) {
    if !word.is_empty() {
        words.push(std::mem::take(word));
    }
    *length = 0;
}

fn is_ideograph(char: char) -> bool {
    matches!(char, '\u{2e80}'..='\u{9fff}' | '\u{f900}'..='\u{faff}' | '\u{20000}'..='\u{3ffff}')
        && char.is_alphanumeric()
}

pub(crate) fn tokenize(text: &str) -> Vec<String> {
    let mut words = Vec::new();
    tokenize_into(text, &mut words);
    words
}

/// Tokenizes the message, the trace ID, and each field's name and value, in that order.
pub(crate) fn tokenize_line(line: &Line) -> Vec<String> {
    let mut words = tokenize(&line.message);
    if let Some(trace) = &line.trace {
        tokenize_into(trace, &mut words);
    }

    for (name, value) in &line.fields {
        tokenize_into(name, &mut words);
        tokenize_into(&text_of(value), &mut words);
    }

    words.truncate(LINE_WORDS_MAX);
    words
}

/// An attribute indexed as a `name=value` token, which ordinary text cannot produce.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Label {
    Dc,
    Unit,
    Process,
    Level,
}

impl Label {
    pub(crate) const ALL: [Self; 4] = [Self::Dc, Self::Unit, Self::Process, Self::Level];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Dc => "dc",
            Self::Unit => "unit",
            Self::Process => "process",
            Self::Level => "level",
        }
    }

    pub(crate) fn value(self, line: &Line) -> Option<&str> {
        match self {
            Self::Dc => Some(line.dc.as_str()),
            Self::Unit => line.unit.as_ref().map(AsRef::as_ref),
            Self::Process => Some(&line.process),
            Self::Level => Some(line.level.as_str()),
        }
    }

    /// The token under which the search index stores this label with `value`: `NAME=VALUE`, with the value in lower
    /// case and every character other than a letter or digit replaced by `_`.
    pub(crate) fn token(self, value: &str) -> String {
        let plain = |char: char| if char.is_alphanumeric() { char } else { '_' };
        let value: String = value
            .chars()
            .map(plain)
            .flat_map(char::to_lowercase)
            .collect();
        format!("{}={value}", self.name())
    }
}

/// The text that the full-text index stores for a log line: the line's words, followed by its labels as `name=value`
/// tokens.
pub(crate) fn indexed(line: &Line) -> String {
    let labels = Label::ALL
        .into_iter()
        .filter_map(|label| Some(label.token(label.value(line)?)));
    let words: Vec<String> = tokenize_line(line).into_iter().chain(labels).collect();
    words.join(" ")
}

pub(crate) fn contains_phrase(words: &[String], phrase: &[String]) -> bool {
    phrase.is_empty() || words.windows(phrase.len()).any(|window| window == phrase)
}

/// Converts text to lower case, so that a log search can compare values without regard to case.
pub(crate) fn folded(text: &str) -> Cow<'_, str> {
    if text.chars().any(char::is_uppercase) {
        text.to_lowercase().into()
    } else {
        text.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_words() {
        let cases: [(&str, &[&str]); 7] = [
            (
                "Payment refused: unit-1",
                &["payment", "refused", "unit", "1"],
            ),
            ("127.0.11.1:5401", &["127", "0", "11", "1", "5401"]),
            ("took_us=15", &["took", "us", "15"]),
            ("转账失败 id7", &["转", "账", "失", "败", "id7"]),
            ("转账，失败", &["转", "账", "失", "败"]),
            ("Ünïtes", &["ünïtes"]),
            (" -- ", &[]),
        ];

        for (text, words) in cases {
            assert_eq!(tokenize(text), words, "{text}");
        }

        assert_eq!(tokenize(&"x".repeat(1000))[0].len(), WORD_CHARS_MAX);
        assert_eq!(tokenize(&"x ".repeat(10_000)).len(), LINE_WORDS_MAX);
    }
}
