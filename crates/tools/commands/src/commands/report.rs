//! `dujiang report`: lists or prints the reports that an application declares.

use std::time::Duration;

use dujiang_api::application::ApplicationSpec;
use dujiang_client::Method;
use dujiang_types::app_report::{AppReport, ReportStatus};
use dujiang_types::{AppId, Failure};

use crate::context::Context;
use crate::format::parse_pair;
use crate::output::{self, Format, Paint};
use crate::table::Table;

/// The timeout of a report request. It is longer than the API server waits for the application.
const TIMEOUT: Duration = Duration::from_secs(75);
/// If a cached report is older than this many seconds, its age is printed with the report.
const FRESH_S: u64 = 5;

/// List or show the reports that an application declares
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Exits with 1 if the report found a problem or is incomplete. Expensive reports are cached, and shown with their age.

Examples:
  dujiang report shop
  dujiang report shop orders -p day=2026-12-17 -o json")]
pub struct Args {
    /// The application
    application: AppId,
    /// The report [default: list the reports]
    name: Option<String>,
    /// A parameter of the report; may be repeated
    #[arg(short, long, value_name = "NAME=VALUE", requires = "name", value_parser = parse_pair)]
    parameter: Vec<(String, String)>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

/// Lists the reports that an application declares, or prints one report. Exits with 1 if that report found a problem or
/// is incomplete.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let client = context.client()?;
    let application = args.application.as_str();
    let Some(name) = &args.name else {
        let resource = context.call(client.resources::<ApplicationSpec>().get(application))?;
        let items = resource.spec.reports.unwrap_or_default().items;
        let mut table = Table::new(&["NAME", "TITLE", "PARAMETERS"]);
        for item in &items {
            table.row([
                item.name.as_str().into(),
                item.title.en().into(),
                item.parameters.join(", ").into(),
            ]);
        }

        return if args.output == Format::Json {
            output::json(&items)
        } else {
            table.print()
        };
    };

    let mut request = client
        .request(
            Method::GET,
            &format!("/v1/applications/{application}/reports/{name}"),
        )
        .timeout(TIMEOUT);
    for (name, value) in &args.parameter {
        request = request.query(name, value);
    }

    let (age_s, report): (u64, AppReport) = context.block_on(async {
        let response = request.send().await?;
        let age_s = response
            .headers()
            .get("age")
            .and_then(|age| age.to_str().ok()?.parse().ok())
            .unwrap_or(0);
        Ok((
            age_s,
            response
                .json()
                .await
                .map_err(|error| Failure::because("the application's report is invalid", &error))?,
        ))
    })?;

    if args.output == Format::Json {
        let mut json = serde_json::json!(report);
        json["age_s"] = age_s.into();
        output::json(&json)?;
    } else {
        output::line(render(&report, age_s, Paint::stdout()))?;
    }

    if report.status == ReportStatus::Ok {
        Ok(())
    } else {
        Err(Failure::silent(1))
    }
}

fn render(report: &AppReport, age_s: u64, paint: Paint) -> String {
    let mut lines = Vec::new();
    for data in &report.tables {
        let rows = || data.rows.iter().chain(&data.footer);
        let width = |index: usize| {
            rows()
                .filter_map(|row| Some(row.get(index)?.en().len()))
                .max()
                .unwrap_or(0)
        };
        let widths: Vec<_> = data
            .columns
            .iter()
            .enumerate()
            .map(|(index, column)| if column.numeric { width(index) } else { 0 })
            .collect();

        let headings: Vec<_> = data
            .columns
            .iter()
            .map(|column| column.title.en().to_uppercase())
            .collect();
        let mut table = Table::new(&headings.iter().map(String::as_str).collect::<Vec<_>>());

        for row in rows() {
            table.row(
                row.iter()
                    .zip(&widths)
                    .map(|(cell, width)| format!("{:>width$}", cell.en()).into()),
            );
        }

        lines.extend([paint.bold(data.title.en()), table.render(paint)]);
    }

    lines.extend(report.notes.iter().map(|note| note.en().to_owned()));
    lines.extend((age_s > FRESH_S).then(|| format!("as of {age_s} s ago")));
    lines.push(match report.status {
        ReportStatus::Ok => paint.green(report.summary.en()),
        ReportStatus::Unknown => paint.yellow(report.summary.en()),
        ReportStatus::Failed => paint.red(report.summary.en()),
    });

    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aligns_numbers_and_shows_age() {
        let report = serde_json::json!({"status": "ok", "summary": {"en": "Complete", "zh": "完整"}, "notes": ["A note"], "tables": [{
            "title": "Orders", "columns": [{"title": "Item"}, {"title": "Count", "numeric": true}], "rows": [["tea", "5"]], "footer": [["all", "1,005"]]}]});
        let report = serde_json::from_value(report).unwrap();
        assert_eq!(
            render(&report, 5, Paint::none()),
            "Orders\nITEM  COUNT\ntea       5\nall   1,005\n\nA note\nComplete"
        );
        assert!(render(&report, 90, Paint::none()).contains("\nas of 90 s ago\n"));
    }
}
