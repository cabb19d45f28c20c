//! `dujiang-bank audit`: runs the independent auditor on each local unit and prints its findings.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::Write as _;

use dujiang_bank::AuditExtract;
use dujiang_bank_auditor::{Report, audit};
use jiff::civil::Date;
use serde::Serialize;

use super::local_units::LocalUnits;

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  dujiang-bank audit --units DATA/dc/DC/units.json --secret DATA/secret --identity DATA/dc/DC/identity/application-bank.pem")]
pub(crate) struct Args {
    #[command(flatten)]
    home: LocalUnits,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
enum Format {
    /// Human-readable text.
    #[default]
    Text,
    /// One JSON document with the findings by unit.
    Json,
}

/// Audit result of one unit.
#[derive(Debug, Serialize)]
struct Audit {
    /// Last closed day; interest and the trial balance are audited through it.
    closed_through: Date,
    /// Accounts whose interest was not recomputed, by product.
    skipped: BTreeMap<String, u64>,
    #[serde(flatten)]
    report: Report,
}

impl Audit {
    fn of(extract: AuditExtract) -> Self {
        let AuditExtract { input, skipped, .. } = extract;
        Self { closed_through: input.closed_through, skipped, report: audit(&input) }
    }

    fn print(&self, unit: &str) -> std::io::Result<()> {
        let mut out = std::io::stdout().lock();
        let (counts, findings) = (self.report.coverage, self.report.counts.values().sum::<u64>());
        writeln!(
            out,
            "{unit}: {findings} findings; closed through {}; {} entries, {} balances, {} lines of the general ledger; \
             {} deposits, {} time deposits and {} loans recomputed",
            self.closed_through,
            counts.entries,
            counts.balances,
            counts.lines,
            counts.deposits,
            counts.time_deposits,
            counts.loans
        )?;
        for (product, accounts) in &self.skipped {
            writeln!(out, "{unit}: interest of {accounts} accounts of {product} was not recomputed")?;
        }
        self.report.findings.iter().try_for_each(|finding| writeln!(out, "{unit}: {finding}"))
    }
}

pub(crate) async fn run(args: Args) -> Result<(), Box<dyn Error>> {
    let mut audits = BTreeMap::new();
    for unit in args.home.units().await? {
        let name = unit.unit().name().to_string();
        let extract = AuditExtract::read(&unit).await.map_err(|error| format!("{name}: {error}"))?;
        audits.insert(name, Audit::of(extract));
    }
    if args.output == Format::Json {
        writeln!(std::io::stdout(), "{}", serde_json::to_string(&audits)?)?;
    } else {
        audits.iter().try_for_each(|(unit, audit)| audit.print(unit))?;
    }
    let failed: Vec<&str> =
        audits.iter().filter(|(_, audit)| !audit.report.is_clean()).map(|(unit, _)| unit.as_str()).collect();
    if failed.is_empty() {
        Ok(())
    } else {
        Err(format!("the audit of {} found discrepancies", failed.join(", ")).into())
    }
}
