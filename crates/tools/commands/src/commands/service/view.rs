//! `dujiang service status` and `backups`: tables of a service's conditions, members and backups.

use dujiang_api::ConditionStatus;
use dujiang_api::application::ApplicationSpec;
use dujiang_api::backup::file_backup::FileBackup;
use dujiang_api::service::{Service, ServiceMemberState, ServiceSpec};
use dujiang_types::{AppId, Failure};

use crate::context::Context;
use crate::format;
use crate::output::{self, Format};
use crate::table::{Cell, Table, Tone};

#[derive(Debug, clap::Args)]
pub(super) struct ViewArgs {
    /// The service
    name: AppId,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

fn fetch(args: &ViewArgs, context: &Context) -> Result<Service, Failure> {
    let client = context.client()?;
    context.block_on(async {
        Ok(client
            .resources::<ServiceSpec>()
            .get(args.name.as_str())
            .await?)
    })
}

pub(super) fn status(args: &ViewArgs, context: &Context) -> Result<(), Failure> {
    let status = fetch(args, context)?.status;
    if args.output == Format::Json {
        return output::json(&status);
    }

    let mut conditions = Table::new(&["CONDITION", "STATUS", "REASON"]);
    for condition in status.conditions {
        let state = match condition.status {
            ConditionStatus::True => Cell::new("True", Tone::Good),
            ConditionStatus::False => Cell::new("False", Tone::Bad),
            ConditionStatus::Unknown => Cell::new("Unknown", Tone::Warning),
        };
        conditions.row([condition.kind.into(), state, condition.reason.into()]);
    }
    conditions.print()?;
    output::line("")?;

    let mut members = Table::new(&["MEMBER", "DATA CENTER", "HOST", "STATE", "REASON"]);
    for member in status.members {
        let state = match member.state {
            ServiceMemberState::Writer => Cell::new("writer", Tone::Good),
            ServiceMemberState::Ready => Cell::new("ready", Tone::Good),
            ServiceMemberState::NotReady => Cell::new("not-ready", Tone::Bad),
            ServiceMemberState::Unknown => Cell::new("unknown", Tone::Warning),
        };
        let host = member.host.map_or_default(|host| host.to_string());
        members.row([
            member.name.into(),
            member.dc.to_string().into(),
            host.into(),
            state,
            member.reason.into(),
        ]);
    }
    members.print()
}

pub(super) fn backups(args: &ViewArgs, context: &Context) -> Result<(), Failure> {
    let client = context.client()?;
    let application = context.block_on(async {
        let applications = client.resources::<ApplicationSpec>();
        Ok(applications.get_opt(args.name.as_str()).await?)
    })?;
    if let Some(application) = application
        && application.spec.members.is_some()
        && application.spec.service_generation.is_none()
    {
        let own = *application.status.member_backups.unwrap_or_default();
        return print_backups(own.backups, own.backup_failure, args.output);
    }

    let status = fetch(args, context)?.status;
    print_backups(status.backups, status.backup_failure, args.output)
}

/// Prints a list of backups, and the cause if the last backup has failed.
pub(crate) fn print_backups(
    backups: Vec<FileBackup>,
    failure: Option<String>,
    output: Format,
) -> Result<(), Failure> {
    if output == Format::Json {
        return output::json(&backups);
    }

    let mut table = Table::new(&["BACKUP", "TIME", "SIZE", "NOTE"]);
    for backup in backups {
        let note = backup.replaced_at.map_or("", |_| "taken before a restore");
        let time = format!("{:.0}", backup.time);
        table.row(
            [
                backup.id,
                time,
                format::bytes(backup.bytes),
                note.to_owned(),
            ]
            .map(Cell::from),
        );
    }
    table.print()?;

    match failure {
        Some(cause) => output::line(format_args!(
            "the last backup or test restore has failed: {cause}"
        )),
        None => Ok(()),
    }
}
