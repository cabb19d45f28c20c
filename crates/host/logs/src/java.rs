//! Recognizes the text logs of Java programs, in which one record can have many lines.
//!
//! ```text
//! 2026-12-18T19:20:00.123+08:00 ERROR 7 --- [orders] [exec-1] c.e.Transfers : the transfer failed
//! java.lang.IllegalStateException: no funds
//!     at com.example.Transfers.send(Transfers.java:31)
//! Caused by: java.sql.SQLException: ...
//! ```
//!
//! A record starts with a time and a level, as in the usual patterns of Logback and Log4j, or with an exception that
//! nothing has caught.

use std::borrow::Cow;

use jiff::Timestamp;

use crate::line::{Level, is_trace_id};

/// The level must be among this many words at the start of a line. A date, a time and a thread's name can precede it.
const HEADER_WORDS: usize = 8;

/// The first line of a record.
pub(crate) struct Header<'t> {
    /// `None` unless the line has an offset from UTC, because the program's time zone is unknown.
    pub(crate) time: Option<Timestamp>,
    pub(crate) level: Level,
    /// The whole line, unless the line has Spring Boot's pattern.
    pub(crate) message: &'t str,
    pub(crate) trace: Option<&'t str>,
    /// The logger and the thread of Spring Boot's pattern.
    pub(crate) fields: Vec<(&'static str, &'t str)>,
}

impl<'t> Header<'t> {
    /// Reads a line that starts with a time and has a level.
    pub(crate) fn read(text: &'t str) -> Option<Self> {
        let words = || {
            text.split([' ', '[', ']', '|'])
                .filter(|word| !word.is_empty())
                .take(HEADER_WORDS)
        };
        if !words().take(2).any(has_time_of_day) {
            return None;
        }

        let mut header = Self {
            time: words().next()?.parse().ok(),
            level: words().find_map(level_of)?,
            message: text,
            trace: None,
            fields: Vec::new(),
        };
        header.split_spring_boot_pattern(text);
        Some(header)
    }

    /// The pattern is `TIME LEVEL PID --- [APPLICATION] [THREAD] CORRELATION LOGGER : MESSAGE`. The application and the
    /// correlation are optional.
    fn split_spring_boot_pattern(&mut self, text: &'t str) -> Option<()> {
        let (prefix, message) = text.split_once(" : ")?;
        let (process, context) = prefix.split_once(" --- [")?;
        process.rsplit(' ').next()?.parse::<u32>().ok()?;
        let (context, logger) = context.trim_end().rsplit_once(' ')?;

        self.message = message;
        self.trace = find_trace_id(prefix);
        self.fields.push(("logger", logger));

        let mut names = context.rsplit(['[', ']']).map(str::trim);
        let thread = names.find(|name| !name.is_empty() && find_trace_id(name).is_none())?;
        self.fields.push(("thread", thread));
        Some(())
    }
}

/// Whether `text`, which has no header, belongs to the record with `level` whose last line so far is `previous`.
pub(crate) fn continues(level: Level, previous: &str, text: &str) -> bool {
    if is_frame(text) || text.starts_with("Caused by: ") {
        return true;
    }
    if is_frame(previous) || is_uncaught(text) {
        return false;
    }

    // The message of an error or of an exception can have several lines. After a routine record, other text is more
    // likely the output of `System.out`.
    level >= Level::Warn || is_exception(text) || is_exception(previous)
}

/// Whether a line outside any record reports an exception.
pub(crate) fn is_failure(text: &str) -> bool {
    is_uncaught(text) || is_exception(text)
}

/// Removes the escape sequences that set colors, such as `ESC[31m`.
pub(crate) fn without_colors(text: &str) -> Cow<'_, str> {
    let Some((first, rest)) = text.split_once("\x1b[") else {
        return text.into();
    };

    let mut plain = first.to_owned();
    for part in rest.split("\x1b[") {
        let command = part.trim_start_matches(|char: char| char.is_ascii_digit() || char == ';');
        plain.push_str(command.strip_prefix('m').unwrap_or(part));
    }
    plain.into()
}

/// Whether the JVM itself has printed the line.
fn is_uncaught(text: &str) -> bool {
    [
        "Exception in thread \"",
        "Exception: java.lang.",
        "Terminating due to java.lang.",
    ]
    .iter()
    .any(|prefix| text.starts_with(prefix))
}

/// Whether the line starts with the qualified name of an exception, as in `java.io.IOException: closed`.
fn is_exception(text: &str) -> bool {
    let name = text.split(':').next().unwrap_or_default();
    let class = name.split('$').next().unwrap_or_default();
    let has_suffix = |suffix: &&str| name.ends_with(suffix) || class.ends_with(suffix);

    name.contains('.')
        && !name.contains(' ')
        && ["Exception", "Error", "Throwable"].iter().any(has_suffix)
}

fn is_frame(text: &str) -> bool {
    let frame = text.trim_start();
    frame.len() < text.len() && (frame.starts_with("at ") || frame.starts_with("... "))
}

/// Whether the word is a time such as `19:20:00.123`, with or without a date before the time.
fn has_time_of_day(word: &str) -> bool {
    let is_time = |bytes: &[u8]| {
        matches!(
            bytes,
            [b'0'..=b'9', b':', b'0'..=b'5', _, b':', b'0'..=b'6']
        )
    };
    word.starts_with(|first: char| first.is_ascii_digit())
        && word.as_bytes().windows(6).any(is_time)
}

fn level_of(word: &str) -> Option<Level> {
    match word {
        "TRACE" => Some(Level::Trace),
        "DEBUG" => Some(Level::Debug),
        "INFO" => Some(Level::Info),
        "WARN" | "WARNING" => Some(Level::Warn),
        "ERROR" | "FATAL" | "SEVERE" => Some(Level::Error),
        _ => None,
    }
}

fn find_trace_id(text: &str) -> Option<&str> {
    text.split(|char: char| !char.is_ascii_alphanumeric())
        .find(|word| is_trace_id(word))
}
