//! `dujiang mainframe layout|decode|encode`: shows copybook layouts, and converts datasets.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use dujiang_commands::output::{self, Format};
use dujiang_commands::progress::Progress;
use dujiang_commands::table::Table;
use dujiang_csv::Form;
use dujiang_mainframe::{
    CodePage, Codec, Copybook, DecodeObserver, Framing, Layout, OutputFormat, Reject, StreamError,
    Totals, decode, encode,
};
use dujiang_service::files::MODE_SECRET;
use dujiang_types::Failure;
use serde_json::json;

const BUFFER_BYTES: usize = 256 << 10;

#[derive(Debug, clap::Subcommand)]
pub(super) enum Command {
    /// Show the offset, length and type of each item of a copybook
    #[command(after_help = "Example:\n  dujiang mainframe layout ACCOUNT.cpy")]
    Layout {
        /// The copybook
        copybook: PathBuf,
        #[command(flatten)]
        source: Source,
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
    /// Convert a dataset to JSON lines or CSV; exits with 1 if a record is rejected
    #[command(
        after_help = "Example:\n  dujiang mainframe decode --copybook EXPORT.cpy --select REC-TYPE=A:ACCOUNT-DATA EXPORT.dat"
    )]
    Decode {
        /// The dataset, or - for standard input
        input: PathBuf,
        #[command(flatten)]
        dataset: Box<Dataset>,
        /// The file for rejected records, which is written only if there are any
        #[arg(long, value_name = "FILE", default_value = "rejects.jsonl")]
        rejects: PathBuf,
        /// Output format; csv is for spreadsheets, and raw-csv for programs
        #[arg(short, long, default_value = "json", value_parser = ["json", "csv", "raw-csv"])]
        output: String,
    },
    /// Convert JSON lines to a dataset; decoded records are reproduced byte for byte
    #[command(
        after_help = "Example:\n  dujiang mainframe encode --copybook ACCOUNT.cpy accounts.jsonl --out ACCOUNTS.dat"
    )]
    Encode {
        /// The JSON lines, or - for standard input
        input: PathBuf,
        #[command(flatten)]
        dataset: Box<Dataset>,
        /// The dataset, which is written only if every line is valid
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
        /// Output format
        #[arg(short, long, value_enum, default_value_t)]
        output: Format,
    },
}

#[derive(Debug, clap::Args)]
pub(super) struct Source {
    /// A further directory with members for COPY; can be repeated
    #[arg(short = 'I', long, value_name = "DIR")]
    include: Vec<PathBuf>,
    /// Whether only columns 8 to 72 are code, or whole lines [default: detected]
    #[arg(long = "source-format", value_parser = ["fixed", "free"])]
    reference_format: Option<String>,
    /// The decimal point of edited pictures; needed if a comma could be one
    #[arg(long, value_parser = ["period", "comma"])]
    decimal_point: Option<String>,
    /// Whether COMP is binary, as on z/OS, or packed, as on IBM i; needed if both give the same record length [default: binary]
    #[arg(long, value_parser = ["binary", "packed"])]
    comp: Option<String>,
}

impl Source {
    fn read(&self, copybook: &Path) -> Result<Layout, Failure> {
        let conventions = dujiang_migration::Dataset {
            source_format: self.reference_format.clone(),
            decimal_point: self.decimal_point.clone(),
            comp: self.comp.clone(),
            ..dujiang_migration::Dataset::default()
        };

        let dialect = conventions.dialect().map_err(Failure::usage)?;
        let read = Copybook::read(dialect, copybook, &self.include);
        Ok(read.map_err(Failure::usage)?.layout)
    }
}

#[derive(Debug, clap::Args)]
#[expect(clippy::struct_excessive_bools, reason = "independent conventions")]
pub(super) struct Dataset {
    /// The copybook
    #[arg(long, value_name = "FILE")]
    copybook: PathBuf,
    #[command(flatten)]
    source: Source,
    /// An EBCDIC code page: 037, 500, 1047, 1140, or Chinese 935 or 1388; needed for text that differs between them
    #[arg(long, value_name = "CCSID")]
    code_page: Option<u16>,
    /// Selects an item of REDEFINES, as FIELD=VALUE:ITEM, FIELD=X'HEX':ITEM, CONDITION:ITEM, or *:ITEM for any other record; can be repeated
    #[arg(long, value_name = "RULE")]
    select: Vec<String>,
    /// Whether the fields after a table with DEPENDING ON move up, or the table keeps its full size
    #[arg(long, value_parser = ["shrink", "full"])]
    occurs: Option<String>,
    /// Whether a Db2 VARCHAR takes its maximum length, or only the length of its value [default: padded]
    #[arg(long, value_parser = ["padded", "unpadded"])]
    varchar: Option<String>,
    /// Whether PIC N is UTF-16 or double-byte EBCDIC; needed with a Chinese code page
    #[arg(long, value_parser = ["national", "dbcs"])]
    nsymbol: Option<String>,
    /// The format of COMP-1 and COMP-2: hex on z/OS, or ieee on IBM i; needed if the copybook has such an item
    #[arg(long, value_parser = ["hex", "ieee"])]
    floats: Option<String>,
    /// Reads an unused item as null, as ITEM=spaces, ITEM=low-values or ITEM=high-values; can be repeated
    #[arg(long, value_name = "RULE")]
    null: Vec<String>,
    /// Allow spaces and low-values around the digits of this unsigned integer; can be repeated
    #[arg(long, value_name = "ITEM")]
    padded: Vec<String>,
    /// Allow data in slack bytes and after the last item
    #[arg(long)]
    allow_undeclared: bool,
    /// Allow text that looks like another encoding: double-byte EBCDIC, or ASCII
    #[arg(long)]
    allow_dbcs_bytes: bool,
    /// Allow double-byte text that a MOVE has cut before its shift-in; half a character is dropped
    #[arg(long)]
    allow_cut_text: bool,
    /// Allow binary items to exceed their picture, as with TRUNC(BIN)
    #[arg(long)]
    trunc_bin: bool,
    /// How the file is divided into records: fixed length, record descriptor words, or blocks of such records
    #[arg(long, default_value = "fixed", value_parser = ["fixed", "rdw", "bdw"])]
    records: String,
    /// The length of fixed records [default: the layout's]
    #[arg(long, value_name = "BYTES", value_parser = clap::value_parser!(u32).range(1..=1 << 20))]
    record_length: Option<u32>,
    /// The length in a descriptor word excludes the word itself
    #[arg(long)]
    length_excludes_header: bool,
    /// The length in a descriptor word is little-endian
    #[arg(long)]
    little_endian: bool,
    /// The length in a descriptor word is in its last two bytes
    #[arg(long)]
    length_last: bool,
    /// Skip this many bytes at the start of the file when decoding
    #[arg(long, value_name = "BYTES", default_value_t = 0)]
    file_header: u16,
    /// Skip this many bytes at the end of the file when decoding
    #[arg(long, value_name = "BYTES", default_value_t = 0)]
    file_trailer: u16,
}

impl Dataset {
    fn load(&self) -> Result<(Codec, Framing), Failure> {
        let layout = self.source.read(&self.copybook)?;
        if let Some(ccsid) = self.code_page
            && let Some(edition) = CodePage::load(ccsid).map_err(Failure::usage)?.edition()
        {
            eprintln!("note: CCSID {ccsid} follows {edition}");
        }

        let conventions = dujiang_migration::Dataset {
            code_page: self.code_page,
            select: self.select.clone(),
            records: Some(self.records.clone()),
            record_length: self.record_length,
            occurs: self.occurs.clone(),
            nsymbol: self.nsymbol.clone(),
            floats: self.floats.clone(),
            nulls: self.null.clone(),
            padded: self.padded.clone(),
            allow_undeclared: self.allow_undeclared,
            allow_dbcs_bytes: self.allow_dbcs_bytes,
            allow_cut_text: self.allow_cut_text,
            varchar: self.varchar.clone(),
            trunc_bin: self.trunc_bin,
            length_excludes_header: self.length_excludes_header,
            little_endian: self.little_endian,
            length_last: self.length_last,
            file_header: self.file_header,
            file_trailer: self.file_trailer,
            ..dujiang_migration::Dataset::default()
        };

        conventions.open(layout).map_err(Failure::usage)
    }
}

/// Opens a file for reading, or standard input if `path` is `-`. Also returns the size in bytes, which is `None` unless
/// the input is a regular file.
fn open(path: &Path) -> Result<(BufReader<File>, Option<u64>), Failure> {
    let file = File::open(if path == Path::new("-") {
        Path::new("/dev/stdin")
    } else {
        path
    })
    .map_err(Failure::file("read", path))?;
    let size = file
        .metadata()
        .ok()
        .filter(std::fs::Metadata::is_file)
        .map(|metadata| metadata.len());

    Ok((BufReader::with_capacity(BUFFER_BYTES, file), size))
}

/// Opens a mainframe dataset like [`open`]. Fails if its first bytes or its size contradict `framing`, which says how
/// the file is divided into records.
fn open_dataset(path: &Path, framing: Framing) -> Result<(impl BufRead, Option<u64>), Failure> {
    let (mut reader, size) = open(path)?;
    framing
        .check_file(&mut reader)
        .map_err(|error| Failure::usage(format!("{}: {error}", path.display())))?;
    Ok((reader, size))
}

fn show(progress: &Progress, totals: Totals, size: Option<u64>) {
    let percent = size
        .and_then(|size| (100 * totals.bytes).checked_div(size))
        .map(|percent| format!(", {percent} %"));
    progress.update(format_args!(
        "{} records{}",
        totals.written + totals.rejected,
        percent.unwrap_or_default()
    ));
}

struct Observer<'a> {
    path: &'a Path,
    file: Option<File>,
    first: Option<Reject>,
    progress: Progress,
    size: Option<u64>,
}

impl DecodeObserver for Observer<'_> {
    fn reject(&mut self, reject: Reject) -> io::Result<()> {
        // Never overwrite the file: it may be the only record of an earlier run's rejects.
        let create = || {
            let mut options = File::options();
            options.write(true).create_new(true).mode(MODE_SECRET);
            options.open(self.path).map_err(|error| {
                io::Error::other(format!(
                    "cannot create {}: {error}; move an earlier file away, or name another one with --rejects",
                    self.path.display()
                ))
            })
        };

        let file = self.file.take().map_or_else(create, Ok)?;
        self.file
            .insert(file)
            .write_all(format!("{}\n", json!(reject)).as_bytes())?;
        self.first.get_or_insert(reject);
        Ok(())
    }

    fn progress(&mut self, totals: Totals) {
        show(&self.progress, totals, self.size);
    }
}

pub(super) fn run(command: &Command) -> Result<(), Failure> {
    match command {
        Command::Layout {
            copybook,
            source,
            output,
        } => print(&source.read(copybook)?, *output),
        Command::Decode {
            input,
            dataset,
            rejects,
            output,
        } => {
            let (codec, framing) = dataset.load()?;
            let (reader, size) = open_dataset(input, framing)?;

            output::restrict_file();
            let format = match output.as_str() {
                "csv" => OutputFormat::Csv(Form::Spreadsheet),
                "raw-csv" => OutputFormat::Csv(Form::Raw),
                _ => OutputFormat::JsonLines,
            };
            let mut observer = Observer {
                path: rejects,
                file: None,
                first: None,
                progress: Progress::new(),
                size,
            };

            let result = decode(
                (&codec, framing),
                reader,
                (format, io::stdout().lock()),
                &mut observer,
            );
            observer.progress.clear();

            match (result, observer.first) {
                (Err(StreamError::Io(error)), _) if error.kind() == io::ErrorKind::BrokenPipe => {
                    Ok(())
                }
                (Err(error), _) => Err(Failure::failed(format!("{}: {error}", input.display()))),
                (Ok(_), None) => Ok(()),
                (Ok(totals), Some(first)) => Err(rejection_summary(totals, first, rejects)),
            }
        }
        Command::Encode {
            input,
            dataset,
            out,
            output,
        } => {
            let (codec, framing) = dataset.load()?;
            let (reader, size) = open(input)?;
            let progress = Progress::new();
            let dir = out
                .parent()
                .filter(|dir| *dir != Path::new(""))
                .unwrap_or(Path::new("."));
            let file = tempfile::NamedTempFile::new_in(dir).map_err(Failure::file("write", out))?;
            let result = encode(
                (&codec, framing),
                reader,
                BufWriter::with_capacity(BUFFER_BYTES, &file),
                &|totals| {
                    show(&progress, totals, size);
                },
            );

            progress.clear();
            let totals =
                result.map_err(|error| Failure::failed(format!("{}: {error}", input.display())))?;
            file.as_file()
                .sync_all()
                .and_then(|()| Ok(file.persist(out)?))
                .map_err(Failure::file("write", out))?;

            if *output == Format::Json {
                output::json(&totals)
            } else {
                output::line(format_args!(
                    "{}: {} records",
                    out.display(),
                    totals.written
                ))
            }
        }
    }
}

fn rejection_summary(totals: Totals, first: Reject, rejects: &Path) -> Failure {
    let Totals {
        written, rejected, ..
    } = totals;
    let Reject {
        record,
        field,
        offset,
        bytes,
        reason,
        ..
    } = first;

    let first = format!("record {record}, {field} at offset {offset} ({bytes:.40}): {reason}");
    let message = format!(
        "{rejected} of {} records were rejected; the first is {first}",
        written + rejected
    );
    Failure::failed(message).hint(format!("{} has all of them", rejects.display()))
}

fn print(layout: &Layout, format: Format) -> Result<(), Failure> {
    if format == Format::Json {
        return output::json(
            &json!({"record_length": layout.record_length(), "items": layout.rows()}),
        );
    }

    let mut table = Table::new(&["ITEM", "OFFSET", "LENGTH", "TYPE", "CLAUSES"]);
    for row in layout.rows() {
        let name = format!("{}{:02} {}", "  ".repeat(row.depth), row.level, row.name);
        table.row(
            [
                name,
                row.offset.to_string(),
                row.length.to_string(),
                row.kind.to_owned(),
                row.clauses,
            ]
            .map(Into::into),
        );
    }

    table.print()?;
    output::line(format_args!(
        "The record has at most {} bytes.",
        layout.record_length()
    ))
}
