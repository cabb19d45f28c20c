//! The health reports of `dujiang db`, and the plan of a statement.

use std::time::Duration;

use dujiang_client::Method;
use dujiang_commands::commands::query::bar;
use dujiang_commands::context::{Context, print_warning};
use dujiang_commands::format::{self, parse_duration};
use dujiang_commands::output::{self, Format};
use dujiang_commands::progress::Progress;
use dujiang_commands::scopes;
use dujiang_commands::table::{Cell, Table};
use dujiang_database::health::{HealthFormat, HealthReport, HealthValue, StatementPlan};
use dujiang_types::{Failure, UnitId};

use super::list::{self, AGENT_TIMEOUT};

const TEXT_CHARS_MAX: usize = 100;

#[derive(Debug, clap::Subcommand)]
pub(super) enum Command {
    /// List the statements that have taken the most time
    #[command(after_help = "Examples:\n  dujiang db top\n  dujiang db top unit-1 --sample 5s")]
    Top {
        /// Count only the statements that finish during this time from now, up to 10s [default: all that the primary has recorded]
        #[arg(long, value_name = "TIME", value_parser = parse_duration)]
        sample: Option<Duration>,
        /// Include the statements that the platform itself sends
        #[arg(long)]
        with_platform: bool,
        #[command(flatten)]
        report: ReportArgs,
    },
    /// Show the plan of a statement, without running the statement
    #[command(after_help = "Example:\n  dujiang db explain unit-1 -4821906632417751")]
    Explain {
        /// The unit
        unit: UnitId,
        /// The query ID from `dujiang db top`
        #[arg(allow_negative_numbers = true)]
        query_id: i64,
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
    /// Show what the active sessions have waited for, over time
    #[command(after_help = "Example:\n  dujiang db waits --range 24h")]
    Waits {
        /// The period up to now [default: 1h]
        #[arg(long, value_name = "TIME", value_parser = parse_duration)]
        range: Option<Duration>,
        #[command(flatten)]
        report: ReportArgs,
    },
    /// List the chains of sessions that wait for locks, each database's first blockers first
    #[command(after_help = "Example:\n  dujiang db blocking")]
    Blocking(ReportArgs),
    /// Show how fast each database grows, and when it will reach its size limit
    #[command(after_help = "Example:\n  dujiang db growth --range 168h")]
    Growth {
        /// The period on which the forecast is based [default: 24h]
        #[arg(long, value_name = "TIME", value_parser = parse_duration)]
        range: Option<Duration>,
        #[command(flatten)]
        report: ReportArgs,
    },
    /// Estimate the wasted space in tables and indexes
    #[command(after_help = "Example:\n  dujiang db bloat unit-1")]
    Bloat(ReportArgs),
    /// List the indexes that the primary has not used, and the invalid indexes
    #[command(after_help = "Example:\n  dujiang db indexes")]
    Indexes(ReportArgs),
}

#[derive(Debug, clap::Args)]
pub(super) struct ReportArgs {
    /// The unit [default: all units in the scope]
    unit: Option<UnitId>,
    /// Select the units with these labels
    #[arg(
        short = 'l',
        long,
        value_name = "KEY=VALUE,...",
        conflicts_with = "unit"
    )]
    selector: Option<String>,
    /// The most rows to show
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u8).range(1..=100))]
    limit: u8,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

pub(super) fn run(command: &Command, context: &Context) -> Result<(), Failure> {
    let (topic, args, range) = match command {
        Command::Explain {
            unit,
            query_id,
            output,
        } => return explain(unit, *query_id, *output, context),
        Command::Top { sample, report, .. } => ("statements", report, *sample),
        Command::Waits { range, report } => ("waits", report, *range),
        Command::Growth { range, report } => ("growth", report, *range),
        Command::Blocking(report) => ("blocking", report, None),
        Command::Bloat(report) => ("bloat", report, None),
        Command::Indexes(report) => ("indexes", report, None),
    };
    let with_platform = matches!(
        command,
        Command::Top {
            with_platform: true,
            ..
        }
    );

    let mut request = context
        .client()?
        .request(Method::GET, "/v1/database-health")
        .timeout(AGENT_TIMEOUT)
        .query("topic", topic)
        .query("selector", args.selector.clone().unwrap_or_default())
        .query("limit", args.limit.to_string())
        .query("with_platform", with_platform.to_string());
    if let Some(unit) = &args.unit {
        request = request.query(
            "unit",
            scopes::qualify(&context.selected_scope()?, unit)?.as_str(),
        );
    }
    if let Some(range) = range {
        request = request.query("range_s", range.as_secs().max(1).to_string());
    }

    let progress = Progress::new();
    progress.update("examining the databases");
    let report: HealthReport = context.call(request.json())?;
    drop(progress);

    for warning in &report.warnings {
        print_warning(warning);
    }
    if args.output == Format::Json {
        output::json(&report)?;
    } else {
        print_table(&report)?;
    }
    check_complete(&report)
}

fn print_table(report: &HealthReport) -> Result<(), Failure> {
    let names = report.columns.iter().map(|column| column.name.as_str());
    let mut table = Table::with_headings(
        ["unit"]
            .into_iter()
            .chain(names)
            .map(|name| name.replace('_', " ").to_uppercase()),
    );
    for row in &report.rows {
        let cells = report
            .columns
            .iter()
            .map(|column| render(row.values.get(&column.name), column.format));
        table.row(
            [row.unit.to_string()]
                .into_iter()
                .chain(cells)
                .map(Cell::from),
        );
    }

    table.print()?;
    if report.is_truncated {
        output::line("There are more rows; name a unit, or raise --limit.")?;
    }
    Ok(())
}

/// Fails if any unit could not be examined, so that the exit status shows that the report is incomplete.
fn check_complete(report: &HealthReport) -> Result<(), Failure> {
    let causes: Vec<String> = report
        .missing
        .iter()
        .map(|(unit, cause)| format!("{unit} ({cause})"))
        .collect();
    if causes.is_empty() {
        return Ok(());
    }

    Err(
        Failure::failed(format!("the report lacks {}", format::join(causes)))
            .hint("see `dujiang status`"),
    )
}

fn render(value: Option<&HealthValue>, format: HealthFormat) -> String {
    match value {
        None => "-".to_owned(),
        Some(HealthValue::Text(text)) => {
            // The output permits the CLI's own color codes, which an application could put into a table's name.
            let text = text.replace('\x1b', "\\x1b");
            match text.char_indices().nth(TEXT_CHARS_MAX) {
                Some((end, _)) => format!("{}...", &text[..end]),
                None => text,
            }
        }
        Some(HealthValue::Number(number)) => render_number(*number, format),
        Some(HealthValue::Trend(values)) => {
            let peak = values.iter().flatten().copied().fold(0.0, f64::max);
            values
                .iter()
                .map(|value| value.map_or('·', |value| bar(value, 0.0, peak)))
                .collect()
        }
    }
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the sign is shown separately, and the cast saturates"
)]
fn render_number(number: f64, format: HealthFormat) -> String {
    match (format, number) {
        (HealthFormat::Bytes, ..0.0) => format!("-{}", format::bytes(-number as u64)),
        (HealthFormat::Bytes, _) => format::bytes(number as u64),
        (HealthFormat::Seconds, ..=0.0) => "0 s".to_owned(),
        (HealthFormat::Seconds, ..1.0) => format!("{:.2} ms", number * 1_000.0),
        (HealthFormat::Seconds, ..120.0) => format!("{number:.1} s"),
        (HealthFormat::Seconds, _) => format::period(number as i64),
        _ => ((number * 1_000.0).round() / 1_000.0).to_string(),
    }
}

fn explain(unit: &UnitId, query_id: i64, format: Format, context: &Context) -> Result<(), Failure> {
    let found: StatementPlan = list::get(
        &format!("/v1/units/{unit}/plan?query_id={query_id}"),
        context,
    )?;
    if format == Format::Json {
        return output::json(&found);
    }

    output::line(format_args!(
        "{}\n\n{}",
        found.statement,
        found.plan.join("\n")
    ))
}
