//! Searches the logs of all data centers through the API, for `dujiang logs`.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use dujiang_client::{Client, Request};
use dujiang_logs::{Line, Page};
use dujiang_service::lock;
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
/// The shortest time between two prints of the same warning.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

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
    let client = context.client()?.on_warning(print_unless_recent);
    context.block_on(async {
        // Subscribe before searching, so that no line falls between the two.
        let tail = if follow {
            let request = collectors::read(&client, "/v1/logs/tail").await?;
            Some(with_filters(request, filters).events().await?)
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
                .await?;
            lines.extend(page.lines);
            before = page.next;

            if before.is_none() {
                break;
            }
        }

        lines.iter().rev().try_for_each(|line| show(line, format))?;
        let Some(mut tail) = tail else { return Ok(()) };
        let print_new_lines = async {
            loop {
                match tail.next().await? {
                    event if event.name == "missed" => {
                        eprintln!("the log rate is too high; some lines were dropped");
                    }
                    event => show(&event.json()?, format)?,
                }
            }
        };

        tokio::select! {
            result = print_new_lines => result,
            never = probe_for_warnings(&client, filters) => match never {},
        }
    })
}

/// Repeats a search of the present moment, only for the warnings of its response. A stream of lines has warnings only at
/// its start, and a quiet stream looks the same as a data center whose collector has stopped.
async fn probe_for_warnings(client: &Client, filters: &[Filter]) -> Infallible {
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

/// Prints a server's warning, unless the same warning has just been printed for another page or probe.
fn print_unless_recent(text: &str) {
    static PRINTED_AT: Mutex<BTreeMap<String, Instant>> = Mutex::new(BTreeMap::new());

    let mut printed_at = lock(&PRINTED_AT);
    printed_at.retain(|_, at| at.elapsed() < WARNING_INTERVAL);
    if !printed_at.contains_key(text) {
        printed_at.insert(text.to_owned(), Instant::now());
        print_warning(text);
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
