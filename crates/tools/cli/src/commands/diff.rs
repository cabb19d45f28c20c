//! `dujiang diff`: compares the live resources with the result of a dry-run `apply`, field by field.

use std::path::PathBuf;

use dujiang_commands::changes;
use dujiang_commands::context::Context;
use dujiang_commands::output::{self, Paint};
use dujiang_types::Failure;

use super::apply;

/// Show what `apply` would change
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Exits with 1 if there are differences.\n\nExample:\n  dujiang diff -f examples/two-regions.yaml"
)]
pub struct Args {
    /// Input file as for `apply`, or - for standard input
    #[arg(short, long, value_name = "FILE")]
    filename: PathBuf,
}

/// Prints the fields that applying the input file would change, using a dry run. Exits with 1 if there are differences.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let documents = apply::read_in_scope(&args.filename, context)?;
    let paint = Paint::stdout();
    let mut lines = Vec::new();
    context.block_on(apply::apply(
        &context.client()?,
        documents,
        apply::Mode::DryRun,
        |change| {
            let fields = changes::lines(&change.diff(), paint);
            if change.old.is_none() || !fields.is_empty() {
                lines.push(
                    paint.bold(change.key) + if change.old.is_none() { " (new)" } else { "" },
                );
                lines.extend(fields);
            }
        },
    ))?;
    lines.iter().try_for_each(output::line)?;

    if lines.is_empty() {
        Ok(())
    } else {
        Err(Failure::silent(1))
    }
}
