//! Runs a member's scripts in the sandbox or container of its server.

use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;

use dujiang_program::variables::Variables;
use dujiang_service::sandbox::Sandbox;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::process::{Child, ChildStderr, Command};
use tokio::time::timeout;

use crate::program::launcher;

/// The most output that is read from a script whose output is not streamed, in bytes.
const OUTPUT_BYTES_MAX: u64 = 1 << 20;
/// The number of bytes at the end of a script's standard error that are kept.
const ERRORS_BYTES_MAX: usize = 16 << 10;
/// The longest message of a script that reaches the control plane, in characters.
pub(super) const MESSAGE_CHARS_MAX: usize = 400;
/// The same for a script that an operation runs, whose message may list all faults of a dump.
pub(super) const REPORT_CHARS_MAX: usize = 4_000;

/// Starts commands with the sandbox and the variables of the member's server.
pub(crate) struct Scripts {
    /// `None` in a Pod, where the launcher runs the scripts.
    sandbox: Option<Arc<Sandbox>>,
    variables: Variables,
}

impl Scripts {
    pub(crate) fn new(sandbox: Option<Arc<Sandbox>>, variables: Variables) -> Self {
        Self { sandbox, variables }
    }

    /// Starts a script whose three standard streams are pipes. Dropping the child kills all processes of the script.
    pub(super) fn spawn(&self, script: &[String]) -> io::Result<Child> {
        self.spawn_with(script, |sandbox, program, variables| {
            sandbox.command(program, variables)
        })
    }

    fn spawn_with(
        &self,
        script: &[String],
        command: fn(&Sandbox, &str, &Variables) -> std::process::Command,
    ) -> io::Result<Child> {
        let (program, args) = script
            .split_first()
            .ok_or_else(|| io::Error::other("the service has no such script"))?;
        let sandbox = self
            .sandbox
            .as_ref()
            .ok_or_else(|| io::Error::other("a Pod cannot run a script with input"))?;

        Command::from(command(sandbox, program, &self.variables))
            .args(args)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
    }

    /// Runs a script without input for at most `limit`, and returns its output. The error has the script's message.
    pub(super) async fn run(&self, script: &[String], limit: Duration) -> io::Result<String> {
        let finished = async {
            match self.sandbox {
                Some(_) => self.run_in_sandbox(script).await,
                None => self.run_in_container(script).await,
            }
        };

        timeout(limit, finished).await.unwrap_or_else(|_| {
            Err(io::Error::other(format!(
                "the script has not finished within {} seconds",
                limit.as_secs()
            )))
        })
    }

    async fn run_in_sandbox(&self, script: &[String]) -> io::Result<String> {
        let mut child = self.spawn_with(script, Sandbox::check_command)?;
        drop(child.stdin.take());
        let output = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
        let errors = child.stderr.take();

        let finished = finish(&mut child, errors, MESSAGE_CHARS_MAX);
        let (text, ()) = tokio::try_join!(read_output(output), finished)?;
        Ok(text)
    }

    async fn run_in_container(&self, script: &[String]) -> io::Result<String> {
        let outcome = launcher::run_script(script, &self.variables).await?;

        check(
            ExitStatus::from_raw(outcome.wait_status),
            &outcome.errors,
            MESSAGE_CHARS_MAX,
        )?;
        Ok(outcome.output)
    }
}

async fn read_output(output: impl AsyncRead + Unpin) -> io::Result<String> {
    let mut bytes = Vec::new();
    output
        .take(OUTPUT_BYTES_MAX)
        .read_to_end(&mut bytes)
        .await?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Waits until a script and all its processes have ended. If the script has failed, the error is its last line on
/// standard error, with at most `chars_max` characters.
pub(super) async fn finish(
    child: &mut Child,
    errors: Option<ChildStderr>,
    chars_max: usize,
) -> io::Result<()> {
    let mut errors = errors.ok_or(io::ErrorKind::BrokenPipe)?;
    let mut tail = Vec::new();
    let mut buffer = vec![0; ERRORS_BYTES_MAX];
    while let length @ 1.. = errors.read(&mut buffer).await? {
        tail.extend_from_slice(&buffer[..length]);
        tail.drain(..tail.len().saturating_sub(ERRORS_BYTES_MAX));
    }

    check(
        child.wait().await?,
        &String::from_utf8_lossy(&tail),
        chars_max,
    )
}

/// Fails with the last line of `errors` unless a script has succeeded.
fn check(status: ExitStatus, errors: &str, chars_max: usize) -> io::Result<()> {
    if status.success() {
        return Ok(());
    }

    Err(io::Error::other(match errors.trim().lines().last() {
        Some(line) => printable(line, chars_max),
        None => format!("the script has ended with {status}"),
    }))
}

/// Shortens a script's text to `chars_max` characters, and removes the control characters that could affect a terminal.
pub(super) fn printable(text: &str, chars_max: usize) -> String {
    text.chars()
        .filter(|character| !character.is_control())
        .take(chars_max)
        .collect()
}
