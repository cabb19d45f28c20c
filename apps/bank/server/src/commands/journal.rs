//! `dujiang-bank journal`: verifies and exports business journals.

use std::error::Error;
use std::io::{BufRead, BufReader, Write as _};
use std::path::{Path, PathBuf};

use dujiang_bank::{JournalLine, JournalVerifier, journal_checkpoint, journal_lines, journal_name};
use dujiang_bank_domain::controls::journal::Checkpoint;
use dujiang_sdk::UnitContext;
use dujiang_types::text;

use super::local_units::LocalUnits;

/// The size limit of one record in an export, far above the largest request.
const LINE_BYTES_MAX: usize = 16 << 20;
/// The number of records of a journal export that are held in memory and verified at once.
const CHUNK_SIZE: usize = 1_000;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Verifies the journals of the local units and reports the first altered record.
    ///
    /// Prints a checkpoint for each journal. Store it outside the bank's control and pass it next time to
    /// detect a rewritten or truncated chain.
    #[command(after_help = "Examples:
  dujiang-bank journal verify --units DATA/dc/DC/units.json --secret DATA/dc/DC/keyring.json --identity DATA/dc/DC/identity/application-bank.pem
  dujiang-bank journal verify --file journals.jsonl --checkpoint 5f0c…:1200:9a3e…")]
    Verify(VerifyArgs),
    /// Prints the journals of the local units as JSON Lines.
    Export(LocalUnits),
}

#[derive(Debug, clap::Args)]
#[command(group(clap::ArgGroup::new("where").required(true).args(["file", "units"])))]
pub(crate) struct VerifyArgs {
    /// Verify an export instead of the databases.
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// The units file written by the agent.
    #[arg(long, value_name = "FILE", requires_all = ["secret", "identity"])]
    units: Option<PathBuf>,
    /// File with the platform's secret.
    #[arg(long, value_name = "FILE", requires = "units")]
    secret: Option<PathBuf>,
    /// The bank's certificate bundle for this data center.
    #[arg(long, value_name = "FILE", requires = "units")]
    identity: Option<PathBuf>,
    /// A checkpoint printed by an earlier run. Repeatable.
    #[arg(long, value_name = "JOURNAL:NUMBER:DIGEST", value_parser = journal_checkpoint)]
    checkpoint: Vec<(String, Checkpoint)>,
}

pub(crate) async fn run(command: Command) -> Result<(), Box<dyn Error>> {
    match command {
        Command::Export(home) => export(&home.units().await?).await,
        Command::Verify(VerifyArgs {
            file: Some(file),
            checkpoint,
            ..
        }) => verify_file(&file, &checkpoint),
        Command::Verify(VerifyArgs {
            units: Some(units),
            secret: Some(secret),
            identity: Some(identity),
            checkpoint,
            ..
        }) => {
            let home = LocalUnits {
                units,
                secret,
                identity,
            };
            let mut errors = Vec::new();

            for unit in home.units().await? {
                let name = unit.unit().name().to_string();
                // Continue with the other units after a failure.
                match verify_unit(&unit, checkpoint.clone()).await {
                    Ok(summary) => print_summary(&name, summary)?,
                    Err(error) => errors.push(format!("{name}: {error}")),
                }
            }

            if errors.is_empty() {
                Ok(())
            } else {
                Err(errors.join("; ").into())
            }
        }
        Command::Verify(_) => Err("specify --file, or --units with --secret and --identity".into()),
    }
}

/// The result of verifying one journal: a new checkpoint, and the number of records after the last trusted checkpoint.
/// `None` for an empty journal.
type Summary = Option<(String, u64)>;

fn print_summary(name: &str, summary: Summary) -> std::io::Result<()> {
    let status = match summary {
        None => "no records".to_owned(),
        Some((checkpoint, 0)) => format!("intact and proven; checkpoint {checkpoint}"),
        Some((checkpoint, unproven)) => {
            format!("intact, {unproven} records since the last checkpoint; checkpoint {checkpoint}")
        }
    };
    writeln!(std::io::stdout(), "{name}: {status}")
}

async fn verify_unit(
    unit: &UnitContext,
    checkpoints: Vec<(String, Checkpoint)>,
) -> Result<Summary, Box<dyn Error>> {
    let mut verifier = JournalVerifier::new(Some(journal_name(unit).await?), checkpoints);
    loop {
        let lines = journal_lines(unit, verifier.last_number()).await?;
        if lines.is_empty() {
            return Ok(verifier
                .finish()?
                .map(|(checkpoint, intact)| (checkpoint, intact.unproven)));
        }
        verifier.verify_next(lines)?;
    }
}

/// Calls `visit` with the number and the text of each line that is not blank. The file may exceed the memory.
fn for_each_line(
    path: &Path,
    mut visit: impl FnMut(usize, &str) -> Result<(), Box<dyn Error>>,
) -> Result<(), Box<dyn Error>> {
    let unreadable = |cause: &dyn std::fmt::Display| format!("{}: {cause}", path.display());
    let mut file = BufReader::new(std::fs::File::open(path).map_err(|error| unreadable(&error))?);
    let mut parts = text::Parts::default();
    let mut line = String::new();
    let mut number = 1;

    loop {
        let bytes = file.fill_buf().map_err(|error| unreadable(&error))?;
        let length = bytes.len();
        let mut text = parts.decode(bytes).map_err(|error| unreadable(&error))?;
        file.consume(length);
        if length == 0 {
            text.push('\n');
        }

        for piece in text.split_inclusive('\n') {
            line.push_str(piece);
            if line.len() > LINE_BYTES_MAX {
                let cause =
                    format!("line {number} exceeds 16 MiB; give the output of `journal export`");
                return Err(unreadable(&cause).into());
            }
            if line.ends_with('\n') {
                if !line.trim().is_empty() {
                    visit(number, &line)?;
                }
                line.clear();
                number += 1;
            }
        }

        if length == 0 {
            return Ok(());
        }
    }
}

/// Verifies an export file, which holds one or more journals one after another. Fails if a checkpoint names a journal
/// that the file lacks.
fn verify_file(file: &Path, checkpoints: &[(String, Checkpoint)]) -> Result<(), Box<dyn Error>> {
    let begin =
        |journal: &str| JournalVerifier::new(Some(journal.to_owned()), checkpoints.to_vec());
    let mut seen: Vec<String> = Vec::new();
    let mut verifier = None;
    let mut chunk: Vec<JournalLine> = Vec::with_capacity(CHUNK_SIZE);
    for_each_line(file, |number, text| {
        let line: JournalLine = serde_json::from_str(text)
            .map_err(|error| format!("{}:{number}: malformed record: {error}", file.display()))?;
        let is_next = seen.last().is_none_or(|journal| journal != line.journal());
        if is_next || chunk.len() == CHUNK_SIZE {
            finish(&mut verifier, std::mem::take(&mut chunk), is_next)?;
        }

        if is_next {
            seen.push(line.journal().to_owned());
            verifier = Some(begin(line.journal()));
        }

        chunk.push(line);
        Ok(())
    })?;

    finish(&mut verifier, chunk, true)?;
    match checkpoints
        .iter()
        .find(|(journal, _)| !seen.contains(journal))
    {
        Some((journal, _)) => {
            Err(format!("{}: journal {journal} is missing", file.display()).into())
        }
        None => Ok(()),
    }
}

/// Verifies a chunk of journal records. If `last` is set, also checks the end of the journal and prints the summary.
fn finish(
    verifier: &mut Option<JournalVerifier>,
    chunk: Vec<JournalLine>,
    last: bool,
) -> Result<(), Box<dyn Error>> {
    let Some(mut current) = verifier.take() else {
        return Ok(());
    };

    let name = chunk
        .first()
        .map_or_default(|line| line.journal().to_owned());
    current
        .verify_next(chunk)
        .map_err(|error| format!("journal {name}: {error}"))?;

    if last {
        let summary = current
            .finish()
            .map_err(|error| format!("journal {name}: {error}"))?;
        print_summary(
            &name,
            summary.map(|(checkpoint, intact)| (checkpoint, intact.unproven)),
        )?;
    } else {
        *verifier = Some(current);
    }

    Ok(())
}

async fn export(units: &[UnitContext]) -> Result<(), Box<dyn Error>> {
    let mut out = std::io::BufWriter::new(std::io::stdout().lock());
    for unit in units {
        let mut after = 0;
        loop {
            let lines = journal_lines(unit, after).await?;
            let Some(last) = lines.last() else { break };
            after = last.number();
            for line in &lines {
                serde_json::to_writer(&mut out, line)?;
                out.write_all(b"\n")?;
            }
        }
    }

    out.flush()?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(bytes: &[u8]) -> Result<Vec<(usize, String)>, Box<dyn Error>> {
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(&file, bytes)?;
        let mut lines = Vec::new();
        for_each_line(file.path(), |number, line| {
            lines.push((number, line.trim().to_owned()));
            Ok(())
        })?;
        Ok(lines)
    }

    #[test]
    fn reads_an_export_that_powershell_has_saved() {
        let long = "王芳".repeat(50_000);
        let text = format!("\u{feff}a\r\n\r\n{long}\r\nb");
        let bytes: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(
            lines(&bytes).unwrap(),
            [(1, "a".into()), (3, long), (4, "b".into())]
        );
    }

    #[test]
    fn refuses_an_endless_line() {
        let error = lines(&vec![b'a'; LINE_BYTES_MAX + 1])
            .unwrap_err()
            .to_string();
        assert!(error.contains("line 1 exceeds 16 MiB"), "{error}");
    }
}
