//! Runs an application's hook as a subprocess and exchanges JSON lines with it.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use dujiang_api::application::ApplicationSpec;
use dujiang_types::{AppId, Failure};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

use crate::environment::{Environment, resolve};
use crate::protocol::{SmokeRequest, SmokeResult};

/// How long to wait for a hook's response. The limit is generous because a checker may read all of the application's
/// data.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3_600);
const SMOKE_TEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The size limit of one response line from a hook, chosen to fit the records of the largest loss manifest.
const RESPONSE_BYTES_MAX: u64 = 1 << 30;
/// How many bytes from the end of a failed hook's stderr are included in the error.
const STDERR_BYTES: usize = 800;

/// A running subprocess of an application's hook, with which the platform exchanges one JSON line per request and
/// response. Dropping this value kills the process.
pub struct Hook {
    name: &'static str,
    timeout: Duration,
    stdin: ChildStdin,
    stdout: BufReader<ChildStdout>,
    stderr: std::fs::File,
    _child: Child,
}

impl Hook {
    /// Starts an application's hook as a subprocess with the command line `argv`; `name` appears in errors. An empty
    /// `argv` means that the application does not declare the hook, and is an error.
    pub fn start(
        environment: &Environment,
        name: &'static str,
        argv: &[String],
    ) -> Result<Self, Failure> {
        let Some((command, args)) = argv.split_first() else {
            return Err(Failure::usage(format!(
                "application {} does not declare hooks.{name}",
                environment.application
            )));
        };
        Self::spawn(
            name,
            Command::new(resolve(&environment.cli, command)).args(args),
        )
        .map_err(|error| Failure::because(format!("cannot run the {name} hook {command}"), &error))
    }

    /// Starts a program that belongs to no application but exchanges JSON lines as a hook does. `name` appears in
    /// errors, and `timeout` limits the wait for each response.
    pub fn start_program(
        name: &'static str,
        program: &Path,
        timeout: Duration,
    ) -> Result<Self, Failure> {
        let hook = Self::spawn(name, &mut Command::new(program));
        let hook = hook.map_err(Failure::file("run", program))?;
        Ok(Self { timeout, ..hook })
    }

    fn spawn(name: &'static str, command: &mut Command) -> io::Result<Self> {
        let stderr = tempfile::tempfile()?;
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(stderr.try_clone()?);

        // A separate process group lets the hook survive the Ctrl-C that cancels a drill.
        let mut child = command.process_group(0).kill_on_drop(true).spawn()?;
        let (stdin, stdout) = child
            .stdin
            .take()
            .zip(child.stdout.take())
            .ok_or(io::ErrorKind::BrokenPipe)?;

        Ok(Self {
            name,
            timeout: RESPONSE_TIMEOUT,
            stdin,
            stdout: BufReader::new(stdout),
            stderr,
            _child: child,
        })
    }

    /// Sends a request and decodes the response. An exit, a timeout or invalid JSON is an error.
    pub async fn call<T: DeserializeOwned>(
        &mut self,
        request: &impl Serialize,
    ) -> Result<T, Failure> {
        let response = tokio::time::timeout(self.timeout, self.exchange(request)).await;
        response
            .map_err(io::Error::from)
            .flatten()
            .map_err(|error| {
                let mut tail = [0; STDERR_BYTES];
                let size = self.stderr.metadata().map_or(0, |metadata| metadata.len());
                let length = self
                    .stderr
                    .read_at(&mut tail, size.saturating_sub(STDERR_BYTES as u64))
                    .unwrap_or(0);
                let stderr = String::from_utf8_lossy(&tail[..length]);

                Failure::failed(format!(
                    "the {} hook failed ({error}): {}",
                    self.name,
                    stderr.trim()
                ))
            })
    }

    async fn exchange<T: DeserializeOwned>(&mut self, request: &impl Serialize) -> io::Result<T> {
        self.stdin
            .write_all((serde_json::to_string(request)? + "\n").as_bytes())
            .await?;

        let mut line = String::new();
        if (&mut self.stdout)
            .take(RESPONSE_BYTES_MAX)
            .read_line(&mut line)
            .await?
            == 0
        {
            return Err(io::Error::other("no response"));
        }

        Ok(serde_json::from_str(&line)?)
    }
}

/// Runs the declared smoke tests and returns their summaries and example commands, or `None` if none ran.
/// Applications with an OIDC provider are skipped, because the platform cannot issue their tokens.
pub async fn smoke_test(
    applications: &BTreeMap<AppId, ApplicationSpec>,
    data: &Path,
) -> Result<Option<String>, Failure> {
    let mut results = Vec::new();
    for (name, spec) in applications.iter().filter(|(_, spec)| spec.auth.is_none()) {
        let Some(hooks) = spec
            .hooks
            .as_ref()
            .filter(|hooks| !hooks.smoke_test.is_empty())
        else {
            continue;
        };

        let environment = Environment::new(data, name.as_str(), spec.clone())?;
        let mut hook = Hook::start(&environment, "smoke_test", &hooks.smoke_test)?;
        hook.timeout = SMOKE_TEST_TIMEOUT;

        let SmokeResult { summary, example } = hook.call(&SmokeRequest { environment }).await?;
        results.push(format!("{summary}\n{example}"));
    }

    Ok((!results.is_empty()).then(|| results.join("\n")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::{Findings, WorkloadRequest};

    fn shell(script: &str) -> Hook {
        Hook::spawn("workload", Command::new("sh").args(["-c", script])).unwrap()
    }

    #[tokio::test]
    async fn shell_script_implements_protocol() {
        let mut hook = shell(
            r#"while read -r line; do [ "$line" = '{"request":"stop"}' ] && echo '{"violations":["x"]}'; done"#,
        );
        for _ in 0..2 {
            assert_eq!(
                hook.call::<Findings>(&WorkloadRequest::Stop)
                    .await
                    .unwrap()
                    .violations,
                ["x"]
            );
        }
    }

    #[tokio::test]
    async fn broken_hook_never_passes() {
        for (script, timeout_ms, expected) in [
            (
                "read line; echo no database >&2; exit 1",
                60_000,
                "no database",
            ),
            ("read line; echo {}", 60_000, "missing field `violations`"),
            ("read line; read line", 1, "timed out"),
        ] {
            let mut hook = shell(script);
            hook.timeout = Duration::from_millis(timeout_ms);
            let failure = hook
                .call::<Findings>(&WorkloadRequest::Stop)
                .await
                .unwrap_err();
            assert!(failure.message().contains(expected), "{failure}");
        }
    }
}
