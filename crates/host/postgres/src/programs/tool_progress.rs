//! Observes the progress of a running `pg_basebackup` or `pg_rewind`.

use std::sync::{Mutex, OnceLock};

use dujiang_service::lock;

/// The progress of a running PostgreSQL program such as `pg_basebackup` or `pg_rewind`, from which the agent reports a
/// repair's progress and detects a stall.
#[derive(Debug, Default)]
pub(crate) struct ToolProgress {
    pid: OnceLock<i32>,
    /// Copied and total bytes, from the last line that the option `--progress` has printed.
    bytes: Mutex<Option<(u64, u64)>>,
}

impl ToolProgress {
    pub(crate) fn started(&self, pid: i32) {
        self.pid.get_or_init(|| pid);
    }

    /// Takes the last progress line from the end of the program's standard error.
    pub(crate) fn read(&self, stderr: &[u8]) {
        let text = String::from_utf8_lossy(stderr);
        if let Some(bytes) = text.lines().rev().find_map(parse_line) {
            *lock(&self.bytes) = Some(bytes);
        }
    }

    /// Copied and total bytes; `None` before the copy has begun.
    pub(crate) fn bytes(&self) -> Option<(u64, u64)> {
        *lock(&self.bytes)
    }

    /// How often the program has left the CPU so far; see [`context_switches`]. A changing number shows that the
    /// program is working even while it prints nothing. 0 before the program has started.
    pub(crate) fn activity(&self) -> u64 {
        self.pid.get().copied().map_or(0, context_switches)
    }
}

/// How often a process has left the CPU; 0 if the process does not exist.
///
/// The number shows progress in phases that print nothing, such as flushing files. It stands still while the process is
/// frozen, or waits for a silent connection or a hung disk.
pub(crate) fn context_switches(pid: i32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    status
        .lines()
        .filter_map(|line| line.split_once("ctxt_switches:"))
        .filter_map(|(_, count)| count.trim().parse::<u64>().ok())
        .sum()
}

/// Removes the progress lines from a program's standard error, where they would hide the cause of a failure.
pub(crate) fn without_progress_lines(stderr: &[u8]) -> Vec<u8> {
    let text = String::from_utf8_lossy(stderr);
    let lines = text.split_inclusive('\n');
    let kept: String = lines.filter(|line| parse_line(line).is_none()).collect();
    kept.into_bytes()
}

/// Parses a line such as `  512/2048 kB (25%) copied` into copied and total bytes.
fn parse_line(line: &str) -> Option<(u64, u64)> {
    let (amounts, _) = line.split_once(" kB (")?;
    let (done, total) = amounts.trim().split_once('/')?;
    let bytes = |kilobytes: &str| kilobytes.parse::<u64>().ok()?.checked_mul(1024);
    Some((bytes(done)?, bytes(total)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn separates_progress_from_errors() {
        let stderr =
            b"   0/2048 kB (0%) copied\n 512/2048 kB (25%), 0/1 tablespace\nerror: no space\n 7";
        let progress = ToolProgress::default();
        progress.read(stderr);

        assert_eq!(progress.bytes(), Some((512 << 10, 2048 << 10)));
        assert_eq!(without_progress_lines(stderr), b"error: no space\n 7");
    }
}
