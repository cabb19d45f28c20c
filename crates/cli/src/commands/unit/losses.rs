//! `dujiang unit losses UNIT`

use std::path::PathBuf;

use dujiang_testkit::losses::{self, Acknowledged, Answers, Lost, Proposal};
use dujiang_testkit::platform::Platform;
use dujiang_testkit::verify::UnitSource;
use dujiang_types::UnitId;
use dujiang_types::loss::Losses;
use dujiang_types::unit::Unit;

use crate::client::Client;
use crate::commands::load;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::{self, Paint};
use crate::table::{Cell, Table, Tone};

/// Show what was lost by promotions without proof: each transfer, whether its client was told, and what to do
#[derive(Debug, clap::Args)]
#[command(after_help = "\
When an old home returns with a log that differs, what only it has is written down before any of it is
discarded. Here it is compared with what clients were told (the gateways' journals) and with the books as they
are now: what a client has sent again since is not lost. Needs the platform's folder, and the unit's database.
An interval whose commits can be neither proven replicated nor listed is reported as unknown.

Examples:
  dujiang unit losses unit-1
  dujiang unit losses unit-1 -o csv > losses.csv")]
pub(super) struct Args {
    /// The unit
    unit: UnitId,
    /// How to print
    #[arg(short, long, value_enum, default_value_t)]
    output: Shape,
}

/// How losses are printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum)]
enum Shape {
    /// Aligned columns for people
    #[default]
    Table,
    /// JSON for programs
    Json,
    /// Comma-separated values, for a spreadsheet
    Csv,
}

/// Runs the command.
pub(super) fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let platform = Platform::open(context.data()).map_err(|e| load::no_platform(&e))?;
    let unreadable = |e: std::io::Error| Failure::because("what was lost cannot be read", &e);
    let manifests = losses::manifests(platform.data(), Some(&args.unit)).map_err(unreadable)?;
    let answers = Answers::read(platform.data()).map_err(unreadable)?;
    let mut sources = UnitSource::of_platform(&platform);
    sources.retain(|source| source.unit == args.unit);
    let wanted = losses::keys(&manifests);
    let books = context.block_on(async {
        let books = losses::in_the_books(&sources, &wanted).await;
        books.map_err(|e| Failure::because("the books cannot be read", &e))
    })?;
    let lost = losses::compare(&manifests, &answers, &books);
    let record = context
        .block_on(async { Client::of(context)?.get::<Unit>(&format!("/v1/units/{}", args.unit)).await });
    let gaps = gaps(record, &manifests);
    for gap in &gaps {
        match args.output {
            Shape::Table => output::line(format_args!("unknown: {gap}"))?,
            Shape::Json | Shape::Csv => eprintln!("unknown: {gap}"),
        }
    }
    match args.output {
        Shape::Json => output::json(&serde_json::json!({ "lost": lost, "unknown": gaps })),
        Shape::Csv => output::bytes(losses::csv(&lost).as_bytes()),
        Shape::Table if lost.is_empty() && !gaps.is_empty() => Ok(()),
        Shape::Table if lost.is_empty() => output::line(format_args!("nothing of {} was lost", args.unit)),
        Shape::Table => output::bytes(table(&lost).render(Paint::stdout()).as_bytes()),
    }
}

/// Reasons why the list of lost transfers may be incomplete. A former primary's manifest accounts for its epoch.
fn gaps(record: Result<Unit, Failure>, manifests: &[(PathBuf, Losses)]) -> Vec<String> {
    let mut gaps = Vec::new();
    match record {
        Ok(unit) => {
            for interval in &unit.status.unverified {
                if !manifests
                    .iter()
                    .any(|(_, found)| found.dc == interval.dc && found.epoch == Some(interval.epoch))
                {
                    gaps.push(interval.to_string());
                }
            }
        }
        Err(failure) => gaps.push(format!("the unit's record cannot be read: {}", failure.message())),
    }
    for (file, manifest) in manifests {
        gaps.extend(
            manifest.incomplete.iter().map(|why| format!("{} is not complete: {why}", file.display())),
        );
    }
    gaps
}

fn table(lost: &[Lost]) -> Table {
    let headings = ["AT", "KIND", "FROM", "TO", "AMOUNT (MINOR)", "KEY", "ACKNOWLEDGED", "PROPOSAL"];
    let mut table = Table::new(&headings);
    for lost in lost {
        let transfer = &lost.transfer;
        let tone = match (lost.proposal, lost.acknowledged) {
            (Proposal::Nothing, _) => Tone::Good,
            (_, Acknowledged::Yes) => Tone::Bad,
            _ => Tone::Busy,
        };
        let proposal = match lost.proposal {
            Proposal::Repost => "post its entries again",
            Proposal::Nothing => "nothing: it is in the books",
            Proposal::Client => "nothing: its client was told that it failed",
            Proposal::Ask => "ask its client",
        };
        table.row([
            transfer.at.as_str().into(),
            transfer.kind.as_str().into(),
            transfer.account.as_str().into(),
            transfer.to.as_deref().unwrap_or("-").into(),
            format!("{} {}", transfer.amount_minor, transfer.currency).into(),
            transfer.key.as_deref().unwrap_or("-").into(),
            lost.acknowledged.to_string().into(),
            Cell::new(proposal, tone),
        ]);
    }
    table
}
