//! Starts the tasks of an assignment, and keeps their outcomes in memory and on disk while they are assigned.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dujiang_assignment::{Section, StorageReport, TaskState, Work, WorkReport};
use dujiang_database::report::DatabaseReport;
use dujiang_service::files;
use dujiang_types::UnitId;
use dujiang_types::error::chain;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use serde_json::Value;
use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};

const INTERRUPTED: &str = "the agent restarted, so it is unknown whether the task took effect";

/// The state of each assigned task, by ID.
pub(crate) type States = BTreeMap<String, Arc<TaskState>>;

/// The error of a failed task. The error's whole chain of causes is reported to the control plane.
pub type TaskError = Box<dyn std::error::Error + Send + Sync>;

/// Does the actual work of a host: runs the assigned tasks, and describes the host's databases and storage.
pub trait Executor: Send + Sync {
    /// Runs a task to its end. The future is not aborted when the control plane withdraws the task; a long task can
    /// check [`TaskHandle::is_assigned`], or wait for [`TaskHandle::withdrawn`].
    fn execute<'a>(
        &'a self,
        work: &'a Work,
        task: &'a TaskHandle,
    ) -> BoxFuture<'a, Result<Value, TaskError>>;

    /// Returns the state of this host's open database replicas, by unit, for the report to the control plane. Called
    /// often, so it must answer from memory.
    fn databases(&self) -> BTreeMap<UnitId, DatabaseReport>;

    /// Returns the state of this host's share of the object store, for the report to the control plane; `None` if there
    /// is nothing to report. Called often, so it must answer from memory.
    fn storage(&self) -> Option<Arc<StorageReport>> {
        None
    }

    /// Returns the IP addresses of this host; `None` if they are unknown. Called often.
    fn addresses(&self) -> Option<BTreeSet<IpAddr>> {
        None
    }
}

/// The handle through which a running task reports its progress and learns whether it is still assigned.
#[derive(Debug, Clone)]
pub struct TaskHandle {
    id: String,
    states: watch::Sender<States>,
}

impl TaskHandle {
    /// The ID under which the control plane has assigned this task to the host.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Whether the task is still assigned to this host. Becomes false once the control plane has withdrawn the task.
    pub fn is_assigned(&self) -> bool {
        self.states.borrow().contains_key(&self.id)
    }

    /// Returns once the task is not assigned to this host.
    pub async fn withdrawn(&self) {
        // The handle keeps the channel open, so the wait cannot fail.
        let mut states = self.states.subscribe();
        drop(
            states
                .wait_for(|states| !states.contains_key(&self.id))
                .await,
        );
    }

    /// Reports that the task is running, and how far it is.
    pub fn set_progress(&self, progress: Value) {
        self.set(TaskState::Running(progress));
    }

    /// Reports to the control plane that the task cannot start yet, and gives the reason.
    pub fn set_blocked(&self, reason: String) {
        self.set(TaskState::Blocked(reason));
    }

    fn set(&self, state: TaskState) {
        self.states
            .send_if_modified(|states| match states.get_mut(&self.id) {
                Some(current) if **current != state => {
                    *current = Arc::new(state);
                    true
                }
                _ => false,
            });
    }
}

/// Runs the tasks that are assigned to one host. Dropping the runner aborts the tasks, just as the agent's exit does.
pub struct TaskRunner {
    pub(crate) executor: Arc<dyn Executor>,
    pub(crate) states: watch::Sender<States>,
    /// The IDs of the commands that have not ended, including the withdrawn commands that are still stopping.
    pub(crate) commands: watch::Sender<BTreeSet<String>>,
    dir: PathBuf,
    running: JoinSet<()>,
    /// True until the first assignment is applied. Until then, the directory may hold the outcome files of tasks that
    /// the control plane acknowledged while no agent ran, which must be deleted.
    has_leftovers: bool,
}

impl TaskRunner {
    /// Creates a runner that stores each task's outcome as a file in `dir`. The directory is created when it is first
    /// needed.
    pub fn new(executor: Arc<dyn Executor>, dir: PathBuf) -> Self {
        Self {
            executor,
            states: watch::Sender::default(),
            commands: watch::Sender::default(),
            dir,
            running: JoinSet::new(),
            has_leftovers: true,
        }
    }

    /// Starts the tasks in `assigned` that are new, and forgets the tasks that are no longer assigned. `assigned` must
    /// come from a current assignment, never from a cache file.
    pub async fn apply(&mut self, assigned: &Section<String, Work>) {
        while self.running.try_join_next().is_some() {}
        if std::mem::take(&mut self.has_leftovers) {
            self.remove_leftovers(assigned).await;
        }

        let mut started = Vec::new();
        self.states.send_if_modified(|states| {
            let before = states.len();
            states.retain(|id, _| assigned.contains_key(id));
            let has_removed = states.len() < before;

            started.extend(assigned.iter().filter(|(id, _)| !states.contains_key(*id)));
            for (id, _) in &started {
                states.insert((*id).clone(), Arc::new(TaskState::Running(Value::Null)));
            }

            has_removed || !started.is_empty()
        });

        for (id, work) in started {
            let task = TaskHandle {
                id: id.clone(),
                states: self.states.clone(),
            };
            let executor = Arc::clone(&self.executor);
            let execution = run(executor, Arc::clone(work), task, self.dir.join(id));

            let (commands, id) = (self.commands.clone(), id.clone());
            if matches!(**work, Work::Command(_) | Work::Session(_)) {
                commands.send_if_modified(|ids| ids.insert(id.clone()));
            }
            self.running.spawn(async move {
                execution.await;
                commands.send_if_modified(|ids| ids.remove(&id));
            });
        }
    }

    async fn remove_leftovers(&self, assigned: &Section<String, Work>) {
        let dir = self.dir.clone();
        let assigned = assigned.clone();
        let removed = spawn_blocking(move || {
            for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
                if !assigned.contains_key(&*entry.file_name().to_string_lossy()) {
                    files::remove_file(&entry.path())?;
                }
            }
            io::Result::Ok(())
        });

        if let Ok(Err(error)) = removed.await {
            tracing::warn!(%error, "cannot remove the outcomes of old tasks");
        }
    }
}

/// Handles one task from start to acknowledgement: executes the task unless `file` already has its outcome, publishes
/// the outcome, and removes `file` once the task is no longer assigned.
async fn run(executor: Arc<dyn Executor>, work: Arc<Work>, task: TaskHandle, file: PathBuf) {
    let saved = tokio::fs::read(&file).await.ok();
    let outcome = match saved.map(|json| serde_json::from_slice(&json)) {
        Some(Ok(outcome)) => outcome,
        // A power failure has truncated the file.
        Some(Err(_)) if !work.is_repeatable() => TaskState::Failed(INTERRUPTED.to_owned()),
        _ => execute(&*executor, &work, &task, &file).await,
    };
    task.set(outcome);
    task.withdrawn().await;

    if let Err(error) = files::if_exists(tokio::fs::remove_file(&file).await) {
        tracing::warn!(task = task.id, %error, "cannot remove the outcome of a task");
    }
}

async fn execute(
    executor: &dyn Executor,
    work: &Work,
    task: &TaskHandle,
    file: &Path,
) -> TaskState {
    if !work.is_repeatable() {
        let interrupted = TaskState::Failed(INTERRUPTED.to_owned());
        if let Err(error) = save(file, &interrupted, files::write_durably).await {
            return TaskState::Failed(format!("cannot record the start of the task: {error}"));
        }
    }

    let outcome = match AssertUnwindSafe(executor.execute(work, task))
        .catch_unwind()
        .await
    {
        Ok(Ok(result)) => TaskState::Succeeded(result),
        Ok(Err(error)) => TaskState::Failed(chain(&*error)),
        Err(_) => TaskState::Failed("the task panicked; see the agent's log".to_owned()),
    };

    // Clients wait for the tasks of a cutover, so the outcome is saved without `fsync`. Losing the file has the same
    // effect as an interrupted task.
    match save(file, &outcome, files::write_atomically).await {
        Ok(()) => outcome,
        Err(error) if error.kind() == io::ErrorKind::FileTooLarge => {
            TaskState::Failed(error.to_string())
        }
        Err(error) => {
            tracing::warn!(task = task.id, %error, "cannot save the outcome of a task");
            outcome
        }
    }
}

async fn save(
    file: &Path,
    outcome: &TaskState,
    write: fn(&Path, &[u8], u32) -> io::Result<()>,
) -> io::Result<()> {
    let json = serde_json::to_vec(outcome)?;
    if json.len() > WorkReport::OUTCOME_BYTES_MAX {
        let message = format!(
            "the result has {} bytes, and is too large to report",
            json.len()
        );
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
    }

    let file = file.to_owned();
    let saved = spawn_blocking(move || {
        files::create_private_dir(files::parent(&file))?;
        write(&file, &json, files::MODE_SECRET)
    });

    saved.await?
}

#[cfg(test)]
mod tests {
    use dujiang_database::command::Command;

    use super::*;

    /// A test executor whose result is the number of the execution.
    #[derive(Default)]
    struct Counter {
        executions: watch::Sender<u32>,
        hangs_once: bool,
    }

    impl Executor for Counter {
        fn execute<'a>(
            &'a self,
            _: &'a Work,
            _: &'a TaskHandle,
        ) -> BoxFuture<'a, Result<Value, TaskError>> {
            self.executions.send_modify(|count| *count += 1);
            let number = *self.executions.borrow();

            if self.hangs_once && number == 1 {
                Box::pin(std::future::pending())
            } else {
                Box::pin(std::future::ready(Ok(number.into())))
            }
        }

        fn databases(&self) -> BTreeMap<UnitId, DatabaseReport> {
            BTreeMap::new()
        }
    }

    fn assigned(command: Command) -> Section<String, Work> {
        let work = Work::Database {
            unit: "unit-1".parse().unwrap(),
            command,
        };
        [("task".to_owned(), Arc::new(work))].into()
    }

    async fn outcome(runner: &mut TaskRunner, assigned: &Section<String, Work>) -> TaskState {
        runner.apply(assigned).await;

        let mut states = runner.states.subscribe();
        let states = states
            .wait_for(|states| states["task"].is_finished())
            .await
            .unwrap();
        TaskState::clone(&states["task"])
    }

    #[tokio::test]
    async fn lists_a_withdrawn_command_until_it_has_stopped() {
        let request = serde_json::json!({"application": "shop", "application_uid": "1",
            "template": {}, "timeout_s": 1, "is_logged": false});
        let work = Work::Command(serde_json::from_value(request).unwrap());
        let tasks = [("task".to_owned(), Arc::new(work))].into();

        for keeps_running in [true, false] {
            let dir = tempfile::tempdir().unwrap();
            let counter = Arc::new(Counter {
                hangs_once: keeps_running,
                ..Counter::default()
            });
            let mut executions = counter.executions.subscribe();
            let mut runner = TaskRunner::new(counter, dir.path().to_owned());
            runner.apply(&tasks).await;
            executions.changed().await.unwrap();

            runner.apply(&Section::new()).await;
            if !keeps_running {
                runner.running.join_next().await;
            }
            assert!(runner.states.borrow().is_empty());
            assert_eq!(runner.commands.borrow().contains("task"), keeps_running);
        }
    }

    #[tokio::test]
    async fn keeps_an_outcome_until_it_is_acknowledged() {
        let dir = tempfile::tempdir().unwrap();
        let counter = Arc::new(Counter::default());
        let tasks = assigned(Command::Backup { full: true });
        let first = TaskState::Succeeded(1.into());

        let mut runner = TaskRunner::new(counter.clone(), dir.path().to_owned());
        assert_eq!(outcome(&mut runner, &tasks).await, first);
        assert_eq!(outcome(&mut runner, &tasks).await, first);

        runner = TaskRunner::new(counter, dir.path().to_owned());
        assert_eq!(outcome(&mut runner, &tasks).await, first, "after a restart");

        runner.apply(&Section::new()).await;
        runner.running.join_next().await;
        assert!(runner.states.borrow().is_empty());
        assert_eq!(dir.path().read_dir().unwrap().count(), 0);
    }

    #[tokio::test]
    async fn restart_repeats_only_what_is_safe_to_repeat() {
        let cancel = Command::CancelSession {
            pid: 7,
            terminate: true,
        };

        for (command, expected) in [
            (Command::Archive, TaskState::Succeeded(2.into())),
            (cancel, TaskState::Failed(INTERRUPTED.to_owned())),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let counter = Arc::new(Counter {
                hangs_once: true,
                ..Counter::default()
            });
            let tasks = assigned(command);

            let mut runner = TaskRunner::new(counter.clone(), dir.path().to_owned());
            runner.apply(&tasks).await;
            counter
                .executions
                .subscribe()
                .wait_for(|count| *count == 1)
                .await
                .unwrap();

            runner = TaskRunner::new(counter, dir.path().to_owned());
            assert_eq!(outcome(&mut runner, &tasks).await, expected);
        }
    }
}
