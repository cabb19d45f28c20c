//! `dujiang db restore`: restores a unit's database from a backup into a read-only copy.

use dujiang_api::operation::OperationSpec;
use dujiang_client::Method;
use dujiang_commands::context::Context;
use dujiang_commands::operations::{self, StartOptions};
use dujiang_commands::progress::Progress;
use dujiang_database::command::{CopyEndpoint, OpenCopyRequest};
use dujiang_database::operation::RestoreDatabase;
use dujiang_database::series::RecoveryTarget;
use dujiang_types::{DcId, Failure, UnitId};
use jiff::Timestamp;

use super::list::AGENT_TIMEOUT;

/// Restore a unit's database into a new read-only copy
///
/// The unit keeps serving. Query the copy with `dujiang db psql --copy`. To put restored data into service, use
/// `dujiang app restore`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  dujiang db restore unit-1 --to 2026-12-26T09:30:00+08:00 --name before-incident
  dujiang db restore unit-1 --backup 20261226-020000F")]
pub(super) struct RestoreArgs {
    /// The unit
    unit: UnitId,
    /// The time to restore to, with a UTC offset [default: the end of the archive]
    #[arg(long, value_name = "TIME", value_parser = dujiang_commands::argument_error::parse_timestamp)]
    to: Option<Timestamp>,
    /// Restore only to the end of this backup
    #[arg(long, value_name = "LABEL", conflicts_with = "to")]
    backup: Option<String>,
    /// The name of the new read-only copy [default: restore-DATE-TIME]
    #[arg(long)]
    name: Option<String>,
    /// Restore from this backup series of one of the unit's earlier databases; see `dujiang db backups`
    #[arg(long)]
    series: Option<String>,
    /// The data center of the copy [default: a standby's data center]
    #[arg(long)]
    dc: Option<DcId>,
    #[command(flatten)]
    options: StartOptions,
}

pub(super) fn restore(args: &RestoreArgs, context: &Context) -> Result<(), Failure> {
    let to = args
        .to
        .map(RecoveryTarget::Time)
        .or_else(|| args.backup.clone().map(RecoveryTarget::Backup));
    let params = RestoreDatabase {
        database: args.unit.clone(),
        copy: args.name.clone().unwrap_or_else(|| {
            Timestamp::now()
                .strftime("restore-%Y%m%d-%H%M%S")
                .to_string()
        }),
        to: to.unwrap_or_default(),
        series: args.series.clone(),
        dc: args.dc.clone(),
    };

    operations::start(&OperationSpec::new(&params), &args.options, context)
}

pub(super) fn open_copy(
    unit: &UnitId,
    copy: &str,
    dc: Option<DcId>,
    context: &Context,
) -> Result<CopyEndpoint, Failure> {
    dujiang_types::ids::check_name(copy).map_err(|error| Failure::usage(error.to_string()))?;
    let client = context.client()?;
    let progress = Progress::new();
    progress.update(format_args!("starting {copy}"));

    let request = client.request(
        Method::POST,
        &format!("/v1/units/{unit}/copies/{copy}/open"),
    );
    context.call(
        request
            .body(&OpenCopyRequest { dc })
            .timeout(AGENT_TIMEOUT)
            .json(),
    )
}
