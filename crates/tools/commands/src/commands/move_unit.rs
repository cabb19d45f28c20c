//! `dujiang move`: planned switchover of a unit; shorthand for `operation start move`.

use dujiang_api::operation::{Move, OperationSpec};
use dujiang_types::{DcId, Failure, UnitId};

use crate::context::Context;
use crate::operations::{self, StartOptions};

/// Switch a unit over to another data center without failing requests
#[derive(Debug, clap::Args)]
#[command(after_help = "\
With `approve_moves: true` in the platform's settings, another user must approve the move.

Examples:
  dujiang move unit-1 --to chengdu-2
  dujiang move unit-1 --to chengdu-2 --no-wait -o json")]
pub struct Args {
    /// The unit, as NAME or SCOPE/NAME
    unit: String,
    /// The new home: a data center with a replica of the unit
    #[arg(long, value_name = "DC")]
    to: DcId,
    #[command(flatten)]
    options: StartOptions,
}

/// Requests a planned switchover of a unit to another data center, and by default waits for the outcome.
pub fn run(Args { unit, to, options }: &Args, context: &Context) -> Result<(), Failure> {
    let (client, name) = context.client()?.resolve(unit)?;
    let unit = UnitId::new(name).map_err(|error| Failure::usage(error.to_string()))?;

    operations::start_with(
        &client,
        &OperationSpec::new(&Move {
            unit,
            to: to.clone(),
        }),
        options,
        context,
    )
}
