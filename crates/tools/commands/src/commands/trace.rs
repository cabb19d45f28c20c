//! `dujiang trace`: prints a distributed trace as a waterfall, or lists the slowest traces.

use dujiang_logs::{Line, Page, Span};
use dujiang_types::Failure;
use jiff::{SignedDuration, Timestamp};

use crate::argument_error::ArgumentError;
use crate::collectors;
use crate::context::Context;
use crate::output::{self, Format, Paint};
use crate::table::Table;

/// The most log lines that `dujiang trace` fetches for one query. Spans are read from log lines, so any spans beyond
/// this limit are not shown.
const LINES: usize = 1_000;
/// The most traces that `dujiang trace` lists when it is given no trace ID and shows the slowest requests.
const SLOWEST: usize = 20;
/// The width, in characters, of the chart in which `dujiang trace` draws each span of a trace as a bar.
const WIDTH: u64 = 32;
/// The OpenTelemetry attributes that the waterfall shows. `db.statement` is the former name of `db.query.text`.
const DETAILS: [&str; 4] = [
    "exception.type",
    "db.query.text",
    "db.statement",
    "messaging.system",
];
/// The most characters of an attribute that the waterfall shows.
const DETAIL_WIDTH: usize = 60;

/// Show the trace of a request, or list the slowest traces
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Spans are recorded for a few requests per second, and for every request whose W3C traceparent has the sampled flag.
Every request has a trace ID; `dujiang logs --trace ID` shows its log lines.
A program with OpenTelemetry adds its own spans, such as SQL statements. `-o json` shows all their attributes.

Examples:
  dujiang trace                                   the slowest requests of the last 15 minutes
  dujiang trace 4bf92f3577b34da6a3ce929d0e0e4736
  curl -H 'traceparent: 00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01' ...")]
pub struct Args {
    /// Trace ID (32 hexadecimal digits) or traceparent [default: list the slowest traces]
    #[arg(value_parser = trace_id)]
    trace: Option<String>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

/// Parses the argument of `dujiang trace`, which is a trace ID of 32 hexadecimal digits or a W3C `traceparent` value.
/// Returns the trace ID in lowercase.
fn trace_id(text: &str) -> Result<String, ArgumentError> {
    let id = text
        .split('-')
        .find(|child| child.len() == 32 && child.bytes().all(|byte| byte.is_ascii_hexdigit()));
    id.map(str::to_lowercase).ok_or(ArgumentError::TraceId)
}

/// Prints the spans of one trace as a waterfall, or without a trace ID, lists the slowest recent traces.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let Some(trace) = &args.trace else {
        return slowest(args.output, context);
    };

    let lines = lines(context, &[("trace", trace)])?;
    if lines.len() >= LINES {
        eprintln!(
            "warning: only the last {LINES} log lines of the trace were read, so spans may be missing"
        );
    }

    let spans = depth_first(lines.iter().filter_map(Span::from_line).collect());
    if args.output == Format::Json {
        return output::json(&spans.iter().map(|(_, span)| span).collect::<Vec<_>>());
    }

    if spans.is_empty() {
        let failure = Failure::failed(format!("no spans were recorded for trace {trace}"));
        return Err(failure.hint(match lines.len() {
            0 => "the logs do not contain this trace ID; ingestion takes about two seconds",
            _ => "the request was not sampled; `dujiang logs --trace ID` shows its log lines",
        }));
    }

    output::text(&render(&spans, Paint::stdout()))
}

fn lines(context: &Context, filters: &[(&'static str, &str)]) -> Result<Vec<Line>, Failure> {
    let client = context.client()?;
    let request = context
        .call(collectors::read(&client, "/v1/logs"))?
        .query("limit", LINES.to_string());
    let request = filters
        .iter()
        .fold(request, |request, (name, value)| request.query(name, value));
    let page: Page = context.call(request.json())?;

    Ok(page.lines)
}

/// Prints the slowest client requests that the gateways have sampled in the last 15 minutes, each with its trace ID.
fn slowest(format: Format, context: &Context) -> Result<(), Failure> {
    let since = (Timestamp::now() - SignedDuration::from_mins(15)).to_string();
    let filters = [
        ("query", "\"span id\" from=client"),
        ("process", "gateway"),
        ("from", &since),
    ];
    let mut spans: Vec<Span> = lines(context, &filters)?
        .iter()
        .filter_map(Span::from_line)
        .collect();
    spans.sort_by_key(|span| std::cmp::Reverse(span.duration_us));
    spans.truncate(SLOWEST);
    if format == Format::Json {
        return output::json(&spans);
    }

    let mut table = Table::new(&["DURATION", "START", "DATA CENTER", "SPAN", "TRACE"]);
    for span in spans {
        table.row([
            format_micros(span.duration_us).into(),
            format!("{:.0}", span.start).into(),
            span.dc.to_string().into(),
            span.name.into(),
            span.trace.into(),
        ]);
    }

    table.print()
}

/// Orders the spans of a trace for display as a tree: depth first, and siblings by start time. Returns each span with
/// its depth. A span whose parent is not in the list counts as a root.
fn depth_first(mut spans: Vec<Span>) -> Vec<(usize, Span)> {
    spans.sort_by_key(|span| (span.start, std::cmp::Reverse(span.duration_us)));
    let is_known = |id: &String| spans.iter().any(|span| span.id == *id);
    let (roots, mut rest): (Vec<Span>, Vec<Span>) = spans
        .clone()
        .into_iter()
        .partition(|span| !span.parent.as_ref().is_some_and(is_known));
    let mut stack: Vec<(usize, Span)> = roots.into_iter().rev().map(|span| (0, span)).collect();
    let mut ordered = Vec::with_capacity(spans.len());

    // A program can report spans whose parents form a cycle. Such spans have no root, but must not be hidden.
    while let Some((depth, span)) = stack
        .pop()
        .or_else(|| (!rest.is_empty()).then(|| (0, rest.remove(0))))
    {
        let (children, others) = rest
            .into_iter()
            .partition(|other| other.parent.as_ref() == Some(&span.id));
        rest = others;
        stack.extend(
            Vec::into_iter(children)
                .rev()
                .map(|child| (depth + 1, child)),
        );
        ordered.push((depth, span));
    }

    ordered
}

fn render(spans: &[(usize, Span)], paint: Paint) -> String {
    let start = spans
        .iter()
        .map(|(_, span)| span.start)
        .min()
        .unwrap_or_default();
    let since =
        |time: Timestamp| u64::try_from(time.duration_since(start).as_micros()).unwrap_or_default();
    let total = spans
        .iter()
        .map(|(_, span)| since(span.start) + span.duration_us)
        .max()
        .unwrap_or_default();

    let mut table = Table::new(&["OFFSET", "DURATION", "", "PROCESS", "SPAN"]);
    for (depth, span) in spans {
        let offset = since(span.start);
        let unit = span
            .unit
            .as_ref()
            .map_or_default(|unit| format!("  {unit}"));
        table.row([
            format_micros(offset).into(),
            format_micros(span.duration_us).into(),
            bar(offset, span.duration_us, total).into(),
            format!("{}/{}", span.dc, span.process).into(),
            format!(
                "{}{}{unit}{}",
                "  ".repeat(*depth),
                span.name,
                details(span)
            )
            .into(),
        ]);
    }

    table.render(paint)
}

/// What follows a span's name: whether the span has failed, and the start of its exception, SQL statement or message broker.
fn details(span: &Span) -> String {
    let failure = span.error.then(|| "  [error]".to_owned());
    let values = DETAILS.iter().filter_map(|key| span.attributes.get(*key));
    let values = values.map(|value| {
        let line = value.split_whitespace().collect::<Vec<_>>().join(" ");
        match line.char_indices().nth(DETAIL_WIDTH) {
            Some((end, _)) => format!("  {}…", &line[..end]),
            None => format!("  {line}"),
        }
    });

    failure.into_iter().chain(values).collect()
}

fn format_micros(micros: u64) -> String {
    format!("{}.{:02} ms", micros / 1_000, micros % 1_000 / 10)
}

/// Draws a span's bar for the waterfall chart of `dujiang trace`, scaled so that the trace's `total` duration fills the
/// chart. `offset` is the span's start within the trace, and all times are in microseconds. A bar is at least one
/// character long.
fn bar(offset: u64, duration: u64, total: u64) -> String {
    let column = |time: u64| usize::try_from(time * WIDTH / total.max(1)).unwrap_or_default();
    let from = column(offset);
    let to = column(offset + duration);
    format!("{}{}", " ".repeat(from), "━".repeat((to - from).max(1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn span(id: &str, parent: Option<&str>, after_us: i64, took_us: u64) -> Span {
        Span {
            trace: "4bf92f3577b34da6a3ce929d0e0e4736".to_owned(),
            id: id.to_owned(),
            parent: parent.map(str::to_owned),
            name: id.to_owned(),
            start: Timestamp::from_microsecond(after_us).unwrap(),
            duration_us: took_us,
            dc: "chengdu-1".parse().unwrap(),
            process: "shop".to_owned(),
            unit: None,
            status: None,
            kind: "internal".to_owned(),
            error: false,
            attributes: [].into(),
        }
    }

    #[test]
    fn shows_spans_whose_parents_form_a_cycle() {
        let mut query = span("query", Some("request"), 5, 1);
        query.error = true;
        query.attributes = [("db.query.text".to_owned(), "SELECT\n  ?".to_owned())].into();

        let ordered = depth_first(vec![query, span("request", Some("query"), 0, 9)]);
        let text = render(&ordered, Paint::none());
        assert!(text.contains("shop  request"), "{text}");
        assert!(text.contains("shop    query  [error]  SELECT ?"), "{text}");
    }

    #[test]
    fn orders_spans_depth_first() {
        let spans = vec![
            span("commit", Some("request"), 600, 300),
            span("request", Some("gateway"), 100, 900),
            span("gateway", Some("the client's"), 0, 1_000),
            span("queue", Some("request"), 200, 10),
            span("message", Some("request"), 5_000, 1_000),
        ];
        let ordered = depth_first(spans);
        let names: Vec<_> = ordered
            .iter()
            .map(|(depth, span)| (*depth, span.name.as_str()))
            .collect();

        assert_eq!(
            names,
            [
                (0, "gateway"),
                (1, "request"),
                (2, "queue"),
                (2, "commit"),
                (2, "message")
            ]
        );

        let text = render(&ordered, Paint::none());
        assert!(text.contains("0.60 ms  0.30 ms      ━ "), "{text}");
        assert!(text.contains("chengdu-1/shop      commit"), "{text}");
    }

    #[test]
    fn accepts_traceparent() {
        let id = "4bf92f3577b34da6a3ce929d0e0e4736";
        assert_eq!(
            trace_id(&format!("00-{id}-00f067aa0ba902b7-01")).unwrap(),
            id
        );
        assert_eq!(trace_id(&id.to_uppercase()).unwrap(), id);
        assert!(trace_id("4bf9").is_err());
    }
}
