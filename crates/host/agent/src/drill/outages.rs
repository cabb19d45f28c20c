//! The fault of a recovery drill: the loss of this host, for one environment only.
//!
//! 1. The drill's task registers the outage, and wakes the agent's main loop.
//! 2. The main loop stops supervising and reporting the environment's processes, and kills them with SIGKILL. The
//!    leases of the environment's primaries and singletons then expire, as they do after a power failure.
//! 3. The main loop starts none of those processes while the outage is registered.
//!
//! An outage exists only in memory, and only while its task runs. The outage therefore ends when the control plane
//! withdraws the task, when the task's time is up, and when the agent restarts.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use dujiang_client::tasks::{TaskError, TaskHandle};
use dujiang_service::process::Record;
use dujiang_service::{files, lock, proc};
use dujiang_types::Scope;
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use tokio::sync::{Notify, oneshot};
use tokio::time::{sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The IDs of the killed processes, by process name.
pub(crate) type Killed = BTreeMap<String, i32>;
type Reply = oneshot::Sender<io::Result<Killed>>;

#[derive(Debug)]
struct Outage {
    environment: Scope,
    /// Where the main loop reports the killed processes; `None` once the main loop has begun the outage.
    reply: Option<Reply>,
}

/// The outages of a host.
#[derive(Debug, Default)]
pub(crate) struct Outages {
    by_task: Mutex<BTreeMap<String, Outage>>,
    /// Wakes the main loop when an outage is registered or has ended.
    pub(crate) changed: Notify,
}

/// Ends an outage when dropped, so that no error or panic can leave an environment down.
struct Registration<'a> {
    outages: &'a Outages,
    task: &'a str,
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        lock(&self.outages.by_task).remove(self.task);
        self.outages.changed.notify_one();
    }
}

impl Outages {
    /// The environments whose processes must stay down.
    pub(crate) fn environments(&self) -> BTreeSet<Scope> {
        let outages = lock(&self.by_task);
        let begun = outages.values().filter(|outage| outage.reply.is_none());
        begun.map(|outage| outage.environment.clone()).collect()
    }

    /// Marks one new outage as begun. The caller must kill the environment's processes, and send the reply.
    pub(crate) fn begin_next(&self) -> Option<(Scope, Reply)> {
        lock(&self.by_task)
            .values_mut()
            .find_map(|outage| Some((outage.environment.clone(), outage.reply.take()?)))
    }

    /// Keeps `environment` down until `task` is withdrawn, but for at most `limit`. Fails if the directory of process
    /// records, `records`, shows that a killed process was started again.
    pub(crate) async fn run(
        &self,
        environment: &Scope,
        limit: Duration,
        records: &Path,
        task: &TaskHandle,
    ) -> Result<Value, TaskError> {
        let (reply, killed) = oneshot::channel();
        let outage = Outage {
            environment: environment.clone(),
            reply: Some(reply),
        };
        lock(&self.by_task).insert(task.id().to_owned(), outage);
        let _registration = Registration {
            outages: self,
            task: task.id(),
        };
        self.changed.notify_one();

        let held = async { watch(&killed.await??, records, task).await };
        timeout(limit, held).await.unwrap_or(Ok(Value::Null))
    }
}

/// Reports the killed processes, and verifies that they stay down until the task is withdrawn.
async fn watch(killed: &Killed, records: &Path, task: &TaskHandle) -> Result<Value, TaskError> {
    let names: Vec<&String> = killed.keys().collect();
    task.set_progress(json!(names));

    while task.is_assigned() {
        for (name, killed_pid) in killed {
            if running_pid(records, name).is_some_and(|pid| pid != *killed_pid) {
                return Err(format!("{name} was started again during the outage").into());
            }
        }
        sleep(POLL_INTERVAL).await;
    }

    Ok(Value::Null)
}

/// The ID of the process with the record `name`, if that process still runs.
fn running_pid(records: &Path, name: &str) -> Option<i32> {
    let record: Record = files::read_json(&records.join(format!("{name}.json"))).ok()??;
    let stat = proc::stat(record.pid).ok()?;

    (stat.is_alive() && stat.start_ticks == record.start_ticks).then_some(record.pid)
}

/// Sends SIGKILL to the named processes that are running, and to all their descendants. The call blocks on `/proc`.
pub(crate) fn kill_trees(records: &Path, names: Vec<String>) -> io::Result<Killed> {
    let roots: Killed = names
        .into_iter()
        .filter_map(|name| running_pid(records, &name).map(|pid| (name, pid)))
        .collect();

    let mut children = BTreeMap::<i32, Vec<i32>>::new();
    for pid in proc::pids()? {
        if let Ok(stat) = proc::stat(pid) {
            children.entry(stat.parent).or_default().push(pid);
        }
    }

    // A parent dies before its children, so that no sidecar or guard can react to a child's exit.
    let mut pending: Vec<i32> = roots.values().copied().collect();
    while let Some(pid) = pending.pop() {
        match kill(Pid::from_raw(pid), Signal::SIGKILL) {
            Ok(()) | Err(Errno::ESRCH) => pending.extend(children.remove(&pid).unwrap_or_default()),
            Err(error) => return Err(error.into()),
        }
    }

    Ok(roots)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dujiang_assignment::Work;
    use dujiang_client::tasks::{Executor, TaskRunner};
    use dujiang_database::report::DatabaseReport;
    use dujiang_types::UnitId;
    use futures_util::future::BoxFuture;

    use super::*;

    impl Executor for Outages {
        fn execute<'a>(
            &'a self,
            work: &'a Work,
            task: &'a TaskHandle,
        ) -> BoxFuture<'a, Result<Value, TaskError>> {
            let Work::Outage {
                environment,
                seconds,
            } = work
            else {
                panic!("unexpected {work:?}");
            };
            // The test runs a thousand times faster.
            let limit = Duration::from_millis((*seconds).into());
            Box::pin(self.run(environment, limit, Path::new("/nonexistent"), task))
        }

        fn databases(&self) -> BTreeMap<UnitId, DatabaseReport> {
            BTreeMap::new()
        }
    }

    #[tokio::test]
    async fn outage_ends_although_its_task_is_never_withdrawn() {
        let dir = tempfile::tempdir().unwrap();
        let outages = Arc::new(Outages::default());
        let mut runner = TaskRunner::new(outages.clone(), dir.path().to_owned());
        let work = Work::Outage {
            environment: "emei/loans/dev".parse().unwrap(),
            seconds: 600,
        };
        runner
            .apply(&[("drill".to_owned(), Arc::new(work))].into())
            .await;

        outages.changed.notified().await;
        let (environment, reply) = outages.begin_next().unwrap();
        reply.send(Ok(Killed::new())).unwrap();
        assert!(outages.environments().contains(&environment));

        outages.changed.notified().await;
        assert!(outages.environments().is_empty());
    }
}
