//! How workflows and handlers give tasks to hosts, and learn their outcomes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dujiang_api::operation::Operation;
use dujiang_api::unit::readiness::PreflightCheck;
use dujiang_assignment::{Task, TaskState, Work};
use dujiang_control_core::cache::TASKS_PREFIX;
use dujiang_control_core::error::{ApiError, ApiResult};
use dujiang_control_core::{Cluster, UnfencedStore};
use dujiang_store::{Store, Txn};
use dujiang_types::{Code, HostId, OperationId, Problem, Revision};
use serde_json::Value;
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout};
use uuid::Uuid;

use crate::records;
use crate::reports::{WorkReports, work_report};

/// The reason why a task is blocked while its host does not report.
pub const UNREACHABLE: &str = "the agent is unreachable";

/// How long the attempt that starts a task waits for the task's outcome. Most tasks are short, and during a cutover
/// clients are waiting.
const FIRST_WAIT: Duration = Duration::from_secs(2);
/// How long [`call`] waits for a task's outcome. The time is shorter than the timeout of an API request.
const CALL_TIMEOUT: Duration = Duration::from_secs(18);
/// How often a waiting caller checks that the host still reports.
const LIVENESS_INTERVAL: Duration = Duration::from_millis(250);
/// The maximum number of concurrent calls about one unit or pipeline, so that no tenant can fill a host's assignment.
const CALLS_MAX: usize = 16;
const REPEAT_INTERVAL_MAX: Duration = Duration::from_secs(30);

fn new_task(cluster: &Cluster, hosts: BTreeSet<HostId>, work: Work) -> Task {
    Task {
        id: Uuid::new_v4().simple().to_string(),
        hosts,
        work,
        operation: None,
        label: String::new(),
        created_at: cluster.now(),
    }
}

/// Builds the transaction that stores `task` under `key`, provided that the key is still at `revision`. A revision of 0
/// requires that the key does not exist.
fn replace(key: &str, revision: Revision, task: &Task) -> ApiResult<Txn> {
    let json = serde_json::to_vec(task).map_err(ApiError::internal)?;
    Ok(Txn::new().check(key, revision).put(key, json))
}

/// Returns the state of the task `id` according to the reports of `host`. A task that the host has not received yet
/// counts as running, without progress. An unfinished task counts as blocked while the host does not report.
pub fn state(cluster: &Cluster, host: &HostId, id: &str) -> TaskState {
    let report = cluster.extension::<WorkReports>().last(host);

    match report.as_ref().and_then(|report| report.tasks.get(id)) {
        Some(outcome) if outcome.is_finished() => TaskState::clone(outcome),
        _ if work_report(cluster, host).is_none() => TaskState::Blocked(UNREACHABLE.to_owned()),
        Some(state) => TaskState::clone(state),
        None => TaskState::Running(Value::Null),
    }
}

/// The state of an operation's current task, as reported by the first of the task's hosts; `None` if the operation has
/// no task.
pub fn state_of(cluster: &Cluster, operation: &Operation) -> Option<TaskState> {
    let task = current(cluster, operation)?;
    Some(state(cluster, task.hosts.first()?, &task.id))
}

/// An operation's current task.
pub fn current(cluster: &Cluster, operation: &Operation) -> Option<Task> {
    let cache = cluster.unguarded_snapshot();
    cache
        .record(&records::operation_key(operation.id()))
        .and_then(records::decode)
}

/// Waits up to `limit` until a task has an outcome or progress, or is blocked. Returns its state then.
pub async fn wait(cluster: &Cluster, host: &HostId, id: &str, limit: Duration) -> TaskState {
    let deadline = Instant::now() + limit;
    let mut reports = cluster.extension::<WorkReports>().subscribe();

    loop {
        let current = state(cluster, host, id);
        if current != TaskState::Running(Value::Null) || Instant::now() >= deadline {
            return current;
        }

        let _ = timeout(LIVENESS_INTERVAL, reports.changed()).await;
    }
}

/// Makes `work` the operation's task in place of any other task, unless the current task has the same `label` and
/// `hosts`. Returns the task's id, or `None` if a concurrent write has changed the operation or its task.
pub async fn assign(
    cluster: &Cluster,
    operation: &Operation,
    label: &str,
    hosts: BTreeSet<HostId>,
    work: Work,
) -> ApiResult<Option<String>> {
    let key = records::operation_key(operation.id());
    assign_at(cluster, operation, &key, label, hosts, work).await
}

async fn assign_at(
    cluster: &Cluster,
    operation: &Operation,
    key: &str,
    label: &str,
    hosts: BTreeSet<HostId>,
    work: Work,
) -> ApiResult<Option<String>> {
    let cache = cluster.unguarded_snapshot();
    let record = cache.record(key);
    if let Some(task) = record.and_then(records::decode)
        && task.label == label
        && task.hosts == hosts
    {
        return Ok(Some(task.id));
    }

    let task = Task {
        operation: Some(OperationId::new(operation.id()).map_err(ApiError::internal)?),
        label: label.to_owned(),
        ..new_task(cluster, hosts, work)
    };

    // The second check keeps a deposed leader from bringing back the task of an earlier step.
    let revision = record.map_or(Revision(0), |record| record.entry.revision);
    let txn = replace(key, revision, &task)?.check(operation.key(), operation.metadata.revision);

    Ok(records::commit(cluster, txn).await?.then_some(task.id))
}

/// Starts an operation's task unless the operation already has a task with this `label` and `host`, and returns the
/// task's state.
///
/// The outcome stays the same, across leaders, until the operation starts another task, calls [`repeat`], rolls back or
/// ends. Change `label` only after the effects of the previous outcome are committed, for example in the next step.
pub async fn poll(
    cluster: &Cluster,
    operation: &Operation,
    label: &str,
    host: &HostId,
    work: Work,
) -> ApiResult<TaskState> {
    let key = records::operation_key(operation.id());
    poll_at(cluster, operation, &key, label, host, work).await
}

/// Whether the host has not reported for a minute, after which the outcome of its task counts as unknown.
pub fn is_lost(cluster: &Cluster, host: &HostId) -> bool {
    const HOST_TIMEOUT_MS: u64 = 60_000;

    let reported_at = cluster.observed().agents.get(host).map(|seen| seen.at);
    reported_at.map_or_else(|| cluster.now_ms(), |at| cluster.age_ms(at)) > HOST_TIMEOUT_MS
}

/// The host to which [`poll_part`] has given this part of an operation, if any.
pub async fn host_of_part(
    cluster: &Cluster,
    operation: &Operation,
    part: &str,
) -> ApiResult<Option<HostId>> {
    let cache = cluster.cache.current().await?;
    let task = cache
        .record(&records::part_key(operation.id(), part))
        .and_then(records::decode);

    Ok(task.and_then(|mut task| task.hosts.pop_first()))
}

/// Starts or polls one of several tasks that an operation runs in parallel, like [`poll`]. `part` distinguishes the
/// tasks, for example by a unit's id.
///
/// The task runs again only if the same part gets another label or host. [`repeat`] and [`withdraw`] do not affect such
/// tasks.
pub async fn poll_part(
    cluster: &Cluster,
    operation: &Operation,
    part: &str,
    label: &str,
    host: &HostId,
    work: Work,
) -> ApiResult<TaskState> {
    let key = records::part_key(operation.id(), part);
    poll_at(cluster, operation, &key, label, host, work).await
}

async fn poll_at(
    cluster: &Cluster,
    operation: &Operation,
    key: &str,
    label: &str,
    host: &HostId,
    work: Work,
) -> ApiResult<TaskState> {
    let earlier = cluster
        .unguarded_snapshot()
        .record(key)
        .and_then(records::decode);

    match assign_at(cluster, operation, key, label, [host.clone()].into(), work).await? {
        Some(id) if earlier.is_some_and(|task| task.id == id) => Ok(state(cluster, host, &id)),
        Some(id) => Ok(wait(cluster, host, &id, FIRST_WAIT).await),
        None => Ok(TaskState::Running(Value::Null)),
    }
}

/// Acknowledges the outcome of an operation's task, so that the next [`poll`] runs the task again.
///
/// Each run costs two store writes, so repeats back off. The call does nothing until the task's age reaches 30 seconds,
/// or a quarter of the step's age at the task's start, whichever is shorter.
pub async fn repeat(cluster: &Cluster, operation: &Operation) -> ApiResult<()> {
    let cache = cluster.unguarded_snapshot();
    let Some(record) = cache.record(&records::operation_key(operation.id())) else {
        return Ok(());
    };

    if let Some(task) = records::decode(record)
        && let Some(step) = &operation.status.step
    {
        let step_age = task.created_at.duration_since(step.since).unsigned_abs();
        let task_age = cluster.now().duration_since(task.created_at).unsigned_abs();
        if task_age < REPEAT_INTERVAL_MAX.min(step_age / 4) {
            return Ok(());
        }
    }

    records::remove(cluster, record).await
}

/// Deletes an operation's current task, which takes the task out of all assignments. A host that has not started the
/// task never will.
pub async fn withdraw(cluster: &Cluster, operation: &Operation) -> ApiResult<()> {
    let txn = Txn::new().delete(records::operation_key(operation.id()));
    records::commit(cluster, txn).await.map(drop)
}

/// Deletes all tasks of an operation like [`withdraw`], including the tasks that run in parallel.
pub async fn withdraw_all(cluster: &Cluster, operation: &Operation) -> ApiResult<()> {
    for key in records::keys_of(&cluster.unguarded_snapshot(), operation.id()) {
        records::commit(cluster, Txn::new().delete(key)).await?;
    }

    Ok(())
}

/// Runs a short task on a host and waits for the outcome. Any server can call this function, which suits queries and
/// work that is safe to repeat.
///
/// `subject` is the store key of the unit or pipeline. The state is `Running` if there is no outcome within 18 seconds.
/// Fails with 503 while the subject has too many calls.
pub async fn call(
    cluster: &Cluster,
    subject: &str,
    host: &HostId,
    work: Work,
) -> ApiResult<TaskState> {
    if work_report(cluster, host).is_none() {
        return Ok(TaskState::Blocked(UNREACHABLE.to_owned()));
    }

    let prefix = format!("{TASKS_PREFIX}calls/{subject}/");
    if cluster.unguarded_snapshot().records(&prefix).count() >= CALLS_MAX {
        let detail = format!("too many requests about {subject} are waiting for a host; try again");
        return Err(ApiError(
            Problem::new(Code::Overloaded, detail).with_retry_after(1),
        ));
    }

    let task = new_task(cluster, [host.clone()].into(), work);
    let stored = RemoveOnDrop {
        store: Arc::clone(&cluster.extension::<UnfencedStore>().0),
        key: format!("{prefix}{}", task.id),
    };
    records::commit(cluster, replace(&stored.key, Revision(0), &task)?).await?;

    Ok(wait(cluster, host, &task.id, CALL_TIMEOUT).await)
}

/// Deletes the task of a [`call`] from the control store when dropped, so that the task is withdrawn even if the caller
/// is cancelled.
struct RemoveOnDrop {
    store: Arc<dyn Store>,
    key: String,
}

impl Drop for RemoveOnDrop {
    fn drop(&mut self) {
        let store = Arc::clone(&self.store);
        let txn = Txn::new().delete(&self.key);

        // If this fails, the task expires.
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn(async move { drop(store.transact(txn).await) });
        }
    }
}

fn preflight_key(host: &str) -> String {
    format!("{TASKS_PREFIX}preflight-checks/{host}")
}

/// Gives a host a new preflight check in place of its previous check. Fails with 409 while the previous check is
/// unfinished.
pub async fn start_preflight(
    cluster: &Cluster,
    host: &HostId,
    check: PreflightCheck,
) -> ApiResult<Task> {
    let key = preflight_key(host.as_str());
    let cache = cluster.unguarded_snapshot();
    let record = cache.record(&key);
    let revision = record.map_or(Revision(0), |record| record.entry.revision);
    let is_busy = record
        .and_then(records::decode)
        .is_some_and(|last| !state(cluster, host, &last.id).is_finished());

    let task = new_task(cluster, [host.clone()].into(), Work::Preflight(check));
    if is_busy || !records::commit(cluster, replace(&key, revision, &task)?).await? {
        let detail =
            format!("{host} has an unfinished preflight check; try again when it has ended");
        return Err(ApiError::new(Code::Rejected, detail));
    }

    Ok(task)
}

/// Finds the task of the preflight check with this id. Returns `None` once the check has expired or its host has been
/// given another check.
pub async fn find_preflight(cluster: &Cluster, id: &str) -> ApiResult<Option<Task>> {
    let cache = cluster.cache.linearizable().await?;
    let mut checks = cache
        .records(&preflight_key(""))
        .filter_map(records::decode);

    Ok(checks.find(|task| task.id == id))
}
