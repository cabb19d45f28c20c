//! `dujiang store backup` and `dujiang store status`: backs up the control store, and shows the state of its backups
//! and archive.

use std::path::{Path, PathBuf};
use std::time::Duration;

use dujiang_api::ConditionStatus;
use dujiang_api::backup::archive::{ArchiveStatus, StoreBackupInfo};
use dujiang_client::Method;
use dujiang_commands::context::Context;
use dujiang_commands::output::{self, Format};
use dujiang_commands::table::{Cell, Table, Tone};
use dujiang_service::files;
use dujiang_types::Failure;
use serde::Serialize;

const PATH: &str = "/v1/store/backup";
const TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Serialize)]
struct Download {
    file: PathBuf,
    bytes: usize,
}

/// Backs up the control store and the root keys, and prints the result. With `file`, downloads the encrypted backup to
/// that file. Otherwise the control plane stores the backup in the repository, and tests it by a restore.
pub(super) fn back_up(
    file: Option<&Path>,
    format: Format,
    context: &Context,
) -> Result<(), Failure> {
    if let Some(file) = file {
        return download(file, format, context);
    }

    let request = context.client()?.unscoped().request(Method::POST, PATH);
    let backup: StoreBackupInfo = context.call(request.timeout(TIMEOUT).json())?;
    match format {
        Format::Json => output::json(&backup),
        Format::Table => output::line(format_args!(
            "backed up and test-restored {} records: {}",
            backup.entries, backup.location
        )),
    }
}

fn download(file: &Path, format: Format, context: &Context) -> Result<(), Failure> {
    let request = context.client()?.unscoped().request(Method::GET, PATH);
    let content = context.block_on(async {
        let response = request.timeout(TIMEOUT).send().await?;
        response
            .bytes()
            .await
            .map_err(|error| Failure::because("cannot download the backup", &error))
    })?;

    let file = std::path::absolute(file).map_err(Failure::file("resolve", file))?;
    files::write_durably(&file, &content, files::MODE_SECRET)
        .map_err(Failure::file("write", &file))?;

    match format {
        Format::Json => output::json(&Download {
            file,
            bytes: content.len(),
        }),
        Format::Table => output::line(format_args!(
            "wrote an encrypted backup to {}",
            file.display()
        )),
    }
}

pub(super) fn status(format: Format, context: &Context) -> Result<(), Failure> {
    let status: ArchiveStatus =
        context.call(context.client()?.unscoped().get("/v1/store/archive"))?;
    if format == Format::Json {
        return output::json(&status);
    }

    output::line(format_args!(
        "repository: {}",
        status.repository.as_deref().unwrap_or("none")
    ))?;
    if let Some(at) = status.archived_at {
        output::line(format_args!("archived until: {at:.0}"))?;
    }
    if let Some(backup) = &status.backup {
        output::line(format_args!("last backup: {}", backup.location))?;
    }

    let mut table = Table::new(&["CONDITION", "STATUS", "REASON"]);
    for condition in status.conditions {
        let cell = match condition.status {
            ConditionStatus::True => Cell::new("True", Tone::Plain),
            ConditionStatus::False => Cell::new("False", Tone::Bad),
            ConditionStatus::Unknown => Cell::new("Unknown", Tone::Warning),
        };
        table.row([condition.kind.into(), cell, condition.reason.into()]);
    }
    table.print()
}
