//! The one-off commands of applications, such as hooks: how a runtime has prepared each command, and the command's
//! directory. A task runs the command.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use dujiang_api::protocol::report::Dependency;
use dujiang_kubernetes::CommandPod;
use dujiang_service::process::Spec;
use dujiang_service::trash::Trash;
use futures_util::future::join_all;
use tokio::task::spawn_blocking;

use crate::options::Options;
use crate::process_set::{GRACE, stop_recorded};

/// The name of the file, in a command's [`directory`], that identifies the command's process so that it can be stopped
/// later.
pub(crate) const RECORD_FILE: &str = "record.json";

/// How the runtime has prepared a one-off command: as a process, as a Pod, still waiting for a dependency, or refused.
#[derive(Debug, Clone)]
pub(crate) enum Preparation {
    Waiting(Dependency),
    /// Other commands have all instance numbers that the host reserves for the application's commands.
    Queued,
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

/// Stops the command in `dir`, and removes the directory.
pub(crate) async fn remove(dir: PathBuf, grace: Duration, trash: Trash) {
    stop_recorded(dir.join(RECORD_FILE), grace).await;
    if let Ok(Err(error)) = spawn_blocking(move || trash.discard(&dir)).await {
        tracing::warn!(%error, "cannot remove the directory of a command");
    }
}
