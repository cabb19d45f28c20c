//! Runs a one-off command of an application, such as a hook, as a task. The runtime first prepares a process or a Pod
//! for the command; this module starts it and reports its output.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

use dujiang_api::application::instances::COMMAND_NUMBER;
use dujiang_api::operation::command::{CommandOutput, CommandRequest};
use dujiang_api::protocol::report::Dependency;
use dujiang_client::tasks::{TaskError, TaskHandle};
use dujiang_kubernetes::CommandPod;
use dujiang_service::process::{Process, Spec, append_log};
use dujiang_service::trash::Trash;
use dujiang_service::{files, lock};
use futures_util::future::join_all;
use serde_json::{Value, to_value};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::options::Options;
use crate::supervised::{GRACE, stop_recorded};

/// The name of the file, in a command's [`directory`], that identifies the command's process so that it can be stopped
/// later.
pub(crate) const RECORD_FILE: &str = "record.json";
/// The exit status that is reported for a command that timed out or was cancelled. `timeout(1)` uses the same value.
const EXIT_TIMED_OUT: i32 = 124;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How the runtime has prepared a one-off command: as a process, as a Pod, still waiting for a dependency, or refused.
#[derive(Debug, Clone)]
pub(crate) enum Preparation {
    Waiting(Dependency),
    /// The command cannot run on this host. The text gives the reason.
    Refused(String),
    Process(Box<Spec>),
    Pod(Box<CommandPod>),
}

/// The prepared one-off commands of a host, keyed by task ID.
pub(crate) type Preparations = BTreeMap<String, Preparation>;

/// The directory that holds the process record, the output and the working directory of a task's command.
pub(crate) fn directory(options: &Options, task: &str) -> PathBuf {
    options.dir().join("commands").join(task)
}

/// Stops all one-off commands that exist at the time of the call, and removes their directories. A new agent does this
/// at startup, because it cannot learn the exit status of a command that an earlier agent started.
pub(crate) fn stop_all(options: &Options) -> impl Future<Output = ()> + use<> {
    let entries = fs::read_dir(directory(options, ""))
        .into_iter()
        .flatten()
        .flatten();
    let stops: Vec<_> = entries
        .map(|entry| remove(entry.path(), GRACE, options.trash()))
        .collect();

    async move {
        join_all(stops).await;
    }
}

async fn remove(dir: PathBuf, grace: Duration, trash: Trash) {
    stop_recorded(dir.join(RECORD_FILE), grace).await;
    if let Ok(Err(error)) = spawn_blocking(move || trash.discard(&dir)).await {
        tracing::warn!(%error, "cannot remove the directory of a command");
    }
}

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

    let code = loop {
        if !task.is_assigned() {
            return Err("the task was withdrawn".into());
        }

        let preparation = lock(preparations).get(task.id()).cloned();
        match preparation {
            Some(Preparation::Process(spec)) => {
                let grace = request.template.grace_period() + GRACE;
                let code = run_process(&spec, limit, &mut recorder).await;
                remove(directory(options, task.id()), grace, options.trash()).await;
                break code?;
            }
            Some(Preparation::Pod(pod)) => {
                break Box::pin(run_pod(&pod, limit, &mut recorder)).await?;
            }
            Some(Preparation::Refused(reason)) => return Err(reason.into()),
            Some(Preparation::Waiting(dependency)) => task.set_blocked(dependency.note()),
            None => task.set_blocked("waiting for its host".to_owned()),
        }
        sleep(POLL_INTERVAL).await;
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

/// Resolves when a command must stop, because its task was withdrawn or `limit` has passed.
async fn interrupted(task: &TaskHandle, limit: Duration) {
    let withdrawn = async {
        while task.is_assigned() {
            sleep(POLL_INTERVAL).await;
        }
    };
    let _ = timeout(limit, withdrawn).await;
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

    fs::create_dir_all(files::parent(&spec.log))?;
    files::write_atomically(&spec.log, b"", files::MODE_SECRET)?;
    let process = Process::start(spec)?;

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
