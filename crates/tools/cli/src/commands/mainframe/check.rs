//! `dujiang mainframe check`: applies a mapping to an extract, without a platform.

use std::path::PathBuf;

use dujiang_commands::context::Context;
use dujiang_commands::output::{self, Format};
use dujiang_commands::table::Table;
use dujiang_migration::{Coverage, Extract, Mapping};
use dujiang_types::Failure;

use super::report;

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The directory with the datasets
    extract: PathBuf,
    /// The mapping file, which says how the datasets become the application's records
    #[arg(long, value_name = "FILE")]
    mapping: PathBuf,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

pub(super) fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let extract = Extract {
        mapping: Mapping::read(&args.mapping).map_err(Failure::usage)?,
        dir: args.extract.clone(),
        position: 0,
        is_delta: false,
    };
    let coverage = context.block_on(async { extract.check().await.map_err(Failure::failed) })?;

    match args.output {
        Format::Json => output::json(&coverage)?,
        Format::Table => print(&coverage)?,
    }
    if coverage.rejected.is_empty() && coverage.unexplained() == 0 {
        Ok(())
    } else {
        Err(Failure::silent(1))
    }
}

fn print(coverage: &Coverage) -> Result<(), Failure> {
    let mut table = Table::new(&["TYPE", "SOURCE", "MATCHED"]);
    for rule in &coverage.rules {
        table.row(
            [
                rule.kind.clone(),
                rule.source.clone(),
                rule.matched.to_string(),
            ]
            .map(Into::into),
        );
    }
    table.print()?;

    for (reason, count) in &coverage.rejected {
        output::line(format_args!("{count} × {reason}"))?;
    }
    report::print_coverage(coverage)?;
    output::line(
        "only the application knows its types, keys and other fields; \
         `dujiang mainframe load --dry-run` checks them",
    )
}
