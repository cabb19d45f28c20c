//! `dujiang db export` and `dujiang db import --file`. The CLI must keep running during the transfer, because the
//! control plane relays the dump between the CLI and the database host.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use dujiang_api::operation::OperationSpec;
use dujiang_artifact::sha256_of_file;
use dujiang_client::Method;
use dujiang_commands::context::Context;
use dujiang_commands::dumps::{self, TRANSFER_TIMEOUT};
use dujiang_commands::operations::{self, FollowOptions, StartOptions};
use dujiang_commands::output::{self, Format};
use dujiang_database::import::{DumpReport, ExportDatabase, ImportDump};
use dujiang_service::files;
use dujiang_types::{Failure, UnitId};
use tempfile::NamedTempFile;

/// How `pg_dump` begins an archive in the custom format, and one in the tar format.
const ARCHIVE_PREFIXES: [&[u8]; 2] = [b"PGDMP", b"toc.dat"];
const PREFIX_BYTES_MAX: u64 = 8;

/// Write a dump of a unit's database that psql restores on any PostgreSQL server
///
/// The dump is one consistent snapshot, without the platform's own objects. The file appears only once it is complete.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  dujiang db export shop --file shop.sql")]
pub(super) struct ExportArgs {
    /// The unit
    unit: UnitId,
    /// Where to write the dump
    #[arg(long, value_name = "PATH")]
    file: PathBuf,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

pub(super) fn export(args: &ExportArgs, context: &Context) -> Result<(), Failure> {
    let target = &args.file;
    let client = context.client()?;
    let mut partial =
        NamedTempFile::new_in(files::parent(target)).map_err(Failure::file("create", target))?;
    let spec = OperationSpec::new(&ExportDatabase {
        database: args.unit.clone(),
    });
    let options = FollowOptions {
        timeout: TRANSFER_TIMEOUT,
        output: args.output,
    };

    let operation = context.block_on(async {
        let operation = dumps::start(&client, &spec, args.output).await?;
        let request = client.request(
            Method::GET,
            &dumps::path(&format!("/v1/units/{}", args.unit), &operation),
        );
        let download = async {
            let mut response = request.timeout(TRANSFER_TIMEOUT).send().await?;
            let interrupted =
                |error: reqwest::Error| Failure::because("the download was interrupted", &error);
            while let Some(chunk) = response.chunk().await.map_err(interrupted)? {
                partial
                    .write_all(&chunk)
                    .map_err(Failure::file("write", target))?;
            }
            Ok::<(), Failure>(())
        };
        let finish = async {
            let finished = operations::wait(&client, operation, &options).await?;
            operations::outcome(&finished).map(|()| finished)
        };

        tokio::try_join!(download, finish).map(|((), finished)| finished)
    })?;

    let result = operation.status.result.clone().unwrap_or_default();
    let report: DumpReport = serde_json::from_value(result)
        .map_err(|error| Failure::because("cannot decode the operation's result", &error))?;
    if sha256_of_file(partial.path()).map_err(Failure::failed)? != report.sha256 {
        return Err(Failure::failed("the download is incomplete").hint("run the command again"));
    }

    partial
        .as_file()
        .sync_all()
        .map_err(Failure::file("write", target))?;
    partial
        .persist(target)
        .map_err(Failure::file("write", target))?;
    if args.output == Format::Json {
        return output::json(&operation);
    }
    output::line(format_args!("wrote {}", target.display()))
}

pub(super) fn import(
    unit: &UnitId,
    file: &Path,
    replace: bool,
    as_owner: bool,
    accept_locale: bool,
    options: &StartOptions,
    context: &Context,
) -> Result<(), Failure> {
    let converted = convert_archive(file)?;
    let script = converted.as_ref().map_or(file, NamedTempFile::path);

    // The host also checks this, but only after an approval and the upload.
    let extensions = context.block_on(async {
        dujiang_postgres::dump::check(script)
            .await
            .map_err(Failure::file("import", file))
    })?;

    let spec = OperationSpec::new(&ImportDump {
        database: unit.clone(),
        sha256: sha256_of_file(script).map_err(Failure::failed)?,
        replace,
        as_owner,
        accept_locale,
        extensions,
    });
    dumps::upload(
        &spec,
        &format!("/v1/units/{unit}"),
        script,
        options,
        context,
    )
}

/// Converts a `pg_dump` archive in the custom, tar or directory format into a temporary plain SQL dump with the local
/// `pg_restore`, so that no database host has to parse an archive. `None` if the file is not an archive, and can be
/// imported as it is.
fn convert_archive(file: &Path) -> Result<Option<NamedTempFile>, Failure> {
    let metadata = file.metadata().map_err(Failure::file("read", file))?;
    if metadata.is_file() {
        let mut head = Vec::new();
        File::open(file)
            .and_then(|opened| opened.take(PREFIX_BYTES_MAX).read_to_end(&mut head))
            .map_err(Failure::file("read", file))?;
        if !ARCHIVE_PREFIXES
            .iter()
            .any(|prefix| head.starts_with(prefix))
        {
            return Ok(None);
        }
    } else if !metadata.is_dir() {
        return Err(Failure::usage(
            "--file is read more than once, so it cannot be a pipe",
        ));
    }

    let script = NamedTempFile::new()
        .map_err(|error| Failure::because("cannot create a temporary file", &error))?;
    // Only with `--create` does the script have the settings of the database.
    let converted = Command::new("pg_restore")
        .arg("--create")
        .arg("--file")
        .arg(script.path())
        .arg("--")
        .arg(file)
        .output()
        .map_err(|error| {
            Failure::because("cannot run pg_restore", &error)
                .hint("install the package postgresql-client")
        })?;
    if converted.status.success() {
        return Ok(Some(script));
    }

    let cause = String::from_utf8_lossy(&converted.stderr);
    Err(Failure::failed(format!(
        "cannot import {}: {}",
        file.display(),
        cause.trim()
    ))
    .hint("the dump is truncated, damaged, or newer than this pg_restore; nothing was changed"))
}
