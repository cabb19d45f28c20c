//! `dujiang app restore`: restores an application's data to an earlier time.

use dujiang_api::operation::OperationSpec;
use dujiang_database::operation::RestoreApplication;
use dujiang_types::{AppId, Failure, Scope, ScopeLevel, UnitId};
use jiff::Timestamp;

use crate::context::Context;
use crate::operations::{self, StartOptions};
use crate::scopes;

/// Return an application's data to an earlier time, after approval
///
/// The application serves while its backups are restored. It is then closed until the restored data is reconciled, has
/// passed its check, and is cloned by a standby. A failure before that check changes nothing. Each replaced database is
/// kept as the copy `replaced-EPOCH`.
///
/// A bucket returns to its last backup before the given time, and keeps the later objects that were written before that
/// time. If objects of that backup were deleted since, the restore counts them, and fails before the application is
/// closed, unless it has --restore-deleted-objects or --omit-deleted-objects.
///
/// A volume can return only to the time of a backup, so any other time needs --restore-volume or --keep-volume.
/// Replaced files are kept as a new backup. A durable cache is not restored, so it needs --keep-cache.
///
/// If a schema migration followed the time of --to, the restore needs --keep-schema or --migrate. Without either, it
/// lists the migrations, and fails before the application is closed.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  dujiang app restore shop --to 2026-12-26T09:30:00+08:00
  dujiang app restore shop --to 2026-12-26T09:30:00+08:00 --unit unit-2
  dujiang app restore shop --into emeishan/web/staging
  dujiang app restore shop --backup shop-4f3c2a1b")]
#[expect(
    clippy::struct_excessive_bools,
    reason = "independent command-line flags"
)]
pub(super) struct RestoreArgs {
    /// The application
    #[arg(value_name = "APPLICATION")]
    name: AppId,
    /// The time to restore to, with a UTC offset [default: the end of the archive]
    #[arg(long, value_name = "TIME", value_parser = crate::argument_error::parse_timestamp)]
    to: Option<Timestamp>,
    /// Restore only this unit, and reconcile it with the others
    #[arg(long, conflicts_with = "into")]
    unit: Option<UnitId>,
    /// Instead replace the data of the application with the same name in this environment; data that enters the dev/test
    /// zone is masked, see `dujiang app masking`
    #[arg(long, value_name = "SCOPE")]
    into: Option<Scope>,
    /// Do not read the databases that are replaced, because they are damaged
    #[arg(long)]
    without_replaced: bool,
    /// Do not apply the schema migrations that were made after the time of --to
    #[arg(long)]
    keep_schema: bool,
    /// Apply the schema migrations again that were made after the time of --to
    #[arg(long, conflicts_with = "keep_schema")]
    migrate: bool,
    /// Leave the volume as it is
    #[arg(long)]
    keep_volume: bool,
    /// Return the volume to its last backup before the time of --to, which discards the changes since that backup
    #[arg(long, conflicts_with = "keep_volume")]
    restore_volume: bool,
    /// Leave the bucket as it is
    #[arg(long)]
    keep_bucket: bool,
    /// Bring back the objects that were deleted since the bucket's last backup before the time of --to
    #[arg(long, conflicts_with = "keep_bucket")]
    restore_deleted_objects: bool,
    /// Leave out the objects that were deleted since the bucket's last backup before the time of --to
    #[arg(long, conflicts_with_all = ["keep_bucket", "restore_deleted_objects", "backup"])]
    omit_deleted_objects: bool,
    /// Accept that the durable cache keeps its current keys; `dujiang app cache restore` returns it to a backup
    #[arg(long)]
    keep_cache: bool,
    /// Restore only the final backup of a purged bucket or volume, as `dujiang get finalbackups` lists it
    #[arg(long, value_name = "NAME", conflicts_with_all = ["to", "unit", "into", "keep_volume", "keep_bucket"])]
    backup: Option<String>,
    /// Confirm that a host is powered off, and cannot deliver a discarded message; `former-hosts` stands for all
    /// removed hosts, and for all hosts from before a restore of the platform
    #[arg(long, value_name = "HOST", value_delimiter = ',')]
    fenced: Vec<String>,
    #[command(flatten)]
    options: StartOptions,
}

pub(super) fn run(args: &RestoreArgs, context: &Context) -> Result<(), Failure> {
    let mut client = context.client()?;
    let mut source = None;
    if let Some(destination) = &args.into {
        let origin = scopes::at_level(client.scope(), ScopeLevel::Environment)?;
        source = Some(origin.path_of(args.name.as_str()));
        client = client.with_scope(&scopes::at_level(destination, ScopeLevel::Environment)?);
    }

    let params = RestoreApplication {
        application: args.name.clone(),
        time: args.to,
        only: args.unit.clone(),
        source,
        without_replaced: args.without_replaced,
        keep_schema: args.keep_schema,
        migrate: args.migrate,
        keep_volume: args.keep_volume,
        restore_volume: args.restore_volume,
        keep_bucket: args.keep_bucket,
        restore_deleted_objects: args.restore_deleted_objects,
        omit_deleted_objects: args.omit_deleted_objects,
        keep_cache: args.keep_cache,
        final_backup: args.backup.clone(),
        fenced: args.fenced.clone(),
    };
    operations::start_with(
        &client,
        &OperationSpec::new(&params),
        &args.options,
        context,
    )
}
