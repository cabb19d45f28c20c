//! The normalized log line and its severity.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use dujiang_types::{DcId, UnitId};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

/// How far in the future the time of a stored line may be. This allows for clocks that differ a little.
const AHEAD_MAX: SignedDuration = SignedDuration::from_mins(1);

/// The severity of a log line. Levels are ordered from `trace`, the lowest, to `error`, the highest.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// The lowest severity, for log lines that follow a program's individual steps.
    Trace,
    /// The log line gives details that help to diagnose a problem.
    Debug,
    /// The log line records an event of normal operation.
    Info,
    /// The log line reports something unusual that may need attention.
    Warn,
    /// The highest severity, for log lines that report a failure that needs attention.
    Error,
}

impl Level {
    /// All levels in ascending severity.
    pub const ALL: [Self; 5] = [
        Self::Trace,
        Self::Debug,
        Self::Info,
        Self::Warn,
        Self::Error,
    ];

    /// The log level's name in lowercase, such as `warn`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Trace => "trace",
            Self::Debug => "debug",
            Self::Info => "info",
            Self::Warn => "warn",
            Self::Error => "error",
        }
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// The error for text that is not the name of a log level. It holds the rejected text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown log level {0:?}; expected error, warn, info, debug or trace")]
pub struct LevelError(String);

impl FromStr for Level {
    type Err = LevelError;

    fn from_str(word: &str) -> Result<Self, LevelError> {
        let result = Self::ALL
            .into_iter()
            .find(|level| level.as_str().eq_ignore_ascii_case(word));
        result.ok_or_else(|| LevelError(word.to_owned()))
    }
}

/// A log line, normalized from any supported format.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Line {
    /// When the process wrote the log line. A line without its own timestamp gets the previous line's time, or the time
    /// at which it was read.
    #[schema(value_type = String, format = DateTime)]
    pub time: Timestamp,
    /// The data center in which the log line was written.
    pub dc: DcId,
    /// The unit that the log line is about, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unit: Option<UnitId>,
    /// The process that wrote the log line, such as `gateway`, `agent`, `control`, `postgres`, `etcd` or an application.
    pub process: String,
    /// The severity of the log line, from `trace` to `error`.
    pub level: Level,
    /// The human-readable text of the log line, without its structured fields.
    pub message: String,
    /// The W3C trace ID of the request to which the log line belongs, if any: 32 hexadecimal digits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trace: Option<String>,
    /// The log line's other structured fields by name, such as `status` or `pid`.
    #[serde(default)]
    #[schema(value_type = std::collections::BTreeMap<String, Value>)]
    pub fields: BTreeMap<String, Value>,
}

impl Line {
    /// Replaces a time more than a minute after `now` by `now`, and keeps the replaced time in the field `claimed_time`.
    /// A search returns the newest lines first, so lines from the future would hide all other lines.
    pub(crate) fn limit_time(&mut self, now: Timestamp) {
        if self.time > now + AHEAD_MAX {
            let claimed = std::mem::replace(&mut self.time, now).to_string();
            self.fields
                .insert("claimed_time".to_owned(), claimed.into());
        }
    }
}

/// Human-readable form without the origin: `2026-12-18T19:20:00.123Z WARN rejected status=422`.
impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:.3} {:>5} {}",
            self.time,
            self.level.as_str().to_uppercase(),
            self.message
        )?;

        let unit = self
            .unit
            .as_ref()
            .map(|unit| ("unit", Cow::from(unit.as_str())));
        let trace = self.trace.as_ref().map(|trace| ("trace", Cow::from(trace)));
        let fields = self
            .fields
            .iter()
            .map(|(name, value)| (name.as_str(), text_of(value)));

        for (name, value) in fields.chain(unit).chain(trace) {
            if value.contains(char::is_whitespace) {
                write!(f, " {name}={value:?}")?;
            } else {
                write!(f, " {name}={value}")?;
            }
        }

        Ok(())
    }
}

/// Whether `word` is a trace ID: 32 lowercase hexadecimal digits, as in a `traceparent` header.
pub(crate) fn is_trace_id(word: &str) -> bool {
    word.len() == 32
        && word
            .bytes()
            .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// Formats a field's value as text: a string without quotes, and any other value as JSON.
pub(crate) fn text_of(value: &Value) -> Cow<'_, str> {
    match value {
        Value::String(text) => text.into(),
        other => other.to_string().into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_and_display_formats() {
        let text = r#"{"time":"2026-12-18T19:20:00.5Z","dc":"chengdu-1","unit":"unit-1","process":"shop","level":"warn","message":"m","trace":"4bf92f3577b34da6a3ce929d0e0e4736","fields":{"a":1}}"#;
        let line: Line = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_string(&line).unwrap(), text);
        assert_eq!(
            line.to_string(),
            "2026-12-18T19:20:00.500Z  WARN m a=1 unit=unit-1 trace=4bf92f3577b34da6a3ce929d0e0e4736"
        );
        assert_eq!("WARN".parse(), Ok(Level::Warn));
        assert!(Level::Error > Level::Info && "fatal".parse::<Level>().is_err());
    }
}
