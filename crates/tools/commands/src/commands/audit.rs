//! `dujiang audit`: lists, exports and verifies the hash-chained audit log.

use std::path::{Path, PathBuf};

use dujiang_access::api::AuditPage;
use dujiang_access::audit::{self, DONE, Entry};
use dujiang_access::cef;
use dujiang_api::backup::archive::Period;
use dujiang_client::{Client, Method, Request};
use dujiang_local::VERSION;
use dujiang_service::files;
use dujiang_service::text_file;
use dujiang_types::Failure;
use dujiang_types::scope::without_tags;
use serde_json::json;

use crate::context::Context;
use crate::output::{self, Format};
use crate::resources::ARCHIVE_TIMEOUT;
use crate::table::{Cell, Table, Tone};

const PAGE_SIZE: usize = 1_000;

/// List, export and verify the audit log
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  dujiang audit list --user li
  dujiang audit export audit.jsonl
  dujiang audit verify audit.jsonl")]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// List the latest entries, newest first; -o json prints JSON lines
    #[command(
        after_help = "Examples:\n  dujiang audit list\n  dujiang audit list --action operations.approve --limit 5"
    )]
    List(List),
    /// Export the retained entries, oldest first, one per line
    ///
    /// Archived entries are included. Consecutive exports can be concatenated and verified as one chain.
    #[command(
        after_help = "Examples:\n  dujiang audit export audit.jsonl\n  dujiang audit export --after 1200 --format cef > /dev/tcp/siem/514"
    )]
    Export(Export),
    /// Verify the hash chain; an exported file is verified offline
    #[command(after_help = "Examples:\n  dujiang audit verify audit.jsonl\n  dujiang audit verify")]
    Verify(Verify),
}

#[derive(Debug, clap::Args)]
struct List {
    /// Filter by user; NAME also matches NAME@TENANT
    #[arg(long)]
    user: Option<String>,
    /// Filter by resource, with the operations on that resource and their approvals, e.g. applications/shop
    #[arg(long, value_name = "PLURAL/NAME")]
    object: Option<String>,
    /// Filter by action, e.g. operations.create
    #[arg(long)]
    action: Option<String>,
    /// Filter by result: done, awaiting, started, or an error code such as identity.forbidden
    #[arg(long)]
    result: Option<String>,
    /// Filter by month or day in UTC, such as 2026-11 or 2026-11-05
    #[arg(long, value_name = "DATE")]
    period: Option<Period>,
    /// Maximum number of entries
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..=1000))]
    limit: u16,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

#[derive(Debug, clap::Args)]
struct Export {
    /// Export format
    #[arg(long, value_enum, default_value_t)]
    format: ExportFormat,
    /// Export only entries after this sequence number
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    after: u64,
    /// Output file [default: standard output]
    file: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
enum ExportFormat {
    /// JSON lines with all fields, as `verify` requires
    #[default]
    Jsonl,
    /// Common Event Format in RFC 5424 syslog lines, for a SIEM
    Cef,
}

#[derive(Debug, clap::Args)]
struct Verify {
    /// An exported file [default: the platform's audit log]
    file: Option<PathBuf>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
}

/// Lists or exports the entries of the audit log, or verifies the log's hash chain.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    match &args.command {
        Command::List(args) => list(args, context),
        Command::Export(Export {
            format,
            after,
            file,
        }) => {
            let host = dujiang_service::proc::hostname();
            let mut text = String::new();
            for entry in &fetch_after(context, *after)? {
                text += &match format {
                    ExportFormat::Cef => cef::line(entry, &host, VERSION),
                    ExportFormat::Jsonl => serde_json::to_string(entry).map_err(|error| {
                        Failure::because("cannot encode an audit entry", &error)
                    })?,
                };
                text.push('\n');
            }

            let Some(file) = file else {
                return output::text(&text);
            };

            std::path::absolute(file)
                .and_then(|path| files::write_durably(&path, text.as_bytes(), files::MODE_SECRET))
                .map_err(|error| {
                    Failure::because(format!("cannot write {}", file.display()), &error)
                })?;
            output::line(format_args!(
                "exported {} entries to {}",
                text.lines().count(),
                file.display()
            ))
        }
        Command::Verify(Verify { file, output }) => {
            let entries = match file {
                Some(file) => read(file)?,
                None => fetch_after(context, 0)?,
            };
            verify(&entries, *output)
        }
    }
}

fn page_request(client: &Client, limit: usize, before: u64) -> Request {
    client
        .request(Method::GET, "/v1/audit")
        .query("limit", limit.to_string())
        .query("before", before.to_string())
        .timeout(ARCHIVE_TIMEOUT)
}

fn list(args: &List, context: &Context) -> Result<(), Failure> {
    // Recent entries are printed even if the archive is unavailable.
    let mut entries = Vec::new();
    let result = search(args, context, &mut entries);

    match args.output {
        Format::Json => entries.iter().try_for_each(output::json_line)?,
        Format::Table if !entries.is_empty() => table(&entries).print()?,
        Format::Table if result.is_ok() => output::line("no matching entries")?,
        Format::Table => {}
    }
    result
}

fn search(args: &List, context: &Context, entries: &mut Vec<Entry>) -> Result<(), Failure> {
    let client = context.client()?;
    let limit = usize::from(args.limit);
    let mut next = Some(u64::MAX);

    while let Some(before) = next
        && entries.len() < limit
    {
        let mut request = page_request(&client, limit - entries.len(), before);
        for (name, value) in [
            ("user", args.user.as_deref()),
            ("object", args.object.as_deref()),
            ("action", args.action.as_deref()),
            ("result", args.result.as_deref()),
            ("period", args.period.as_ref().map(Period::as_str)),
        ] {
            if let Some(value) = value {
                request = request.query(name, value);
            }
        }

        let page: AuditPage = context.call(request.json())?;
        entries.extend(page.items);
        next = page.next;
    }

    Ok(())
}

/// Fetches all entries of the audit log whose sequence number is greater than `after`, from all scopes and oldest
/// first.
fn fetch_after(context: &Context, after: u64) -> Result<Vec<Entry>, Failure> {
    // The hash chain spans all scopes.
    let client = context.client()?.unscoped();
    let mut entries = Vec::new();
    let mut next = Some(u64::MAX);

    while let Some(before) = next.filter(|before| before.saturating_sub(1) > after) {
        let page: AuditPage = context.call(page_request(&client, PAGE_SIZE, before).json())?;
        entries.extend(page.items.into_iter().filter(|entry| entry.seq > after));
        next = page.next;
    }

    entries.reverse();
    Ok(entries)
}

/// The size limit of an exported audit log, which is verified in memory. That is several million entries.
const EXPORT_MIB_MAX: u64 = 4 << 10;

fn read(file: &Path) -> Result<Vec<Entry>, Failure> {
    let text = text_file::read_large(file, EXPORT_MIB_MAX).map_err(Failure::file("read", file))?;
    let mut entries = Vec::new();
    for (number, line) in text.trim_end().lines().enumerate() {
        let entry = serde_json::from_str(line);
        entries.push(entry.map_err(|error| {
            Failure::because(
                format!(
                    "line {} of {} is not an audit entry",
                    number + 1,
                    file.display()
                ),
                &error,
            )
        })?);
    }

    if entries.is_empty() {
        return Err(
            Failure::failed(format!("{} has no entries", file.display()))
                .hint("export the audit log again"),
        );
    }

    Ok(entries)
}

fn verify(entries: &[Entry], format: Format) -> Result<(), Failure> {
    let head = audit::verify(entries).map_err(|error| {
        Failure::failed(error.to_string())
            .hint("earlier entries are intact; compare with a previous export")
    })?;

    // In a verified chain, only a restore skips numbers.
    for (last, restore) in entries.iter().zip(entries.iter().skip(1)) {
        if restore.seq != last.seq + 1 {
            eprintln!(
                "note: the store was replaced at {:.0}, where the numbers skip from {} to {}; \
                 the chain cannot show whether the old store had entries after {:.0}",
                restore.at, last.seq, restore.seq, last.at
            );
        }
    }

    let first = entries.first().map(|entry| entry.seq);
    match (format, first) {
        (Format::Json, _) => output::json(
            &json!({"entries": entries.len(), "first": first, "last": head.seq, "digest": head.digest}),
        ),
        (Format::Table, None) => output::line("the audit log is empty"),
        (Format::Table, Some(first)) => output::line(format_args!(
            "entries {first} to {} are intact; store the last digest elsewhere to detect later tampering:\n{}",
            head.seq, head.digest
        )),
    }
}

/// Formats the object of an audit entry for display: its name, followed by its scope unless that is the built-in scope.
fn object_of(entry: &Entry) -> String {
    if entry.scope.is_built_in() {
        entry.object.clone()
    } else {
        format!("{} in {}", without_tags(&entry.object), entry.scope)
    }
}

fn table(entries: &[Entry]) -> Table {
    let mut table = Table::new(&[
        "SEQ", "TIME", "USER", "SOURCE", "ACTION", "OBJECT", "RESULT",
    ]);
    for entry in entries {
        let tone = if entry.result == DONE {
            Tone::Plain
        } else {
            Tone::Warning
        };
        table.row([
            entry.seq.to_string().into(),
            format!("{:.0}", entry.at).into(),
            entry.user.as_str().into(),
            entry.from.as_str().into(),
            entry.action.as_str().into(),
            object_of(entry).into(),
            Cell::new(entry.result.as_str(), tone),
        ]);
    }

    table
}
