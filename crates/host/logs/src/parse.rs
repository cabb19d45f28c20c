//! Parses log files: JSON lines (platform processes, access logs, etcd, Logstash and ECS), the text formats of
//! PostgreSQL and of Java programs, and plain text.

use std::borrow::Cow;

use dujiang_types::scope::{name_of, sibling_id};
use dujiang_types::{DcId, UnitId};
use jiff::Timestamp;
use serde_json::{Map, Value};

use crate::java::{self, Header};
use crate::line::{Level, Line, is_trace_id};

/// The maximum length of a log line. A longer line is truncated.
const LINE_BYTES_MAX: usize = 64 << 10;
/// The prefix of the names of PostgreSQL's log files, which are named `postgres-UNIT`. It is also the process name of
/// their lines.
const POSTGRES: &str = "postgres";

/// The source of a log, derived from its file name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Origin {
    dc: DcId,
    process: String,
    unit: Option<UnitId>,
    /// The name of the application instance that wrote the log, such as `shop-0`. Each line gets it as the field
    /// `instance`.
    instance: Option<String>,
}

impl Origin {
    /// Derives a log's origin from its file name without the extension. For example, `postgres-unit-1` is the database
    /// of `unit-1`, and `shop-0` is the first instance of the application `shop`.
    pub(crate) fn new(dc: &DcId, name: &str) -> Self {
        let unit = name
            .strip_prefix(POSTGRES)
            .and_then(|rest| UnitId::new(rest.strip_prefix('-')?).ok());
        let numbered = name
            .rsplit_once('-')
            .filter(|(_, number)| number.bytes().all(|byte| byte.is_ascii_digit()));
        let (process, instance) = match (&unit, numbered) {
            (Some(_), _) => (POSTGRES, None),
            (None, Some((program, _))) => (program, Some(name.to_owned())),
            (None, None) => (name, None),
        };

        Self {
            dc: dc.clone(),
            process: process.to_owned(),
            unit,
            instance,
        }
    }

    /// Whether the process may attribute a line to `unit`. A tenant's application may name only the units of its own environment.
    ///
    /// The ids of the platform's processes and of the built-in environment's applications have no scope tag.
    fn may_name(&self, unit: &UnitId) -> bool {
        let has_tag = name_of(&self.process) != self.process;
        !has_tag || sibling_id(&self.process, name_of(unit.as_str())) == unit.as_str()
    }

    fn line(&self, time: Timestamp, level: Level, message: String) -> Line {
        Line {
            time,
            dc: self.dc.clone(),
            unit: self.unit.clone(),
            process: self.process.clone(),
            level,
            message,
            trace: None,
            fields: self
                .instance
                .iter()
                .map(|name| ("instance".to_owned(), name.clone().into()))
                .collect(),
        }
    }
}

/// Parses the text of a log file, which may be JSON lines, PostgreSQL's format or plain text. A line without a
/// timestamp gets the previous line's time, or `now` if it is the first line.
pub(crate) fn read(origin: &Origin, text: &str, now: Timestamp) -> Vec<Line> {
    let mut lines: Vec<Line> = Vec::new();
    // The index of the Java record that the next line may continue, and that record's last line. A JSON line does not end
    // the record, because the sidecar can write a span at any moment.
    let mut open: Option<(usize, &str)> = None;
    let is_application = origin.instance.is_some();

    for whole in text.lines().filter(|text| !text.trim().is_empty()) {
        let text = truncate(whole);
        if let Some(line) = json(origin, text).or_else(|| oversized_json(origin, whole)) {
            lines.push(line);
        } else if let Some(entry) = Postgres::read(text) {
            entry.add_to(&mut lines, origin);
        } else if is_application && let Some(line) = java_record(origin, text, now) {
            open = Some((lines.len(), text));
            lines.push(line);
        } else if let Some((index, previous)) = open
            && (text.starts_with('\t') || java::continues(lines[index].level, previous, text))
            && append(&mut lines[index], text)
        {
            open = Some((index, text));
        } else if open.is_none()
            && let Some(rest) = text.strip_prefix('\t')
            && let Some(last) = lines.last_mut()
        {
            // Continuation line of a PostgreSQL message.
            append(last, rest);
        } else {
            let time = lines.last().map_or(now, |last| last.time);
            let is_java_failure = is_application && java::is_failure(text);
            let level = if is_java_failure || text.contains(" panicked at ") {
                Level::Error
            } else {
                Level::Info
            };

            open = is_java_failure.then_some((lines.len(), text));
            lines.push(origin.line(time, level, text.to_owned()));
        }
    }

    lines
}

/// Adds a line of text to a record's message. Returns false if the message would become too long.
fn append(line: &mut Line, text: &str) -> bool {
    let fits = line.message.len() + text.len() < LINE_BYTES_MAX;
    if fits {
        line.message.push('\n');
        line.message.push_str(text);
    }
    fits
}

/// Reads the first line of a Java program's record.
fn java_record(origin: &Origin, text: &str, now: Timestamp) -> Option<Line> {
    let text = java::without_colors(text);
    let header = Header::read(&text)?;

    let mut line = origin.line(
        header.time.unwrap_or(now),
        header.level,
        header.message.to_owned(),
    );
    line.trace = header.trace.map(str::to_owned);
    for (name, value) in header.fields {
        line.fields.insert(name.to_owned(), value.into());
    }
    Some(line)
}

/// Reads an application's JSON line that is too long to store, usually because of a stack trace. Keeps the time, the
/// level, the trace ID and the beginning of the message.
fn oversized_json(origin: &Origin, text: &str) -> Option<Line> {
    if origin.instance.is_none() || !(LINE_BYTES_MAX..=4 * LINE_BYTES_MAX).contains(&text.len()) {
        return None;
    }

    let whole = json(origin, text)?;
    let mut line = origin.line(whole.time, whole.level, truncate(&whole.message).to_owned());
    line.trace = whole.trace.filter(|trace| is_trace_id(trace));
    Some(line)
}

/// Formats a JSON log line for humans. Other text is returned unchanged.
pub fn readable(text: &str) -> Cow<'_, str> {
    let nowhere = DcId::new("nowhere").expect("a valid name");
    json(&Origin::new(&nowhere, ""), text)
        .map_or(Cow::Borrowed(text), |line| line.to_string().into())
}

fn truncate(text: &str) -> &str {
    let mut end = text.len().min(LINE_BYTES_MAX);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    &text[..end]
}

/// Converts a severity name from a log, such as a name that PostgreSQL or etcd uses, to a log level. An unknown name
/// counts as `info`.
fn level_of(word: &str) -> Level {
    match word {
        "DETAIL" | "HINT" | "LOG" | "NOTICE" => Level::Info,
        "WARNING" | "warning" => Level::Warn,
        "FATAL" | "PANIC" | "fatal" | "panic" | "dpanic" => Level::Error,
        _ if word.starts_with("DEBUG") => Level::Debug,
        _ => word.parse().unwrap_or(Level::Info),
    }
}

fn json(origin: &Origin, text: &str) -> Option<Line> {
    let mut fields: Map<String, Value> = text
        .starts_with('{')
        .then(|| serde_json::from_str(text).ok())??;

    // Merge the fields of the enclosing tracing span.
    if let Some(Value::Object(span)) = fields.remove("span") {
        for (name, value) in span.into_iter().filter(|(name, _)| name != "name") {
            fields.entry(name).or_insert(value);
        }
    }

    // The Elastic Common Schema allows both `"log.level"` and `"log": {"level"}`.
    if fields.contains_key("@timestamp") {
        for group in ["log", "error", "trace"] {
            if let Some(Value::Object(members)) = fields.get_mut(group) {
                let members = std::mem::take(members).into_iter();
                fields.remove(group);
                fields.extend(members.map(|(name, value)| (format!("{group}.{name}"), value)));
            }
        }
    }

    let mut take = |names: &[&str]| {
        let name = names
            .iter()
            .find(|name| fields.get(**name).is_some_and(Value::is_string))?;
        fields
            .remove(*name)
            .and_then(|value| value.as_str().map(str::to_owned))
    };
    let time = take(&["timestamp", "at", "ts", "@timestamp"])?
        .parse()
        .ok()?;
    let level = take(&["level", "log.level"]).map(|level| level_of(&level));
    let message = take(&["message", "msg"]);
    let trace = take(&["trace", "trace_id", "traceId", "trace.id"]);
    let stack_trace = take(&["stack_trace", "error.stack_trace"]);
    let unit = take(&["unit"]);

    fields.retain(|_, value| !value.is_null());
    let status = fields.get("status").and_then(Value::as_u64);
    let failed = message.is_none() && status.is_some_and(|status| status >= 500);
    let level = level.unwrap_or(if failed { Level::Warn } else { Level::Info });
    let mut line = origin.line(time, level, message.unwrap_or_else(|| request(&fields)));
    line.trace = trace;
    if let Some(stack_trace) = stack_trace {
        line.message = format!("{}\n{}", line.message, stack_trace.trim_end());
    }

    match unit.map(UnitId::new) {
        // A tenant chooses text in its database's log, which must not appear as another unit's.
        Some(Ok(unit)) if origin.unit.is_none() && origin.may_name(&unit) => line.unit = Some(unit),
        Some(Ok(_)) | None => {}
        Some(Err(error)) => drop(fields.insert("unit".to_owned(), error.value.into())),
    }

    // The fields that come from the file's name take precedence.
    for (name, value) in fields {
        line.fields.entry(name).or_insert(value);
    }
    Some(line)
}

/// Message for an access log entry: `POST /v1/orders 201`.
fn request(fields: &Map<String, Value>) -> String {
    let parts = ["method", "path", "status"]
        .into_iter()
        .filter_map(|name| fields.get(name));
    let parts: Vec<_> = parts.map(crate::line::text_of).collect();
    parts.join(" ")
}

/// A PostgreSQL line with the agent's `log_line_prefix`: `%m [%p] %e %q%a %u@%d `.
struct Postgres<'t> {
    time: Timestamp,
    pid: &'t str,
    state: &'t str,
    trace: Option<&'t str>,
    /// The application name, user and database of the session that caused this log line. Empty for PostgreSQL's own
    /// processes.
    session: &'t str,
    severity: &'t str,
    message: &'t str,
}

impl<'t> Postgres<'t> {
    fn read(text: &'t str) -> Option<Self> {
        let (time, rest) = text.split_once(" UTC [")?;
        let time = format!("{time}Z").parse().ok()?;
        let (pid, rest) = rest.split_once("] ")?;
        let (state, rest) = rest.split_once(' ')?;
        let (before, message) = rest.split_once(":  ")?;
        let (session, severity) = before.rsplit_once(' ').unwrap_or(("", before));
        severity
            .starts_with(|char: char| char.is_ascii_uppercase())
            .then_some(())?;

        // The SDK prefixes `application_name` with the trace ID of a sampled request.
        let named = session
            .split_once(' ')
            .filter(|(first, _)| is_trace_id(first));
        let (trace, session) = named.map_or((None, session), |(trace, rest)| (Some(trace), rest));
        Some(Self {
            time,
            pid,
            state,
            trace,
            session: session.trim(),
            severity,
            message,
        })
    }

    /// Appends the line, or merges DETAIL, HINT and similar lines into the preceding one.
    fn add_to(self, lines: &mut Vec<Line>, origin: &Origin) {
        let is_detail = [
            "DETAIL",
            "HINT",
            "STATEMENT",
            "CONTEXT",
            "QUERY",
            "LOCATION",
        ]
        .contains(&self.severity);

        if is_detail
            && let Some(last) = lines.last_mut()
            && last.fields.get("pid").is_some_and(|pid| pid == self.pid)
        {
            last.fields
                .insert(self.severity.to_lowercase(), self.message.into());
            return;
        }

        let mut line = origin.line(self.time, level_of(self.severity), self.message.to_owned());
        line.trace = self.trace.map(str::to_owned);
        line.fields.insert("pid".to_owned(), self.pid.into());
        if self.state != "00000" {
            line.fields.insert("sqlstate".to_owned(), self.state.into());
        }

        if !self.session.is_empty() {
            line.fields
                .insert("session".to_owned(), self.session.into());
        }

        lines.push(line);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde_json::json;

    use super::*;

    fn read_one(name: &str, text: &str) -> Line {
        let dc = "chengdu-1".parse().unwrap();
        let mut lines = read(&Origin::new(&dc, name), text, Timestamp::UNIX_EPOCH);
        assert_eq!(lines.len(), 1, "{lines:?}");
        lines.remove(0)
    }

    #[test]
    fn derives_origin_from_file_name() {
        let dc: DcId = "chengdu-1".parse().unwrap();
        let cases = [
            ("gateway", "gateway", None),
            ("shop-0", "shop", None),
            ("postgres-unit-1", "postgres", Some("unit-1")),
            ("core-shop-12", "core-shop", None),
        ];

        for (name, process, unit) in cases {
            let origin = Origin::new(&dc, name);
            assert_eq!(
                (
                    origin.process.as_str(),
                    origin.unit.as_ref().map(UnitId::as_str)
                ),
                (process, unit)
            );
        }
    }

    #[test]
    fn merges_span_fields() {
        let line = read_one(
            "shop-0",
            r#"{"timestamp":"2026-12-18T19:20:00.123456Z","level":"WARN","message":"refused","code":7,"unit":"unit-2","target":"shop","span":{"name":"request","trace":"4bf9"}}"#,
        );
        assert_eq!(
            (line.level, line.message.as_str(), line.trace.as_deref()),
            (Level::Warn, "refused", Some("4bf9"))
        );
        assert_eq!(line.unit.unwrap().as_str(), "unit-2");
        assert_eq!(
            line.fields,
            BTreeMap::from(
                [
                    ("code", json!(7)),
                    ("instance", json!("shop-0")),
                    ("target", json!("shop"))
                ]
                .map(|(name, value)| (name.to_owned(), value))
            )
        );
    }

    #[test]
    fn tenant_cannot_attribute_a_line_to_another_unit() {
        let cases = [
            ("postgres-shop--abc", "unit-1", Some("shop--abc")),
            ("shop--abc-0", "unit-1", None),
            ("shop--abc-0", "shop--xyz", None),
            ("shop--abc-0", "shop-2--abc", Some("shop-2--abc")),
            ("gateway", "shop--abc", Some("shop--abc")),
        ];

        for (file, claimed, expected) in cases {
            let entry = json!({"at": "2026-12-18T19:20:00Z", "unit": claimed});
            let line = read_one(file, &entry.to_string());
            assert_eq!(line.unit.as_ref().map(UnitId::as_str), expected, "{file}");
        }
    }

    #[test]
    fn parses_access_log() {
        let text = r#"{"at":"2026-12-18T19:20:00Z","method":"POST","path":"/v1/x","status":503,"unit":null,"upstream":null}"#;
        let line = read_one("gateway", text);
        assert_eq!(
            (line.message.as_str(), line.level, line.unit),
            ("POST /v1/x 503", Level::Warn, None)
        );
        assert!(!line.fields.contains_key("upstream"));
    }

    #[test]
    fn parses_etcd_log() {
        let line = read_one(
            "etcd",
            r#"{"level":"fatal","ts":"2026-12-18T19:20:00.123Z","caller":"a.go:1","msg":"gone"}"#,
        );
        assert_eq!((line.level, line.message.as_str()), (Level::Error, "gone"));
    }

    #[test]
    fn merges_postgres_detail_lines() {
        let prefix = "2026-12-18 19:20:00.123 UTC [71] 23505 shop shop@shop";
        let text = format!(
            "{prefix} ERROR:  duplicate key\n\tin two lines\n{prefix} DETAIL:  Key (id)=(1) exists.\n\
             {prefix} STATEMENT:  insert into x:  y\n"
        );
        let line = read_one("postgres-unit-1", &text);
        assert_eq!(
            (line.level, line.message.as_str()),
            (Level::Error, "duplicate key\nin two lines")
        );
        assert_eq!(line.time.to_string(), "2026-12-18T19:20:00.123Z");

        let fields = ["sqlstate", "detail", "statement", "session"]
            .map(|name| line.fields[name].as_str().unwrap());
        assert_eq!(
            fields,
            [
                "23505",
                "Key (id)=(1) exists.",
                "insert into x:  y",
                "shop shop@shop"
            ]
        );

        let text = "2026-12-18 19:20:00.123 UTC [7] 00000 LOG:  database system is ready";
        assert_eq!(
            read_one("postgres-unit-1", text)
                .fields
                .keys()
                .collect::<Vec<_>>(),
            ["pid"]
        );
    }

    #[test]
    fn extracts_trace_from_postgres_log() {
        let trace = "4bf92f3577b34da6a3ce929d0e0e4736";
        let text = format!(
            "2026-12-18 19:20:00.123 UTC [71] 00000 {trace} shop shop@shop LOG:  duration: 1204.3 ms  execute s7: SELECT 1"
        );
        let line = read_one("postgres-unit-1", &text);
        assert_eq!(
            (line.trace.as_deref(), &line.fields["session"]),
            (Some(trace), &json!("shop shop@shop"))
        );
        assert_eq!(line.message, "duration: 1204.3 ms  execute s7: SELECT 1");

        let other = read_one("postgres-unit-1", &text.replace(&format!("{trace} "), ""));
        assert_eq!(
            (other.trace, &other.fields["session"]),
            (None, &json!("shop shop@shop"))
        );
    }

    #[test]
    fn preserves_unknown_formats() {
        let dc = "chengdu-1".parse().unwrap();
        let text = "{broken\n\nthread 'main' panicked at src/main.rs:1:1:\n";
        let lines = read(&Origin::new(&dc, "agent"), text, Timestamp::UNIX_EPOCH);
        let read: Vec<_> = lines
            .iter()
            .map(|line| (line.level, line.message.as_str()))
            .collect();
        assert_eq!(
            read,
            [
                (Level::Info, "{broken"),
                (Level::Error, "thread 'main' panicked at src/main.rs:1:1:")
            ]
        );

        let long = read_one("agent", &"é".repeat(LINE_BYTES_MAX));
        assert_eq!(long.message.len(), LINE_BYTES_MAX);
    }

    const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
    const STACK_TRACE: &str = "java.lang.IllegalStateException: no funds\n### Error updating database\n\
        \tat com.example.Transfers.send(Transfers.java:31)\n\
        Caused by: org.postgresql.util.PSQLException: ERROR: duplicate key\n  Detail: Key (id)=(1) exists.\n\
        \t... 12 common frames omitted";

    #[test]
    fn spring_boot_error_is_one_record_in_every_format() {
        let time = "2026-12-18T19:20:00.123+08:00";
        let texts = [
            format!("{time} ERROR 7 --- [shop] [  exec-1] {TRACE} c.e.Transfers   : 转账失败\n\n{STACK_TRACE}\n"),
            format!("{time} \x1b[31mERROR\x1b[0;39m 7 --- [exec-1] [{TRACE}-00f067aa0ba902b7] c.e.Transfers : 转账失败\n{STACK_TRACE}"),
            json!({"@timestamp": time, "message": "转账失败", "level": "ERROR", "trace_id": TRACE, "stack_trace": STACK_TRACE}).to_string(),
            json!({"@timestamp": time, "message": "转账失败", "log.level": "ERROR", "traceId": TRACE, "error.stack_trace": STACK_TRACE}).to_string(),
            json!({"@timestamp": time, "message": "转账失败", "log": {"level": "ERROR"}, "trace": {"id": TRACE}, "error": {"stack_trace": STACK_TRACE}}).to_string(),
        ];

        for text in &texts {
            let line = read_one("shop-0", text);
            assert_eq!(line.message, format!("转账失败\n{STACK_TRACE}"));
            assert_eq!(
                (line.level, line.trace.as_deref()),
                (Level::Error, Some(TRACE)),
                "{text}"
            );
            assert_eq!(line.time.to_string(), "2026-12-18T11:20:00.123Z");
        }
        for text in &texts[..2] {
            let fields = read_one("shop-0", text).fields;
            assert_eq!(
                [&fields["thread"], &fields["logger"]],
                ["exec-1", "c.e.Transfers"]
            );
        }

        let long =
            json!({"@timestamp": time, "level": "ERROR", "stack_trace": "x".repeat(100_000)});
        let line = read_one("shop-0", &long.to_string());
        assert_eq!(
            (line.level, line.message.len()),
            (Level::Error, LINE_BYTES_MAX)
        );
    }

    #[test]
    fn reads_the_level_of_common_java_patterns() {
        let cases = [
            (
                "19:20:00.123 [main] ERROR c.e.Shop - [run,31] - failed",
                Level::Error,
            ),
            (
                "2026-12-18 19:20:00.123  WARN 7 --- [main] c.e.Shop : slow",
                Level::Warn,
            ),
            (
                "[2026-12-18 19:20:00,123] [DEBUG] c.e.Shop: ERROR",
                Level::Debug,
            ),
            (
                "18-Dec-2026 19:20:00.123 SEVERE [main] failed",
                Level::Error,
            ),
            (
                "Exception in thread \"main\" java.lang.OutOfMemoryError",
                Level::Error,
            ),
            (
                "Terminating due to java.lang.OutOfMemoryError: Metaspace",
                Level::Error,
            ),
            ("feign.FeignException$NotFound: [404]", Level::Error),
            ("no ERROR since 19:20:00", Level::Info),
        ];

        for (text, level) in cases {
            let line = read_one("shop-0", &format!("{text}\n\tat a.B.c(B.java:1)"));
            assert_eq!(
                (line.level, line.time),
                (level, Timestamp::UNIX_EPOCH),
                "{text}"
            );
        }
    }

    #[test]
    fn java_record_ends_before_unrelated_output() {
        let span = r#"{"timestamp":"2026-12-18T19:20:00Z","level":"DEBUG","message":"span"}"#;
        let text = format!(
            "19:20:00 ERROR failed\n{span}\n{STACK_TRACE}\nprinted\n19:20:01 INFO ready\nprinted\n\
             19:20:02 WARN slow\nException in thread \"main\" {STACK_TRACE}"
        );

        let origin = Origin::new(&"chengdu-1".parse().unwrap(), "shop-0");
        let records: Vec<String> = read(&origin, &text, Timestamp::UNIX_EPOCH)
            .iter()
            .map(|line| format!("{} {}", line.level, line.message.lines().count()))
            .collect();
        assert_eq!(
            records.join(", "),
            "error 7, debug 1, info 1, info 1, info 1, warn 1, error 6"
        );
    }

    proptest::proptest! {
        #[test]
        fn arbitrary_input_never_panics(text in "\\PC*") {
            read(&Origin::new(&"chengdu-1".parse().unwrap(), "x-0"), &text, Timestamp::UNIX_EPOCH);
        }
    }
}
