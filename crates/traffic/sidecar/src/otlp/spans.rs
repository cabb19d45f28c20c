//! Converts an OTLP span to the JSON log line from which the collector reads a span.

use data_encoding::HEXLOWER;
use jiff::Timestamp;
use opentelemetry_proto::tonic::trace::v1::Span;
use opentelemetry_proto::tonic::trace::v1::span::SpanKind;
use opentelemetry_proto::tonic::trace::v1::status::StatusCode;
use serde_json::json;

use super::attributes::{self, ATTRIBUTES_MAX, NAME_BYTES_MAX};
use super::request::DropReason;
use super::statements::{without_literals, without_values};

const VALUE_BYTES_MAX: usize = 2 << 10;
/// Kubernetes' container runtimes split longer lines.
const LINE_BYTES_MAX: usize = 16 << 10;
/// The attributes that are not stored. Query strings and connection strings often contain credentials, and a stack
/// trace belongs in the program's log.
const OMITTED: [&str; 6] = [
    "db.connection_string",
    "exception.stacktrace",
    "http.target",
    "http.url",
    "url.full",
    "url.query",
];
/// The starts of the names of further attributes that are not stored, because they have the values of a statement.
const OMITTED_PREFIXES: [&str; 9] = [
    "db.elasticsearch.path_parts",
    "db.mysql.values",
    "db.operation.parameter",
    "db.postgresql.values",
    "db.query.parameter",
    "db.sql.parameter",
    "db.statement.",
    "graphql.variables",
    "pgx.query.parameter",
];
/// The attributes that are stored without their values.
const STATEMENTS: [&str; 3] = ["db.query.text", "db.statement", "graphql.document"];

/// Formats a span as one line without a line break. The line's time is the end of the span.
pub(super) fn log_line(span: &Span) -> Result<String, DropReason> {
    let end = Timestamp::from_nanosecond(span.end_time_unix_nano.into())
        .map_err(|_| DropReason::Invalid)?;
    let duration_ns = span
        .end_time_unix_nano
        .checked_sub(span.start_time_unix_nano)
        .ok_or(DropReason::Invalid)?;
    let kind = match span.kind() {
        SpanKind::Server => "server",
        SpanKind::Client => "client",
        SpanKind::Producer => "producer",
        SpanKind::Consumer => "consumer",
        SpanKind::Internal | SpanKind::Unspecified => "internal",
    };

    let system = attributes::find(&span.attributes, "db.system.name")
        .or_else(|| attributes::find(&span.attributes, "db.system"))
        .unwrap_or_default();
    let mut line = json!({
        "timestamp": end.to_string(),
        "level": "DEBUG",
        "message": truncated(&name_without_values(span, &system), NAME_BYTES_MAX),
        "trace": hexadecimal_id(&span.trace_id, 16).ok_or(DropReason::Invalid)?,
        "span_id": hexadecimal_id(&span.span_id, 8).ok_or(DropReason::Invalid)?,
        "parent_id": hexadecimal_id(&span.parent_span_id, 8),
        "duration_us": duration_ns / 1_000,
        "span_kind": kind,
    });
    if let Some(status) = &span.status
        && status.code() == StatusCode::Error
    {
        line["span_status"] = "error".into();
        if !status.message.is_empty() {
            line["otel.status_description"] = truncated(&status.message, VALUE_BYTES_MAX).into();
        }
    }

    let exception = span.events.iter().find(|event| event.name == "exception");
    let stored = exception
        .into_iter()
        .flat_map(|event| &event.attributes)
        .chain(&span.attributes)
        .filter(|attribute| !is_omitted(&attribute.key))
        .filter_map(|attribute| Some((field_name(&attribute.key), attributes::text(attribute)?)));
    for (name, mut value) in stored.take(ATTRIBUTES_MAX) {
        if STATEMENTS.contains(&name.as_str()) {
            value = without_values(&value, &system);
        }
        line[name] = truncated(&value, VALUE_BYTES_MAX).into();
    }

    Some(line.to_string())
        .filter(|line| line.len() < LINE_BYTES_MAX)
        .ok_or(DropReason::TooLarge)
}

fn is_omitted(key: &str) -> bool {
    OMITTED.contains(&key) || OMITTED_PREFIXES.iter().any(|start| key.starts_with(start))
}

/// Some libraries name a span after its statement, or after the start of its statement.
fn name_without_values(span: &Span, system: &str) -> String {
    let statement = STATEMENTS
        .iter()
        .find_map(|key| attributes::find(&span.attributes, key));

    match statement {
        None => span.name.clone(),
        Some(statement) if statement.starts_with(&span.name) => without_values(&span.name, system),
        Some(_) => without_literals(&span.name, system),
    }
}

/// The name of an attribute's field. A dot distinguishes attributes from the line's own fields, such as `trace`.
fn field_name(key: &str) -> String {
    let key = truncated(key, NAME_BYTES_MAX);
    if key.contains('.') {
        key
    } else {
        format!("attribute.{key}")
    }
}

/// `None` if the ID has another length than `bytes` or is all zeros, which W3C Trace Context forbids.
fn hexadecimal_id(id: &[u8], bytes: usize) -> Option<String> {
    (id.len() == bytes && id.iter().any(|byte| *byte != 0)).then(|| HEXLOWER.encode(id))
}

fn truncated(text: &str, bytes: usize) -> String {
    if text.len() <= bytes {
        return text.to_owned();
    }
    format!("{}…", &text[..text.floor_char_boundary(bytes)])
}

#[cfg(test)]
mod tests {
    use opentelemetry_proto::tonic::common::v1::any_value::Value;
    use opentelemetry_proto::tonic::common::v1::{AnyValue, KeyValue};

    use super::*;

    #[test]
    fn line_has_no_value_of_a_statement() {
        for (name, key, value) in [
            ("query SELECT 'Lei'", "db.statement", "SELECT 'Lei'"),
            ("GET Lei", "db.query.text", "GET Lei"),
            ("SELECT", "db.query.parameter.0", "Lei"),
        ] {
            let mut span = Span {
                name: name.to_owned(),
                trace_id: vec![1; 16],
                span_id: vec![1; 8],
                attributes: vec![KeyValue::default()],
                ..Span::default()
            };
            span.attributes[0].key.push_str(key);
            span.attributes[0].value = Some(AnyValue {
                value: Some(Value::StringValue(value.to_owned())),
            });

            assert!(
                log_line(&span).is_ok_and(|line| !line.contains("Lei")),
                "{name}"
            );
        }
    }
}
