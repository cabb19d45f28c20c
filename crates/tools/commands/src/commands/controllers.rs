//! `dujiang controllers`: shows what the control plane is reconciling, and which objects fail.

use dujiang_api::status::controller::ControllerView;
use dujiang_types::Failure;
use jiff::Timestamp;

use crate::context::Context;
use crate::format::age;
use crate::output::{self, Format};
use crate::table::{Cell, Table, Tone};

/// Show the controllers' last results and their failing objects
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  dujiang controllers
  dujiang controllers -o json")]
pub struct Args {
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

/// Prints the state of each controller of the control plane, and the objects whose reconciliation fails.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let client = context.client()?;
    let controllers: Vec<ControllerView> = context.call(client.get("/v1/controllers"))?;
    if args.output == Format::Json {
        return output::json(&controllers);
    }

    let now = Timestamp::now();
    summary(&controllers, now).print()?;

    if controllers.iter().any(|controller| controller.failing > 0) {
        output::line("")?;
        failures(&controllers, now).print()?;
    }
    Ok(())
}

fn summary(controllers: &[ControllerView], now: Timestamp) -> Table {
    let mut table = Table::new(&[
        "NAME", "RESULT", "QUEUED", "RUNNING", "RUNS", "ERRORS", "LAST RUN",
    ]);
    for controller in controllers {
        let last = controller.last.as_ref();
        let result = match (controller.failing, last) {
            (0, None) => Cell::new("not run", Tone::Plain),
            (0, Some(_)) => Cell::new("ok", Tone::Good),
            (failing, _) => Cell::new(format!("{failing} failing"), Tone::Bad),
        };

        table.row([
            controller.name.as_str().into(),
            result,
            controller.queued.to_string().into(),
            controller.running.to_string().into(),
            controller.reconciliations.to_string().into(),
            controller.errors.to_string().into(),
            last.map_or_else(|| "-".to_owned(), |last| age(now, last.at))
                .into(),
        ]);
    }

    table
}

fn failures(controllers: &[ControllerView], now: Timestamp) -> Table {
    let mut table = Table::new(&["CONTROLLER", "OBJECT", "LAST ATTEMPT", "ERROR"]);
    for controller in controllers {
        for failure in &controller.failures {
            table.row([
                controller.name.as_str().into(),
                failure.key.as_str().into(),
                age(now, failure.at).into(),
                failure.error.as_deref().unwrap_or_default().into(),
            ]);
        }
    }

    table
}
