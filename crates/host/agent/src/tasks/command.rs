//! Runs a one-off command of an application, such as a hook, as a task. The runtime first prepares a process or a Pod
//! for the command; this module starts it and reports its output.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

use dujiang_api::application::instances::COMMAND_NUMBER;
use dujiang_api::operation::command::{CommandOutput, CommandRequest};
use dujiang_client::tasks::{TaskError, TaskHandle};
use dujiang_kubernetes::CommandPod;
use dujiang_service::process::{Process, Spec, append_log};
use dujiang_service::{files, lock};
use serde_json::{Value, to_value};
use tokio::time::{sleep, timeout};

use crate::instances::commands::{Preparation, Preparations, directory, remove};
use crate::options::Options;
use crate::process_set::GRACE;

/// The exit status that is reported for a command that timed out or was cancelled. `timeout(1)` uses the same value.
const EXIT_TIMED_OUT: i32 = 124;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Runs a task's command, and returns a [`CommandOutput`] when the command exits or times out. The command is stopped
/// if the control plane withdraws the task.
pub(crate) async fn run(
    options: &Options,
    preparations: &Mutex<Preparations>,
    request: &CommandRequest,
    task: &TaskHandle,
) -> Result<Value, TaskError> {
    let log = options
        .dir()
        .join(format!("log/{}-{COMMAND_NUMBER}.log", request.application));
    let mut recorder = Recorder {
        task,
        log: request.is_logged.then_some(log),
        output: CommandOutput::default(),
        incomplete: Vec::new(),
    };
    let limit = Duration::from_secs(request.timeout_s.into());

    let code = match prepared(preparations, task).await? {
        Prepared::Process(spec) => {
            let grace = request.template.grace_period() + GRACE;
            let code = run_process(&spec, limit, &mut recorder).await;
            remove(directory(options, task.id()), grace, options.trash()).await;
            code?
        }
        Prepared::Pod(pod) => Box::pin(run_pod(&pod, limit, &mut recorder)).await?,
    };

    if code.is_none() {
        let cause = if task.is_assigned() {
            "timed out"
        } else {
            "was cancelled"
        };
        recorder.write(format!("\nthe command {cause}\n").as_bytes());
    }
    recorder.output.exit_code = Some(code.unwrap_or(EXIT_TIMED_OUT));
    Ok(to_value(recorder.output)?)
}

/// A command that can start.
pub(super) enum Prepared {
    Process(Box<Spec>),
    Pod(Box<CommandPod>),
}

/// Waits until the runtime has prepared the task's command, and reports what the command waits for.
pub(super) async fn prepared(
    preparations: &Mutex<Preparations>,
    task: &TaskHandle,
) -> Result<Prepared, TaskError> {
    while task.is_assigned() {
        let preparation = lock(preparations).get(task.id()).cloned();
        match preparation {
            Some(Preparation::Process(spec)) => return Ok(Prepared::Process(spec)),
            Some(Preparation::Pod(pod)) => return Ok(Prepared::Pod(pod)),
            Some(Preparation::Refused(reason)) => return Err(reason.into()),
            Some(Preparation::Waiting(dependency)) => task.set_blocked(dependency.note()),
            Some(Preparation::Queued) => {
                task.set_blocked("waiting for another command to end".to_owned());
            }
            None => task.set_blocked("waiting for its host".to_owned()),
        }
        sleep(POLL_INTERVAL).await;
    }

    Err("the task was withdrawn".into())
}

/// Starts a command's sidecar, with an empty file for its output.
pub(super) fn start(spec: &Spec) -> io::Result<Process> {
    fs::create_dir_all(files::parent(&spec.log))?;
    files::write_atomically(&spec.log, b"", files::MODE_SECRET)?;
    Process::start(spec).map_err(io::Error::other)
}

/// Resolves when a command must stop, because its task was withdrawn or `limit` has passed.
pub(super) async fn interrupted(task: &TaskHandle, limit: Duration) {
    let _ = timeout(limit, task.withdrawn()).await;
}

async fn run_pod(
    pod: &CommandPod,
    limit: Duration,
    recorder: &mut Recorder<'_>,
) -> Result<Option<i32>, TaskError> {
    let task = recorder.task;
    recorder.publish();

    let mut write = |bytes: &[u8]| recorder.write(bytes);
    let code = tokio::select! {
        code = pod.run(limit + GRACE, &mut write) => code.map(Some),
        () = interrupted(task, limit) => Ok(None),
    };

    if let Err(error) = pod.remove().await {
        tracing::warn!(%error, "cannot delete the Pod of a command");
    }
    Ok(code?)
}

async fn run_process(
    spec: &Spec,
    limit: Duration,
    recorder: &mut Recorder<'_>,
) -> Result<Option<i32>, TaskError> {
    let task = recorder.task;
    recorder.publish();

    let process = start(spec)?;

    tokio::select! {
        code = follow(&process, &spec.log, recorder) => Ok(Some(code?)),
        () = interrupted(task, limit) => Ok(None),
    }
}

/// Copies the output of a process until it has exited, and returns its exit status.
async fn follow(process: &Process, path: &Path, recorder: &mut Recorder<'_>) -> io::Result<i32> {
    let mut file = File::open(path)?;
    loop {
        let exit = timeout(POLL_INTERVAL, process.wait()).await;

        // The sidecar rotates the output by renaming it. Once the new file exists, the old one is complete.
        let current = files::if_exists(File::open(path))?;
        copy_new(&mut file, recorder).await?;
        if let Some(current) = current
            && current.metadata()?.ino() != file.metadata()?.ino()
        {
            file = current;
            copy_new(&mut file, recorder).await?;
        }

        if let Ok(exit) = exit {
            return Ok(exit.status.unwrap_or(128 + exit.signal.unwrap_or_default()));
        }
    }
}

/// Passes the part of an output file that has not been read yet to the recorder.
async fn copy_new(file: &mut File, recorder: &mut Recorder<'_>) -> io::Result<()> {
    let mut buffer = vec![0; CommandOutput::BYTES_MAX];
    while let length @ 1.. = file.read(&mut buffer)? {
        recorder.write(&buffer[..length]);
        tokio::task::yield_now().await;
    }

    Ok(())
}

/// Collects the output of a one-off command, and publishes the output as the progress of its task. If requested, the
/// output is also appended to the application's log.
struct Recorder<'a> {
    task: &'a TaskHandle,
    /// The application's log file, if the output belongs there too.
    log: Option<PathBuf>,
    output: CommandOutput,
    /// The first bytes of a UTF-8 character that the next write may complete.
    incomplete: Vec<u8>,
}

impl Recorder<'_> {
    fn write(&mut self, bytes: &[u8]) {
        if let Some(path) = &self.log
            && let Err(error) = append_log(path, bytes)
        {
            tracing::warn!(%error, "cannot log the output of a command");
        }

        let mut pending = std::mem::take(&mut self.incomplete);
        pending.extend_from_slice(bytes);
        let trailing = pending
            .utf8_chunks()
            .last()
            .map_or(0, |chunk| chunk.invalid().len());
        self.incomplete = pending.split_off(pending.len() - trailing);

        self.output.push(&String::from_utf8_lossy(&pending));
        self.publish();
    }

    fn publish(&self) {
        self.task
            .set_progress(to_value(&self.output).unwrap_or_default());
    }
}
