//! `dujiang-bank archive`: checks the archive's files, and exports them as plain Parquet.

use std::error::Error;
use std::fs::{self, DirBuilder};
use std::io::{Write as _, stderr, stdout};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use dujiang_bank::ArchiveFile;
use dujiang_sdk::{Failure, UnitContext};
use jiff::civil::Date;
use serde_json::json;

use super::audit::Format;
use super::local_units::LocalUnits;

#[derive(Debug, clap::Subcommand)]
#[command(after_help = "Examples:
  dujiang-bank archive verify CONNECTION
  dujiang-bank archive export entries --month 2026-01 CONNECTION

CONNECTION = --units DATA/dc/DC/units.json --secret DATA/dc/DC/keyring.json --identity DATA/dc/DC/identity/application-bank.pem")]
pub(crate) enum Command {
    /// Checks every file against its checksum and control totals, and replaces missing or damaged copies.
    ///
    /// Exits with 1 unless two regions have an intact copy of every file afterwards.
    Verify(Selection),
    /// Decrypts the files into one directory for each month, for any program that reads Parquet.
    Export {
        /// The directory; it is created if necessary. All units can share one directory.
        dir: PathBuf,
        #[command(flatten)]
        selection: Selection,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct Selection {
    /// Only this month. Defaults to all months.
    #[arg(long, value_name = "YYYY-MM", value_parser = parse_month)]
    month: Option<Date>,
    /// Output format. JSON has one line for each file, with its checksum and control totals.
    #[arg(
        short,
        long,
        value_enum,
        default_value_t,
        hide_possible_values = true,
        value_name = "text|json"
    )]
    output: Format,
    #[command(flatten)]
    local: LocalUnits,
}

/// Parses a month, and returns its last day.
fn parse_month(text: &str) -> Result<Date, jiff::Error> {
    format!("{text}-01").parse().map(Date::last_of_month)
}

pub(crate) async fn run(command: Command) -> Result<(), Box<dyn Error>> {
    let (dir, selection) = match command {
        Command::Verify(selection) => (None, selection),
        Command::Export { dir, selection } => (Some(dir), selection),
    };

    let mut selected = 0;
    let mut failed = 0;
    for unit in selection.local.units().await? {
        let mut files = ArchiveFile::list(&unit).await?;
        files.retain(|file| selection.month.is_none_or(|month| month == file.month));
        selected += files.len();

        for month in files.chunk_by(|one, other| one.month == other.month) {
            failed += process_month(&unit, month, dir.as_deref(), selection.output).await?;
        }
    }

    if selected == 0 {
        Err("the local units have no such archive files; `dujiang report bank archive` lists the months".into())
    } else if failed > 0 {
        Err(format!("{failed} of {selected} files have failed").into())
    } else {
        Ok(())
    }
}

/// Exports the files of one month into `dir`, or else checks them. Returns the number of files that have failed.
async fn process_month(
    unit: &UnitContext,
    files: &[ArchiveFile],
    dir: Option<&Path>,
    output: Format,
) -> Result<usize, Box<dyn Error>> {
    let name = unit.unit().name();
    let month = files[0].month.strftime("%Y-%m").to_string();
    let mut entries = 0;
    let mut failed = 0;

    for file in files {
        let result = match dir {
            Some(dir) => match file.read(unit.unit().files()).await {
                Ok((content, _)) => Ok(save(&dir.join(&month), file, &content)?),
                Err(failure) => Err(failure),
            },
            None => file.check(unit).await.map(drop),
        };
        let error = match result {
            Ok(()) => None,
            Err(Failure::Rejected(problem)) => Some(problem.detail),
            Err(failure) => return Err(failure.into()),
        };

        entries += file.totals.values().map(|total| total.entries).sum::<u64>();
        failed += usize::from(error.is_some());
        if output == Format::Json {
            let line = json!({"unit": name, "month": month, "sha256": file.stored.sha256, "totals": file.totals, "error": error});
            writeln!(stdout(), "{line}")?;
        } else if let Some(error) = error {
            writeln!(stderr(), "{name}: {error}")?;
        }
    }

    if output == Format::Text {
        writeln!(
            stdout(),
            "{name} {month}: entries: {entries}, files: {}, failed: {failed}",
            files.len()
        )?;
    }
    Ok(failed)
}

/// Writes a file under its checksum, so that a file that both units of a split refer to is exported once.
fn save(dir: &Path, file: &ArchiveFile, content: &[u8]) -> std::io::Result<()> {
    let path = dir.join(format!("{}.parquet", file.stored.sha256));
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
        .and_then(|()| fs::write(&path, content))
        .map_err(|error| std::io::Error::other(format!("cannot write {}: {error}", path.display())))
}
