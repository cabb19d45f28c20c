//! `dujiang db restore` and `dujiang db activate`.

use dujiang_api::operation::OperationSpec;
use dujiang_api::{DcId, UnitId};
use dujiang_client::Method;
use dujiang_database::command::{CopyEndpoint, OpenCopyRequest};
use dujiang_database::operation::{ActivateCopy, RestoreDatabase};
use dujiang_database::series::RecoveryTarget;
use dujiang_install::Failure;
use jiff::Timestamp;

use super::list::AGENT_TIMEOUT;
use crate::context::Context;
use crate::operations::{self, StartOptions};
use crate::progress::Progress;

/// Restore a unit's database into a new read-only copy
///
/// The unit keeps serving. Query the copy with `dujiang db psql --copy`, or make it the unit's database with
/// `dujiang db activate`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  dujiang db restore unit-1 --to 2026-12-26T09:30:00+08:00 --name before-incident
  dujiang db restore unit-1 --backup 20261226-020000F")]
pub(super) struct RestoreArgs {
    /// The unit
    unit: UnitId,
    /// The time to recover to, with a UTC offset [default: the end of the archive]
    #[arg(long, value_name = "TIME")]
    to: Option<Timestamp>,
    /// Recover only to the end of this backup
    #[arg(long, value_name = "LABEL", conflicts_with = "to")]
    backup: Option<String>,
    /// The copy's name [default: restore-DATE-TIME]
    #[arg(long)]
    name: Option<String>,
    /// A series of an earlier database, from `dujiang db backups`
    #[arg(long)]
    series: Option<String>,
    /// The data center of the copy [default: that of a standby]
    #[arg(long)]
    dc: Option<DcId>,
    #[command(flatten)]
    options: StartOptions,
}

/// Make a copy the unit's database, after approval
///
/// This discards every commit that the copy lacks, and does not undo their effects on other units. The unit does not serve
/// until a standby has cloned the copy. The replaced data is kept as the copy `replaced-EPOCH`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  dujiang db activate unit-1 before-incident")]
pub(super) struct ActivateArgs {
    /// The unit
    unit: UnitId,
    /// The copy
    copy: String,
    /// Its data center, if several have a copy of that name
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

pub(super) fn activate(
    ActivateArgs {
        unit,
        copy,
        dc,
        options,
    }: &ActivateArgs,
    context: &Context,
) -> Result<(), Failure> {
    let CopyEndpoint {
        dc,
        recovered_until,
        ..
    } = open_copy(unit, copy, dc.clone(), context)?;
    let params = ActivateCopy {
        database: unit.clone(),
        copy: copy.clone(),
        dc,
        as_of: recovered_until,
    };

    operations::start(&OperationSpec::new(&params), options, context)
}

pub(super) fn open_copy(
    unit: &UnitId,
    copy: &str,
    dc: Option<DcId>,
    context: &Context,
) -> Result<CopyEndpoint, Failure> {
    dujiang_api::ids::check_name(copy).map_err(|error| Failure::usage(error.to_string()))?;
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
