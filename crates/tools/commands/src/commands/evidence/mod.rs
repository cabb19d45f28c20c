//! `dujiang evidence`: lists, shows, exports and verifies signed reports.

mod keys;
mod print;
mod verify;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use dujiang_api::backup::archive::Period;
use dujiang_client::{Client, Method, Request};
use dujiang_drill::export_report;
use dujiang_evidence::{Envelope, EvidenceList, html};
use dujiang_service::files;
use dujiang_types::Failure;

use crate::context::Context;
use crate::output::{self, Format, Paint};
use crate::progress::Progress;
use crate::resources::ARCHIVE_TIMEOUT;

pub use print::print;

/// Show and verify the signed reports of moves, failovers and drills
///
/// A report contains the timeline per layer, the impact on clients and the checker's result. Reports are
/// signed and hash-chained, so that modification or removal is detectable.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  dujiang evidence list
  dujiang evidence show drill-20261123-0190f3 --html report.html
  dujiang evidence verify                            all stored reports and their chain
  dujiang evidence verify --key public.pem report.html")]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// List the recent reports, newest first
    #[command(after_help = "Examples:\n  dujiang evidence list\n  dujiang evidence list -o json")]
    List {
        /// Instead list the reports of a month or day in UTC, including archived reports
        #[arg(long, value_name = "DATE")]
        period: Option<Period>,
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
    /// Show one report
    #[command(after_help = "Examples:
  dujiang evidence show election-unit-1-7
  dujiang evidence show election-unit-1-7 -o json
  dujiang evidence show election-unit-1-7 --html report.html")]
    Show {
        /// The report ID
        id: String,
        /// Write a self-contained HTML page that embeds the signed report
        #[arg(long, value_name = "FILE")]
        html: Option<PathBuf>,
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
    /// Verify the signatures of files, or the signatures and chain of all stored reports
    #[command(after_help = "\
Exits with 1 if verification fails. Without --key, all versions of the evidence key are trusted, as this
control host has them or else as the API lists them.
An auditor passes the key obtained from `dujiang evidence key`.

Examples:
  dujiang evidence verify
  dujiang evidence verify --key public.pem report.html report.json -o json")]
    Verify {
        /// Reports as JSON or HTML [default: all stored reports]
        files: Vec<PathBuf>,
        /// A trusted public key in PEM format; can be repeated
        #[arg(long = "key", value_name = "FILE")]
        keys: Vec<PathBuf>,
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
    /// Export all reports as JSON and HTML
    #[command(after_help = "Example:\n  dujiang evidence export /srv/audit/2026")]
    Export {
        /// Output directory; existing reports are not overwritten
        dir: PathBuf,
    },
    /// Print the public key that verifies the reports
    #[command(after_help = "Example:\n  dujiang evidence key > public.pem")]
    Key {
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
}

/// Lists, shows, verifies or exports the signed evidence reports, or prints the public key that verifies them.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    match &args.command {
        Command::List { period, output } => list(context, period.as_ref(), *output),
        Command::Show { id, html, output } => show(context, id, html.as_deref(), *output),
        Command::Verify {
            files,
            keys,
            output,
        } => verify::run(
            files,
            &keys::trusted_keys(context, keys)?,
            || fetch_all(context),
            *output,
        ),
        Command::Export { dir } => export(context, dir),
        Command::Key { output } => key(context, *output),
    }
}

fn list_request(client: &Client) -> Request {
    client
        .request(Method::GET, "/v1/evidence")
        .timeout(ARCHIVE_TIMEOUT)
}

fn list(context: &Context, period: Option<&Period>, format: Format) -> Result<(), Failure> {
    let mut request = list_request(&context.client()?.unscoped());
    if let Some(period) = period {
        request = request.query("period", period.as_str());
    }

    let list: EvidenceList = context.call(request.json())?;
    match format {
        Format::Json => output::json(&list),
        Format::Table if list.items.is_empty() => {
            eprintln!("no reports; --period YYYY-MM searches the archive");
            Ok(())
        }
        Format::Table => print::table(&list.items).print(),
    }
}

fn show(context: &Context, id: &str, page: Option<&Path>, format: Format) -> Result<(), Failure> {
    let envelope: Envelope = context.get(&format!("/v1/evidence/{id}"))?;
    if let Some(path) = page {
        write_page(path, &envelope)?;
        eprintln!("wrote {}", path.display());
        return Ok(());
    }

    let report = envelope
        .read_unverified()
        .map_err(|error| Failure::because("cannot decode the report", &error))?;
    match format {
        Format::Json => output::json(&report),
        Format::Table => print(&report, Paint::stdout()),
    }
}

fn export(context: &Context, dir: &Path) -> Result<(), Failure> {
    std::fs::create_dir_all(dir)
        .map_err(|error| Failure::because(format!("cannot create {}", dir.display()), &error))?;

    let envelopes = fetch_all(context)?;
    let mut written = 0;
    for (id, envelope) in &envelopes {
        if !dir.join(format!("{id}.json")).exists() {
            export_report(dir, id, envelope)?;
            written += 1;
        }
    }

    output::line(format_args!(
        "exported {written} of {} reports to {}",
        envelopes.len(),
        dir.display()
    ))
}

fn key(context: &Context, format: Format) -> Result<(), Failure> {
    let list: EvidenceList = context.call(context.client()?.unscoped().get("/v1/evidence"))?;
    match format {
        Format::Json => output::json(&BTreeMap::from([
            ("key", &list.key),
            ("fingerprint", &list.fingerprint),
        ])),
        Format::Table => output::text(&list.key),
    }
}

/// Fetches all signed evidence reports, including archived ones, as a map from report ID to report. The signatures are
/// not verified here.
fn fetch_all(context: &Context) -> Result<BTreeMap<String, Envelope>, Failure> {
    let client = context.client()?.unscoped();
    let progress = Progress::new();
    let envelopes = context.block_on(async {
        let mut list: EvidenceList = list_request(&client).query("months", "true").json().await?;
        for month in &list.archived_months {
            let older: EvidenceList = list_request(&client).query("period", month).json().await?;
            list.items.extend(older.items);
        }
        list.items.sort_by(|left, right| left.id.cmp(&right.id));
        list.items.dedup_by(|left, right| left.id == right.id);

        let mut envelopes = BTreeMap::new();
        for line in &list.items {
            progress.update(format_args!(
                "reading {} of {}",
                envelopes.len() + 1,
                list.items.len()
            ));

            // Retention may have deleted the report since it was listed.
            if let Some(envelope) = client.get_opt(&format!("/v1/evidence/{}", line.id)).await? {
                envelopes.insert(line.id.clone(), envelope);
            }
        }

        Ok(envelopes)
    });

    progress.clear();
    envelopes
}

fn write_page(path: &Path, envelope: &Envelope) -> Result<(), Failure> {
    let page = html::page(envelope)
        .map_err(|error| Failure::because("cannot render the report", &error))?;
    files::write_atomically(path, page.as_bytes(), files::MODE_PUBLIC)
        .map_err(Failure::file("write", path))
}
