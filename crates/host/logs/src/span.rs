//! Extracts trace spans from the log lines of sampled requests.

use std::collections::BTreeMap;

use dujiang_types::{DcId, UnitId};
use jiff::{SignedDuration, Timestamp};
use serde::Serialize;
use serde_json::Value;

use crate::line::{Line, text_of};

/// A timed operation within a trace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Span {
    /// The ID of the trace, that is of the whole request, to which this span belongs: 32 hexadecimal digits.
    pub trace: String,
    /// The ID that identifies this span within its trace: 16 hexadecimal digits.
    pub id: String,
    /// The ID of the span within which this span's operation ran. `None` for the root span of a trace.
    pub parent: Option<String>,
    /// The name of the operation that the span measures, taken from its log line's message.
    pub name: String,
    /// Start time by the originating host's clock.
    pub start: Timestamp,
    /// How long the span's operation took, in microseconds.
    pub duration_us: u64,
    /// The data center in which the span's operation ran.
    pub dc: DcId,
    /// The process that logged the span, such as `gateway` or an application's name.
    pub process: String,
    /// The unit that the span's operation concerned, if any.
    pub unit: Option<UnitId>,
    /// The HTTP status of the response, if the span measures the handling of an HTTP request.
    pub status: Option<u16>,
    /// OpenTelemetry's kind of the span: `server`, `client`, `producer`, `consumer` or `internal`.
    pub kind: String,
    /// Whether the operation has failed.
    pub error: bool,
    /// The span's OpenTelemetry attributes, such as `db.query.text`. They are the line's fields with a dot in their name.
    pub attributes: BTreeMap<String, String>,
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
        let default_kind = status.map_or("internal", |_| "server");
        let attributes = line.fields.iter().filter(|(name, _)| name.contains('.'));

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
            kind: text("span_kind").unwrap_or_else(|| default_kind.to_owned()),
            error: status >= Some(500) || text("span_status").as_deref() == Some("error"),
            attributes: attributes
                .map(|(name, value)| (name.clone(), text_of(value).into_owned()))
                .collect(),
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
