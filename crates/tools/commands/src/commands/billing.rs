//! `dujiang billing`: month-to-date costs, estimates and FOCUS exports.

use std::time::Duration;

use dujiang_client::{Client, Method, Request};
use dujiang_iaas::billing::rating::CostReport;
use dujiang_iaas::kinds::TenantSpec;
use dujiang_iaas::money::Decimal;
use dujiang_types::Failure;

use crate::context::Context;
use crate::output::{self, Format};
use crate::provision::{describe_estimate, estimate};
use crate::scopes::ListScope;
use crate::table::{Cell, Table, Tone};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Show costs, estimate them, or export them
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Invoices are resources: `dujiang get invoices`.

Examples:
  dujiang billing costs
  dujiang billing export --month 2026-11 > focus.csv")]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Show a month's costs so far, by tenant, environment, shared application and meter
    #[command(
        after_help = "Examples:\n  dujiang billing costs\n  dujiang billing costs --scope emei/loans --month 2026-11 -o json"
    )]
    Costs {
        #[command(flatten)]
        selection: Selection,
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
    /// Estimate the cost of a machine and of storage
    #[command(after_help = "Example:\n  dujiang billing estimate --flavor small --storage-gib 100")]
    Estimate {
        /// The flavor of a running machine
        #[arg(long, required_unless_present = "storage_gib")]
        flavor: Option<String>,
        /// Volumes and snapshots in GiB
        #[arg(long, value_name = "GIB")]
        storage_gib: Option<u64>,
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
    /// Write a month's charges as CSV in FOCUS 1.2
    #[command(
        after_help = "Example:\n  dujiang billing export --scope emei --month 2026-11 > focus.csv"
    )]
    Export {
        #[command(flatten)]
        selection: Selection,
        /// Write the file for a program: without a byte order mark, and without the tabs that protect text in a spreadsheet
        #[arg(long)]
        raw: bool,
    },
}

#[derive(Debug, clap::Args)]
struct Selection {
    #[command(flatten)]
    list_scope: ListScope,
    /// The month in UTC+8 [default: the current one]
    #[arg(long, value_name = "YYYY-MM")]
    month: Option<String>,
}

impl Selection {
    fn request(&self, context: &Context, path: &str) -> Result<Request, Failure> {
        let request = self
            .list_scope
            .client(context)?
            .request(Method::GET, path)
            .timeout(TIMEOUT);
        Ok(match &self.month {
            Some(month) => request.query("month", month),
            None => request,
        })
    }
}

/// Prints a month's costs, estimates the cost of a machine or storage, or exports a month's charges as FOCUS CSV.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let client = &context.client()?;
    context.block_on(async {
        match &args.command {
            Command::Costs { selection, output } => {
                let report: CostReport = selection
                    .request(context, "/v1/billing/costs")?
                    .json()
                    .await?;
                if *output == Format::Json {
                    output::json(&report)
                } else {
                    print_costs(client, &report).await
                }
            }
            Command::Estimate {
                flavor,
                storage_gib,
                output,
            } => {
                let estimate =
                    estimate(client, flavor.as_deref(), storage_gib.unwrap_or_default()).await?;
                if *output == Format::Json {
                    output::json(&estimate)
                } else {
                    output::line(describe_estimate(&estimate))
                }
            }
            Command::Export { selection, raw } => {
                let mut request = selection.request(context, "/v1/billing/export")?;
                if *raw {
                    request = request.query("raw", "true");
                }
                output::response(request.send().await?).await
            }
        }
    })
}

async fn print_costs(client: &Client, report: &CostReport) -> Result<(), Failure> {
    let tenants = client
        .unscoped()
        .resources::<TenantSpec>()
        .list(None)
        .await?;
    // Four decimal places show the first seconds of usage.
    let amount = |cost: Decimal| {
        Cell::from(format!(
            "{:>12}",
            Decimal(cost.0 - cost.0 % (Decimal::ONE.0 / 10_000))
        ))
    };
    let mut table = Table::new(&["GROUP", "NAME", &format!("{:>12}", "COST"), "BUDGET"]);

    for (name, &cost) in &report.tenants {
        let budget = match tenants
            .iter()
            .find(|tenant| tenant.name() == name)
            .and_then(|tenant| tenant.spec.budget)
        {
            Some(budget) if cost > budget.into() => {
                Cell::new(format!("{budget}, exceeded"), Tone::Bad)
            }
            budget => budget.map_or_default(String::from).into(),
        };
        table.row(["tenant".into(), name.into(), amount(cost), budget]);
    }

    let unallocated = Some(("tenant", "(unallocated)".to_owned(), report.unallocated))
        .filter(|(.., cost)| cost.0 != 0);
    let scopes = report
        .scopes
        .iter()
        .map(|(key, cost)| match key.strip_prefix("applications/") {
            // A tenant may be called `applications`, but the path of its environment has another slash.
            Some(shared) if !shared.contains('/') => ("application", shared.to_owned(), *cost),
            _ => ("scope", key.clone(), *cost),
        });
    let meters = report
        .meters
        .iter()
        .map(|(meter, cost)| ("meter", meter.to_string(), *cost));
    for (group, name, cost) in unallocated.into_iter().chain(scopes).chain(meters) {
        table.row([group.into(), name.into(), amount(cost)]);
    }

    table.row([
        "total".into(),
        report.currency.as_str().into(),
        amount(report.total),
    ]);
    output::line(format_args!(
        "Usage from {:.0} to {:.0}",
        report.from, report.to
    ))?;

    table.print()
}
