//! `dujiang db psql`: runs psql with short-lived credentials.

use dujiang_api::unit::UnitSpec;
use dujiang_commands::context::Context;
use dujiang_commands::psql::{self, Access};
use dujiang_types::{DcId, Failure, UnitId};
use tokio::signal::unix::{SignalKind, signal};

use super::restore::open_copy;

/// Open a psql session, read-only by default
///
/// The credentials expire after three hours, and the request for them is audited. The command exits with psql's exit
/// code.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  dujiang db psql unit-1
  dujiang db psql unit-1 --dc guiyang-1 -- -c 'SELECT count(*) FROM accounts'
  dujiang db psql unit-1 --copy before-incident")]
pub(super) struct Args {
    /// The unit
    unit: UnitId,
    /// Connect to the replica or copy in this data center [default: the primary]
    #[arg(long)]
    dc: Option<DcId>,
    /// Connect to this copy
    #[arg(long, value_name = "NAME")]
    copy: Option<String>,
    /// Write as the application, after an approved `dujiang db request-write`; every statement is logged
    #[arg(long, conflicts_with_all = ["dc", "copy"])]
    write: bool,
    /// Arguments for psql
    #[arg(last = true)]
    psql: Vec<String>,
}

pub(super) fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let copy = args
        .copy
        .as_ref()
        .map(|copy| open_copy(&args.unit, copy, args.dc.clone(), context))
        .transpose()?;
    let client = context.client()?;

    let status = context.block_on(async {
        let unit = client
            .resources::<UnitSpec>()
            .get(args.unit.as_str())
            .await?;
        let address = match &copy {
            Some(copy) => copy.address,
            None => {
                psql::replica_address(
                    &client,
                    &unit,
                    args.dc.as_ref().unwrap_or(&unit.status.home),
                )
                .await?
            }
        };

        let access = if args.write {
            Access::Write
        } else {
            Access::Read(copy.and_then(|copy| copy.secret_version))
        };
        let (mut psql, _credentials) = psql::command(&client, &unit, address, access).await?;
        psql.args(&args.psql);

        // Ctrl-C cancels psql's statement, and must not end this process before it has removed the key.
        let _interrupt = signal(SignalKind::interrupt())
            .map_err(|error| Failure::because("cannot handle SIGINT", &error))?;
        psql.status()
            .await
            .map_err(|error| psql::not_started(&error))
    })?;

    if status.success() {
        return Ok(());
    }

    Err(Failure::silent(
        status
            .code()
            .and_then(|code| code.try_into().ok())
            .unwrap_or(1),
    ))
}
