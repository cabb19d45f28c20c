//! `dujiang logs`: prints and follows logs, from the data directory or through the API.

use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::Duration;

use dujiang_local::data_dir::is_installed_host;
use dujiang_types::{DcId, Failure};
use serde::Serialize;

use super::log_search::{self, Search};
use crate::context::Context;
use crate::output::{self, Format};
use crate::{names, scopes};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The most bytes that `dujiang logs` reads from a log file at once. This also limits how far back `--lines` reaches.
const CHUNK_BYTES: u64 = 1 << 20;

/// Show or search the logs of the platform's processes
#[derive(Debug, clap::Args)]
#[command(after_help = "\
NAME is a process: supervisor, control, agent, gateway, an instance such as shop-0, or a unit's database such as
unit-1; a substring also matches. Without NAME, all logs are shown.

With --control, a login, a scope or a search option, the API searches the logs of all hosts; NAME is
then a process type: agent, gateway, shop, postgres. Otherwise the files in --data are read.

QUERY consists of terms, \"quoted phrases\", fields (status=503) and exclusions (-term).

Examples:
  dujiang logs -f
  dujiang logs gateway --dc chengdu-1 -n 100
  dujiang logs unit-1
  dujiang logs --search 'rejected status=422' --since 10m
  dujiang logs --trace 4bf92f3577b34da6a3ce929d0e0e4736
  dujiang logs -f --level warn --unit unit-1
  dujiang logs -f -o json | jq -r 'select(.dc == \"chengdu-1\").line'")]
pub struct Args {
    /// Process name
    name: Option<String>,
    /// Stream new lines until Ctrl-C
    #[arg(short, long)]
    follow: bool,
    /// Filter by data center
    #[arg(long)]
    dc: Option<DcId>,
    /// Start with the last N lines of each log
    #[arg(short = 'n', long, value_name = "N", default_value_t = 20)]
    lines: usize,
    /// Output format; json prints JSON lines
    #[arg(short, long, value_enum, default_value_t)]
    output: Format,
    #[command(flatten)]
    search: Search,
}

/// The platform's processes that log on behalf of all scopes. In a log search, any other process name is taken to be an
/// application of the selected scope.
const SHARED_PROCESSES: [&str; 4] = ["agent", "control", "gateway", "postgres"];

/// A process's log file in the data directory, with the position up to which `dujiang logs` has read it.
#[derive(Debug)]
struct LogFile {
    /// The data center of the process; `None` for a log at the top of the data directory, such as the supervisor's.
    dc: Option<String>,
    process: String,
    path: PathBuf,
    /// Byte offset of the first unread line.
    offset: u64,
}

/// One line of a local log file, with its data center and process, as `dujiang logs -o json` prints it.
#[derive(Debug, Serialize)]
struct Entry<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    dc: Option<&'a str>,
    process: &'a str,
    line: &'a str,
}

/// Prints or follows logs. Reads the files in the data directory, or searches through the API if the platform is
/// remote, or a scope or search option is given.
pub fn run(args: &Args, context: &Context) -> Result<(), Failure> {
    let scope = context.selected()?.scope;
    let mut filters = args.search.filters(&scope)?;
    let is_elsewhere =
        context.is_remote()? || args.dc.is_some() && is_installed_host(context.data());
    if is_elsewhere || !scope.is_platform() || filters.iter().any(|(_, value)| value.is_some()) {
        let process = match args.name.as_deref() {
            Some(application) if !SHARED_PROCESSES.contains(&application) => {
                Some(scopes::id_of(&scope, application)?)
            }
            _ => args.name.clone(),
        };
        filters.extend([
            ("process", process),
            ("dc", args.dc.as_ref().map(ToString::to_string)),
        ]);
        return log_search::run(&filters, args.lines, args.follow, args.output, context);
    }

    let mut logs = find(context.data(), args.name.as_deref(), args.dc.as_ref());
    if logs.is_empty() {
        let dc = args.dc.as_ref().map_or_default(|dc| format!(" of {dc}"));
        let description = args
            .name
            .as_ref()
            .map_or_else(|| "log".to_owned(), |name| format!("log called {name}"));
        return Err(Failure::failed(format!(
            "there is no {description}{dc} in {}",
            context.data().display()
        ))
        .hint("run `dujiang logs` without a name, or select another platform with --data DIR"));
    }

    for log in &mut logs {
        let text = log.tail(args.lines)?;
        show(log, &text, args.output)?;
    }

    if !args.follow {
        return Ok(());
    }

    loop {
        std::thread::sleep(POLL_INTERVAL);
        // Pick up the logs of processes that have started since.
        for candidate in find(context.data(), args.name.as_deref(), args.dc.as_ref()) {
            if logs.iter().all(|log| log.path != candidate.path) {
                logs.push(candidate);
            }
        }

        for log in &mut logs {
            let text = log.read_new()?;
            show(log, &text, args.output)?;
        }
    }
}

fn show(log: &LogFile, text: &str, format: Format) -> Result<(), Failure> {
    text.lines().try_for_each(|line| match format {
        Format::Json => output::json_line(&Entry {
            dc: log.dc.as_deref(),
            process: &log.process,
            line,
        }),
        Format::Table => output::log_entry(log.label(), &dujiang_logs::readable(line)),
    })
}

/// Finds the log files in the data directory that match `name` and `dc`. Logs that belong to no data center come first.
fn find(data: &Path, name: Option<&str>, dc: Option<&DcId>) -> Vec<LogFile> {
    let mut logs = Vec::new();
    if dc.is_none() {
        logs.extend(logs_in(&data.join("log"), None));
    }

    for dir in entries(&data.join("dc")) {
        let dc_name = dir
            .file_name()
            .map_or_default(|name| name.to_string_lossy().into_owned());
        if dc.is_none_or(|dc| dc.as_str() == dc_name) {
            logs.extend(logs_in(&dir.join("log"), Some(&dc_name)));
        }
    }

    logs.retain(|log| {
        name.is_none_or(|name| log.process.contains(name) || log.label().contains(name))
    });
    logs
}

fn logs_in(dir: &Path, dc: Option<&str>) -> Vec<LogFile> {
    let logs = entries(dir)
        .into_iter()
        .filter(|path| path.extension().is_some_and(|ext| ext == "log"));
    let files = logs.filter_map(|path| {
        let process = path.file_stem()?.to_string_lossy().into_owned();
        Some(LogFile {
            dc: dc.map(str::to_owned),
            process,
            path,
            offset: 0,
        })
    });

    files.collect()
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<PathBuf> = dujiang_local::data_dir::children(dir).collect();
    paths.sort();
    paths
}

impl LogFile {
    /// The prefix that shows which process wrote a printed line, such as `control` or `chengdu-1/gateway`.
    fn label(&self) -> String {
        let process = names::replace_ids(&self.process);
        match &self.dc {
            Some(dc) => format!("{dc}/{process}"),
            None => process,
        }
    }

    /// Reads the last `lines` complete lines of the log file, looking back at most [`CHUNK_BYTES`]. Moves the read
    /// position past them, so that the next read returns only newer lines.
    fn tail(&mut self, lines: usize) -> Result<String, Failure> {
        let size = self.size();
        self.offset = size.saturating_sub(CHUNK_BYTES);

        let from_middle = self.offset > 0;
        let text = self.read_new()?;
        let mut all: Vec<&str> = text.split_inclusive('\n').collect();
        if from_middle && !all.is_empty() {
            all.remove(0); // The first line is incomplete.
        }

        Ok(all[all.len().saturating_sub(lines)..].concat())
    }

    /// Reads the complete lines appended to the log file since the last read, and advances the read position. A rotated
    /// file is read from its start, and a missing file gives empty text. A line longer than [`CHUNK_BYTES`] is returned
    /// in pieces.
    fn read_new(&mut self) -> Result<String, Failure> {
        if self.size() < self.offset {
            self.offset = 0; // The file was rotated.
        }

        let read_error = |error: &std::io::Error| {
            Failure::because(format!("cannot read {}", self.path.display()), error)
        };
        let mut file = match File::open(&self.path) {
            Ok(file) => file,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(String::new()),
            Err(error) => return Err(read_error(&error)),
        };
        let mut bytes = Vec::new();
        let read = file
            .seek(SeekFrom::Start(self.offset))
            .and_then(|_| file.take(CHUNK_BYTES).read_to_end(&mut bytes));

        read.map_err(|error| read_error(&error))?;
        // Leave a partially written line for the next read.
        let end = match bytes.iter().rposition(|byte| *byte == b'\n') {
            Some(newline) => newline + 1,
            // No later read would find the end of this line either.
            None if u64::try_from(bytes.len()) == Ok(CHUNK_BYTES) => bytes.len(),
            None => 0,
        };
        self.offset += u64::try_from(end).unwrap_or_default();

        Ok(String::from_utf8_lossy(&bytes[..end]).into_owned())
    }

    fn size(&self) -> u64 {
        std::fs::metadata(&self.path).map_or(0, |meta| meta.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write as _;

    #[test]
    fn reads_past_a_line_longer_than_one_read() {
        let dir = tempfile::tempdir().unwrap();
        let content = "x".repeat(usize::try_from(CHUNK_BYTES).unwrap() + 5) + "\nnext\n";
        std::fs::write(dir.path().join("shop-0.log"), &content).unwrap();

        let mut log = logs_in(dir.path(), None).remove(0);
        let first = log.read_new().unwrap();
        assert_eq!(log.read_new().unwrap(), "xxxxx\nnext\n");
        assert_eq!(first.len() + "xxxxx\nnext\n".len(), content.len());
    }

    #[test]
    fn tails_and_follows_log_files() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join("log")).unwrap();
        std::fs::create_dir_all(dir.path().join("dc/chengdu-1/log")).unwrap();
        std::fs::write(dir.path().join("log/control.log"), "a\nb\nc\nhalf").unwrap();
        std::fs::write(dir.path().join("dc/chengdu-1/log/gateway.log"), "g\n").unwrap();

        let labels =
            |logs: Vec<LogFile>| logs.into_iter().map(|log| log.label()).collect::<Vec<_>>();
        assert_eq!(
            labels(find(dir.path(), None, None)),
            ["control", "chengdu-1/gateway"]
        );
        assert_eq!(
            labels(find(dir.path(), Some("gate"), None)),
            ["chengdu-1/gateway"]
        );
        assert!(
            find(
                dir.path(),
                Some("control"),
                DcId::new("chengdu-1").ok().as_ref()
            )
            .is_empty()
        );

        let mut log = find(dir.path(), Some("control"), None).remove(0);
        assert_eq!(log.tail(2).unwrap(), "b\nc\n");

        let mut file = File::options().append(true).open(&log.path).unwrap();
        file.write_all(b" done\nnext").unwrap();
        assert_eq!(log.read_new().unwrap(), "half done\n");

        std::fs::write(&log.path, "new\n").unwrap();
        assert_eq!(log.read_new().unwrap(), "new\n");
    }
}
