//! Runs one command of a pipeline with its output in the log and a timeout.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use dujiang_service::retry::Retry;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

use crate::error::ProcessError;
use crate::log::Log;

pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long output is awaited from descendants that have left the process group.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(1);

/// A running command of a pipeline, in its own process group, whose output is copied to the run's log. Dropping the
/// value kills the whole group.
pub(crate) struct ProcessGroup {
    pub(crate) child: Child,
    output_ended: mpsc::Receiver<()>,
}

impl ProcessGroup {
    pub(crate) fn start(mut command: Command, log: &Log) -> Result<Self, ProcessError> {
        let program = command.get_program().display().to_string();
        let log = log.clone();
        let (ended, output_ended) = mpsc::channel();
        let start = move || {
            let (reader, writer) = io::pipe()?;
            let child = command
                .process_group(0)
                .stdin(Stdio::null())
                .stdout(writer.try_clone()?)
                .stderr(writer)
                .spawn()?;
            thread::Builder::new().spawn(move || {
                log.copy(reader);
                ended.send(())
            })?;

            Ok(Self {
                child,
                output_ended,
            })
        };

        start().map_err(|error: io::Error| ProcessError::Start { program, error })
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        // These fail only if the group has already ended.
        let _ = killpg(
            Pid::from_raw(self.child.id().cast_signed()),
            Signal::SIGKILL,
        );
        let _ = self.child.wait();
        let _ = self.output_ended.recv_timeout(OUTPUT_TIMEOUT);
    }
}

/// Runs a pipeline's command in its own process group, and copies its output to `log`. Fails unless the command exits
/// with status 0 within `timeout`. Any process left in the group is killed afterwards.
pub(crate) fn run(command: Command, timeout: Duration, log: &Log) -> Result<(), ProcessError> {
    let mut group = ProcessGroup::start(command, log)?;
    let mut retry = Retry::every(POLL_INTERVAL).within(timeout);
    loop {
        match group.child.try_wait()? {
            Some(status) if status.success() => return Ok(()),
            Some(status) => return Err(ProcessError::Failed { status }),
            None if retry.pause_blocking() => {}
            None => {
                return Err(ProcessError::TimedOut {
                    seconds: timeout.as_secs(),
                });
            }
        }
    }
}
