//! The errors of the value parsers of command-line arguments.

/// The error for a command-line argument whose value is malformed. The message does not name the argument, because the
/// argument parser puts the name in front.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum ArgumentError {
    #[error("expected NAME=VALUE")]
    Pair,
    #[error("{text:?} is neither a timestamp (2026-12-18T19:20:00Z) nor a duration (10m, 2h, 3d)")]
    Time { text: String },
    #[error("expected a date, a time and a UTC offset, such as 2026-12-26T09:30:00+08:00")]
    Timestamp,
    #[error(transparent)]
    TimeOutOfRange(#[from] jiff::Error),
    #[error("a trace ID has 32 hexadecimal digits")]
    TraceId,
    #[error("expected condition=TYPE[=STATUS], FIELD.PATH=VALUE or delete")]
    Goal,
}

/// Parses a time with a UTC offset. No zone is assumed, because the operator and the servers may be in different zones.
pub fn parse_timestamp(text: &str) -> Result<jiff::Timestamp, ArgumentError> {
    text.parse().map_err(|_| ArgumentError::Timestamp)
}
