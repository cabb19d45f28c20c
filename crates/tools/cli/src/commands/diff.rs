//! `dujiang diff`: compares the live resources with the result of a dry-run `apply`, field by field.

use std::collections::BTreeSet;
use std::path::PathBuf;

use dujiang_install::Failure;
use serde_json::Value;

use super::apply;
use crate::context::Context;
use crate::output::{self, Paint};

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

/// Runs the command.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let documents = apply::read(&args.filename)?;
    let paint = Paint::stdout();
    let mut lines = Vec::new();
    context.block_on(apply::apply(
        &context.client()?,
        documents,
        true,
        |change| {
            let [old, new] = change.writable_fields();
            let fields = diff("", &old, &new, paint);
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

/// Returns a `-` and a `+` line for each field that differs. Lists are compared as a whole.
fn diff(path: &str, old: &Value, new: &Value, paint: Paint) -> Vec<String> {
    if [old, new]
        .iter()
        .all(|value| value.is_object() || value.is_null())
    {
        let fields = [old, new].into_iter().filter_map(Value::as_object);
        let keys: BTreeSet<_> = fields.flat_map(serde_json::Map::keys).collect();
        return keys
            .into_iter()
            .flat_map(|key| diff(&format!("{path}.{key}"), &old[key], &new[key], paint))
            .collect();
    }

    let path = path.trim_start_matches('.');
    let lines = [
        (old, paint.red(format!("- {path}: {old}"))),
        (new, paint.green(format!("+ {path}: {new}"))),
    ];
    lines
        .into_iter()
        .filter(|(value, _)| old != new && !value.is_null())
        .map(|(_, line)| line)
        .collect()
}
