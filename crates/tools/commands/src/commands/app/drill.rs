//! `dujiang app drill`: starts or cancels the recovery drill of a deployed application.

use dujiang_api::operation::OperationSpec;
use dujiang_api::operation::command::{DrillCommands, RecoveryDrill};
use dujiang_client::Method;
use dujiang_types::{AppId, Failure, OperationId};

use crate::context::Context;
use crate::operations::{self, StartOptions};

/// Test whether an application's release survives the loss of a data center; only in the dev/test zone
///
/// Starts the load, kills all processes of the application's environment in one data center, waits for the failover, and
/// runs the check. Other environments are not affected. The signed report is attached to the release. Exits with 1 unless
/// the drill passes.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Omit --load and --check if the application's pipeline stage has a recovery_drill. The drill continues after Ctrl-C.

Examples:
  dujiang app drill orders --load 'python3 drill.py load' --check 'python3 drill.py check'
  dujiang app drill orders -o json
  dujiang app drill orders --cancel recovery-drill-orders-019b5f3a7c2e41d0")]
pub(super) struct DrillArgs {
    /// The application
    #[arg(value_name = "APPLICATION")]
    name: AppId,
    /// A shell command that writes to `APPLICATION_URL` until it is stopped, and prints `ack ID` for each acknowledged write
    #[arg(long, value_name = "COMMAND", requires = "check")]
    load: Option<String>,
    /// A shell command that reads the acknowledged IDs from standard input, and fails if a write is missing
    #[arg(long, value_name = "COMMAND", requires = "load")]
    check: Option<String>,
    /// Instead cancel this running drill, which ends its outage
    #[arg(long, value_name = "OPERATION", conflicts_with_all = ["load", "check", "dry_run"])]
    cancel: Option<OperationId>,
    #[command(flatten)]
    options: StartOptions,
}

pub(super) fn run(args: &DrillArgs, context: &Context) -> Result<(), Failure> {
    if let Some(operation) = &args.cancel {
        let path = format!(
            "/v1/applications/{}/operations/{operation}/cancel",
            args.name
        );
        let response = context.call(context.client()?.request(Method::POST, &path).json())?;
        return operations::print(&response, args.options.follow.output);
    }

    let commands = args.load.clone().zip(args.check.clone());
    let drill = RecoveryDrill {
        application: args.name.clone(),
        commands: commands.map(|(load, check)| DrillCommands { load, check }),
    };
    operations::start(&OperationSpec::new(&drill), &args.options, context)
}
