//! `dujiang-bank audit`: runs the independent auditor on each local unit and prints its findings.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::Write as _;
use std::path::PathBuf;

use dujiang_bank::AuditExtract;
use dujiang_bank_auditor::{Report, audit};
use jiff::civil::Date;
use serde::Serialize;

use super::local_units::LocalUnits;

#[derive(Debug, Clone, clap::Args)]
#[command(after_help = "Examples:
  dujiang-bank audit --units DATA/dc/DC/units.json --secret DATA/dc/DC/keyring.json --identity DATA/dc/DC/identity/application-bank.pem")]
pub(crate) struct Args {
    /// The units file written by the agent. Repeat the three options for each data center with a part of a split unit.
    #[arg(long, value_name = "FILE", required = true)]
    units: Vec<PathBuf>,
    /// File with the platform's secret.
    #[arg(long, value_name = "FILE", required = true)]
    secret: Vec<PathBuf>,
    /// The bank's certificate bundle for that data center.
    #[arg(long, value_name = "FILE", required = true)]
    identity: Vec<PathBuf>,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

impl Args {
    /// The connection settings of each data center that the options name.
    pub(super) fn data_centers(&self) -> Result<Vec<LocalUnits>, Box<dyn Error>> {
        if self.units.len() != self.secret.len() || self.units.len() != self.identity.len() {
            return Err("--units, --secret and --identity must be given equally often".into());
        }

        let files = self.units.iter().zip(&self.secret).zip(&self.identity);
        let data_centers = files.map(|((units, secret), identity)| LocalUnits {
            units: units.clone(),
            secret: secret.clone(),
            identity: identity.clone(),
        });
        Ok(data_centers.collect())
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Format {
    /// Human-readable text.
    #[default]
    Text,
    /// One line of JSON for each audit, with the findings by unit. The parts of a split unit share the key `A+B`.
    Json,
}

/// The audit result of one unit, or of one family of units that are related by splits.
#[derive(Debug, Serialize)]
struct Audit {
    /// The last closed day. Interest and the trial balance are audited up to and including this day.
    closed_through: Date,
    /// The number of accounts whose interest the auditor could not recompute, by product code.
    skipped: BTreeMap<String, u64>,
    #[serde(flatten)]
    report: Report,
}

impl Audit {
    fn of(extract: AuditExtract) -> Self {
        let AuditExtract { input, skipped, .. } = extract;
        Self {
            closed_through: input.closed_through,
            skipped,
            report: audit(&input),
        }
    }

    fn print(&self, unit: &str) -> std::io::Result<()> {
        let mut out = std::io::stdout().lock();
        let counts = self.report.coverage;
        let findings = self.report.counts.values().sum::<u64>();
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
            writeln!(
                out,
                "{unit}: interest of {accounts} accounts of {product} was not recomputed"
            )?;
        }

        self.report
            .findings
            .iter()
            .try_for_each(|finding| writeln!(out, "{unit}: {finding}"))
    }
}

/// The auditor has no findings, but has not examined every account.
#[derive(Debug, thiserror::Error)]
#[error("the audit is incomplete, because the interest of {0} accounts was not recomputed")]
pub(crate) struct Incomplete(u64);

pub(crate) async fn run(args: Args) -> Result<(), Box<dyn Error>> {
    match require_no_findings(args).await? {
        0 => Ok(()),
        skipped => Err(Incomplete(skipped).into()),
    }
}

/// Audits the units and prints the results. Returns the number of accounts whose interest was not recomputed.
pub(super) async fn require_no_findings(args: Args) -> Result<u64, Box<dyn Error>> {
    let mut primaries = Vec::new();
    let mut audits = BTreeMap::new();
    let mut errors = Vec::new();
    for data_center in args.data_centers()? {
        match data_center.units().await {
            Ok(found) => primaries.extend(found),
            Err(error) => errors.push(error.to_string()),
        }
    }

    for family in AuditExtract::families(primaries).await? {
        let name = family
            .iter()
            .map(|unit| unit.unit().name().as_str())
            .collect::<Vec<_>>()
            .join("+");
        match AuditExtract::read(&family).await {
            Ok(extract) => drop(audits.insert(name, Audit::of(extract))),
            Err(error) => errors.push(format!("{name}: {error}")),
        }
    }

    if args.output == Format::Json {
        writeln!(std::io::stdout(), "{}", serde_json::to_string(&audits)?)?;
    } else {
        audits
            .iter()
            .try_for_each(|(unit, audit)| audit.print(unit))?;
    }

    let failed = audits.iter().filter(|(_, audit)| !audit.report.is_clean());
    errors.extend(failed.map(|(unit, _)| format!("the audit of {unit} found discrepancies")));
    if errors.is_empty() {
        Ok(audits
            .values()
            .flat_map(|audit| audit.skipped.values())
            .sum())
    } else {
        Err(errors.join("; ").into())
    }
}
