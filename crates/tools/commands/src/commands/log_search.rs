//! Searches the logs of all data centers through the API, for `dujiang logs`.

use std::time::{Duration, Instant};

use dujiang_client::{Client, Error, EventStream, Request};
use dujiang_logs::{Line, Page};
use dujiang_types::{Failure, Scope};
use jiff::Timestamp;

use crate::argument_error::ArgumentError;
use crate::collectors;
use crate::context::{Context, print_warning};
use crate::output::{self, Format};
use crate::{names, scopes};

const PAGE_SIZE: usize = 1_000;
/// How often `--follow` asks whether the lines of some data center are missing.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// The pause before each attempt to reconnect an interrupted stream of lines.
const RECONNECT_DELAY: Duration = Duration::from_secs(1);
/// How long `--follow` tries to reconnect before the command fails. This is long enough for a collector to restart.
const RECONNECT_TIME_MAX: Duration = Duration::from_secs(120);

/// The options of `dujiang logs` that filter log lines. With any of them, the command searches through the API instead
/// of reading local files.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Search")]
pub struct Search {
    /// Full-text and field query over all data centers
    #[arg(long = "search", value_name = "QUERY")]
    query: Option<String>,
    /// Start time: relative (10m, 2h, 3d) or absolute (2026-12-18T19:20:00Z)
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<Timestamp>,
    /// Show only log lines up to this time, in the same form as --since
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    until: Option<Timestamp>,
    /// Filter by trace ID
    #[arg(long, value_name = "ID")]
    trace: Option<String>,
    /// Minimum level: error, warn, info or debug
    #[arg(long)]
    level: Option<dujiang_logs::Level>,
    /// Filter by unit
    #[arg(long)]
    unit: Option<dujiang_types::UnitId>,
}

/// A query parameter of a log search, as its name and value. A parameter whose value is `None` is not sent.
type Filter = (&'static str, Option<String>);

impl Search {
    pub(super) fn filters(&self, scope: &Scope) -> Result<Vec<Filter>, Failure> {
        let unit = self
            .unit
            .as_ref()
            .map(|unit| scopes::id_of(scope, unit.as_str()))
            .transpose()?;

        Ok(vec![
            ("query", self.query.clone()),
            ("from", self.since.map(|time| time.to_string())),
            ("to", self.until.map(|time| time.to_string())),
            ("trace", self.trace.clone()),
            ("level", self.level.map(|level| level.to_string())),
            ("unit", unit),
        ])
    }
}

/// Parses the value of `--since` or `--until`: an RFC 3339 timestamp, or a duration such as `10m`, which means that
/// long ago.
fn parse_time(text: &str) -> Result<Timestamp, ArgumentError> {
    if let Ok(time) = text.parse() {
        return Ok(time);
    }

    let ago = crate::format::parse_duration(text).map_err(|_| ArgumentError::Time {
        text: text.to_owned(),
    })?;
    Timestamp::now()
        .checked_sub(ago)
        .map_err(ArgumentError::TimeOutOfRange)
}

/// Searches the logs through the API, and prints the last `count` lines that match `filters`, oldest first. With
/// `follow`, then prints new lines until the command is interrupted.
pub(super) fn run(
    filters: &[Filter],
    count: usize,
    follow: bool,
    format: Format,
    context: &Context,
) -> Result<(), Failure> {
    let client = context.client()?;
    context.block_on(async {
        // Subscribe before searching, so that no line falls between the two.
        let tail = if follow {
            Some(subscribe(&client, filters).await.map_err(with_remedy)?)
        } else {
            None
        };
        let mut lines = Vec::new();
        let mut before = None;

        while lines.len() < count {
            let paging = [
                (
                    "limit",
                    Some((count - lines.len()).min(PAGE_SIZE).to_string()),
                ),
                ("before", before),
            ];
            let request = collectors::read(&client, "/v1/logs").await?;
            let page: Page = with_filters(request, &[filters, &paging].concat())
                .json()
                .await
                .map_err(with_remedy)?;
            lines.extend(page.lines);
            before = page.next;

            if before.is_none() {
                break;
            }
        }

        lines.iter().rev().try_for_each(|line| show(line, format))?;
        let Some(tail) = tail else { return Ok(()) };

        tokio::select! {
            result = print_new_lines(&client, filters, tail, format) => result,
            never = probe_for_warnings(&client, filters) => match never {},
        }
    })
}

/// Opens the stream of new lines that match `filters`. The control server chooses the collector that sends the lines.
async fn subscribe(client: &Client, filters: &[Filter]) -> Result<EventStream, Error> {
    let request = collectors::read(client, "/v1/logs/tail").await?;
    with_filters(request, filters).events().await
}

/// Prints the lines of `tail` as they arrive. If the stream is interrupted, warns and reconnects.
async fn print_new_lines(
    client: &Client,
    filters: &[Filter],
    mut tail: EventStream,
    format: Format,
) -> Result<(), Failure> {
    loop {
        match tail.next().await {
            Ok(event) if event.name == "missed" => {
                eprintln!("the log rate is too high; some lines were dropped");
            }
            Ok(event) => show(&event.json()?, format)?,
            // The control server only relays the stream, so this error does not show whether the collector or the
            // control server has failed. The error of a new request does, and names the matching remedy.
            Err(error) => {
                print_warning(&format!(
                    "{error}; reconnecting, and some log lines may be missing"
                ));

                // Closing the old stream frees its place in the server's limit on concurrent streams.
                drop(tail);
                tail = reconnect(client, filters).await.map_err(with_remedy)?;
            }
        }
    }
}

/// Subscribes again until an attempt succeeds, or until [`should_retry`] gives up. Fails with the last attempt's error.
async fn reconnect(client: &Client, filters: &[Filter]) -> Result<EventStream, Error> {
    let started = Instant::now();
    loop {
        tokio::time::sleep(RECONNECT_DELAY).await;

        match subscribe(client, filters).await {
            Err(error) if should_retry(&error, started.elapsed()) => {}
            result => return result,
        }
    }
}

/// Whether to try again after an attempt to reconnect has failed with `error`, `elapsed` after the interruption. An
/// outage or overload can pass, but a refusal, such as an expired session, cannot.
fn should_retry(error: &Error, elapsed: Duration) -> bool {
    let is_transient = matches!(error, Error::Unreachable { .. } | Error::Stream(_))
        || matches!(error.status(), Some(408 | 429 | 500..));

    is_transient && elapsed < RECONNECT_TIME_MAX
}

/// Converts the error of a request for logs. A control server that runs out of time while it waits for collectors
/// reports an unknown outcome, whose usual remedy applies only to writes.
fn with_remedy(error: Error) -> Failure {
    if !error.is_outcome_unknown() {
        return error.into();
    }

    Failure::from(error).hint(
        "no telemetry collector answered in time; run `dujiang logs telemetry` on a collector's host",
    )
}

/// Repeats a search of the present moment, only for the warnings of its response. A stream of lines has warnings only at
/// its start, and a quiet stream looks the same as a data center whose collector has stopped.
async fn probe_for_warnings(client: &Client, filters: &[Filter]) -> ! {
    loop {
        tokio::time::sleep(PROBE_INTERVAL).await;

        let mut probe = filters.to_vec();
        probe.retain(|(name, _)| !["from", "to"].contains(name));
        probe.push(("from", Some(Timestamp::now().to_string())));

        // If the API is unavailable, the stream of lines reports that.
        if let Ok(request) = collectors::read(client, "/v1/logs").await {
            let _ = with_filters(request, &probe).json::<Page>().await;
        }
    }
}

fn with_filters(request: Request, filters: &[Filter]) -> Request {
    let parameters = filters
        .iter()
        .filter_map(|(name, value)| Some((name, value.as_ref()?)));
    parameters.fold(request, |request, (name, value)| request.query(name, value))
}

fn show(line: &Line, format: Format) -> Result<(), Failure> {
    match format {
        Format::Json => output::json_line(line),
        Format::Table => {
            let label = format!("{}/{}", line.dc, names::replace_ids(&line.process));
            output::log_entry(label, &line.to_string())
        }
    }
}

#[cfg(test)]
mod tests {
    use dujiang_types::{Code, Problem};

    use super::*;

    #[test]
    fn server_timeout_points_to_the_collectors() {
        let timeout = Problem::new(Code::OutcomeUnknown, "the request timed out after 20 s");
        let hint = with_remedy(Error::Problem(timeout)).hint.unwrap();
        assert!(hint.contains("dujiang logs telemetry"), "{hint}");
    }

    #[test]
    fn retries_only_transient_errors_and_only_for_a_limited_time() {
        let problem = |code: Code| Error::Problem(Problem::new(code, "detail"));

        for (error, is_transient) in [
            (Error::Stream("no response".to_owned()), true),
            (problem(Code::MetricsUnavailable), true),
            (problem(Code::TooManyRequests), true),
            (problem(Code::SessionRequired), false),
            (problem(Code::Forbidden), false),
            (Error::Config("invalid URL".to_owned()), false),
        ] {
            assert_eq!(
                should_retry(&error, Duration::ZERO),
                is_transient,
                "{error}"
            );
            assert!(!should_retry(&error, RECONNECT_TIME_MAX), "{error}");
        }
    }
}
