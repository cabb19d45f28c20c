//! Evaluates tenants' rules in a subprocess with resource limits.
//!
//! regorus checks its time limit only between expressions, and one built-in function can allocate gigabytes.

use std::ffi::OsString;
use std::io::{self, Read as _};
use std::process::{Command, ExitCode, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::Value;

use crate::rule::{Rule, Violation};

const SUBCOMMAND: &str = "evaluate-rule";
const LIMITS: [&str; 3] = ["--data=268435456", "--cpu=2", "--core=0"];
const OUTPUT_BYTES_MAX: u64 = 4 << 20;

/// Whether this program handles the subcommand. Test binaries do not, and evaluate all rules themselves.
static IS_AVAILABLE: AtomicBool = AtomicBool::new(false);

/// To be called first in `main`. Returns the exit code if this process is such a subprocess.
pub fn serve_sandbox(args: &[OsString]) -> Option<ExitCode> {
    if args.get(1).is_none_or(|argument| argument != SUBCOMMAND) {
        IS_AVAILABLE.store(true, Ordering::Relaxed);
        return None;
    }

    let respond = |(rule, input, limit): (String, Value, Duration)| {
        serde_json::to_writer(io::stdout().lock(), &evaluate_here(&rule, &input, limit))
    };
    Some(ExitCode::from(u8::from(
        serde_json::from_reader(io::stdin().lock())
            .and_then(respond)
            .is_err(),
    )))
}

fn evaluate_here(rule: &str, input: &Value, limit: Duration) -> Result<Vec<Violation>, String> {
    let converted = serde_json::from_value(input.clone()).map_err(|error| error.to_string())?;
    Rule::compile(rule)?.evaluate(input, &converted, limit)
}

pub(crate) fn evaluate(
    rule: &str,
    input: &Value,
    limit: Duration,
) -> Result<Vec<Violation>, String> {
    if !IS_AVAILABLE.load(Ordering::Relaxed) {
        return evaluate_here(rule, input, limit);
    }

    let mut command = Command::new("/usr/bin/prlimit");
    // This path remains valid when an upgrade replaces the program.
    command
        .args(LIMITS)
        .arg(format!("/proc/{}/exe", std::process::id()))
        .arg(SUBCOMMAND)
        .env_clear();

    let child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn();
    let mut child = child.map_err(|error| format!("cannot run prlimit: {error}"))?;
    let sent = child.stdin.take().and_then(|stdin| {
        serde_json::to_writer(io::BufWriter::new(stdin), &(rule, input, limit)).ok()
    });
    let result = sent.and(child.stdout.take()).and_then(|stdout| {
        serde_json::from_reader(io::BufReader::new(stdout.take(OUTPUT_BYTES_MAX))).ok()
    });
    let _ = child.wait();

    result.unwrap_or_else(|| Err("it exceeds its limit of 256 MiB or 2 s of CPU time".to_owned()))
}
