//! Extracts trace spans from the log lines of sampled requests.

use dujiang_types::{DcId, UnitId};
use jiff::{SignedDuration, Timestamp};
use serde::Serialize;
use serde_json::Value;

use crate::line::Line;

/// A timed operation within a trace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Span {
    /// Trace ID: 32 hexadecimal digits.
    pub trace: String,
    /// Span ID: 16 hexadecimal digits.
    pub id: String,
    /// Parent span ID; `None` for the root.
    pub parent: Option<String>,
    /// Operation name.
    pub name: String,
    /// Start time by the originating host's clock.
    pub start: Timestamp,
    /// Duration in microseconds.
    pub duration_us: u64,
    /// Originating data center.
    pub dc: DcId,
    /// Originating process.
    pub process: String,
    /// Related unit, if any.
    pub unit: Option<UnitId>,
    /// HTTP status of a server span.
    pub status: Option<u16>,
}

impl Span {
    /// Extracts the span from a line, if it has one. The line's timestamp is the span's end.
    pub fn from_line(line: &Line) -> Option<Self> {
        let text = |name: &str| {
            line.fields
                .get(name)
                .and_then(Value::as_str)
                .map(str::to_owned)
        };
        let duration_us = line.fields.get("duration_us")?.as_u64()?;
        let duration = SignedDuration::from_micros(i64::try_from(duration_us).ok()?);
        let status = line.fields.get("status").and_then(Value::as_u64);

        Some(Self {
            trace: line.trace.clone()?,
            id: text("span_id")?,
            parent: text("parent_id"),
            name: line.message.clone(),
            start: line.time.checked_sub(duration).ok()?,
            duration_us,
            dc: line.dc.clone(),
            process: line.process.clone(),
            unit: line.unit.clone(),
            status: status.and_then(|status| u16::try_from(status).ok()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{line, span};

    #[test]
    fn extracts_span_from_line() {
        let span = Span::from_line(&span()).unwrap();
        assert_eq!(
            (span.start.to_string().as_str(), span.duration_us),
            ("2026-12-18T09:59:59.9985Z", 1_500)
        );
        assert_eq!(
            (span.id.as_str(), span.parent.as_deref()),
            ("00f067aa0ba902b7", None)
        );
        assert_eq!(Span::from_line(&line("2026-12-18T10:00:00Z", "one")), None);
    }
}
