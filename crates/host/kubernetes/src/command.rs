//! Runs a command once, in a Pod that is never restarted or recreated.

use std::time::Duration;

use dujiang_api::operation::command::CommandOutput;
use dujiang_service::retry::Retry;
use futures_util::AsyncReadExt as _;
use serde_json::Value;
use tokio::time::{sleep, timeout};

use crate::cluster::{Cluster, ClusterError, LogStart, REQUEST_TIMEOUT, failed, text};
use crate::containers::PROGRAM_CONTAINER;
use crate::manifests::{DesiredState, command_selector, namespace_of};
use crate::numbers;
use crate::pods::{self, CommandState};
use crate::workload::Workload;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How many requests to Kubernetes may fail in a row before a one-off command is given up, with an unknown outcome.
const FAILURES_MAX: u32 = 120;
/// The kinds of Kubernetes objects that are created for a one-off command, and deleted with the command.
const KINDS: [&str; 4] = ["Pod", "Secret", "ConfigMap", "NetworkPolicy"];

/// The reason why a one-off command produced no exit status, such as a Pod that could not start.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct CommandError(String);

impl From<ClusterError> for CommandError {
    fn from(error: ClusterError) -> Self {
        Self(error.to_string())
    }
}

/// A one-off command that runs in its own Kubernetes Pod. The services that the command needs, such as its database,
/// are already available.
#[derive(Debug, Clone)]
pub struct CommandPod {
    /// The host's desired state, with the command as the only workload.
    state: DesiredState,
    number: Option<u16>,
}

impl CommandPod {
    /// Prepares the one-off command `workload` to run on the Kubernetes cluster that `state` names. Nothing is created
    /// until the command is run.
    pub fn new(state: &DesiredState, workload: Workload, number: Option<u16>) -> Self {
        Self {
            number,
            state: DesiredState {
                workloads: vec![workload],
                ..state.clone()
            },
        }
    }

    /// Creates the Pod, passes its output to `write`, and returns its exit status. Kubernetes stops it after `deadline`.
    pub async fn run(
        &self,
        deadline: Duration,
        write: &mut (dyn FnMut(&[u8]) + Send),
    ) -> Result<i32, CommandError> {
        let workload = &self.state.workloads[0];
        workload
            .invocation()
            .map_err(|error| CommandError(error.to_string()))?;

        let cluster = Cluster::connect(&self.state.cluster.kubeconfig).await?;
        for mut object in self.state.objects() {
            if object["kind"] == "Pod" {
                object["spec"]["activeDeadlineSeconds"] = deadline.as_secs().into();
                object["metadata"]["annotations"] =
                    serde_json::json!(self.number.map_or_default(numbers::annotations));
            }
            apply(&cluster, &object).await?;
        }

        let namespace = namespace_of(&workload.application);
        let name = self.state.name_of(workload);
        let mut is_copied = false;
        loop {
            match observe(&cluster, &namespace, &name).await? {
                CommandState::Failed(cause) => return Err(CommandError(cause)),
                CommandState::Running | CommandState::Exited(_) if !is_copied => {
                    is_copied = true;
                    if let Err(error) = copy_output(&cluster, &namespace, &name, write).await {
                        write(format!("\nthe remaining output is lost: {error}\n").as_bytes());
                    }
                }
                CommandState::Exited(code) => return Ok(code),
                CommandState::Pending | CommandState::Running => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Deletes the command's Kubernetes objects, which stops the command within its grace period.
    pub async fn remove(&self) -> Result<(), CommandError> {
        let cluster = Cluster::connect(&self.state.cluster.kubeconfig).await?;
        Ok(remove_matching(&cluster, &command_selector(&self.state.workloads[0])).await?)
    }
}

/// Deletes the objects of the commands that match a label selector.
pub(crate) async fn remove_matching(cluster: &Cluster, selector: &str) -> Result<(), ClusterError> {
    for kind in KINDS {
        for object in cluster.list(kind, selector).await? {
            cluster.delete(kind, &object).await?;
        }
    }

    Ok(())
}

/// Applies a Kubernetes object, and retries after a failure. Retries are needed because a new namespace admits Pods
/// only once it has a service account and its quota has a status.
async fn apply(cluster: &Cluster, object: &Value) -> Result<(), ClusterError> {
    let log = |error: &ClusterError| {
        let name = text(object, "/metadata/name");
        tracing::debug!(name, %error, "cannot create an object of a command");
        true
    };

    let retry = Retry::every(POLL_INTERVAL).attempts(FAILURES_MAX);
    retry.run(|| cluster.apply(object), log).await
}

async fn observe(
    cluster: &Cluster,
    namespace: &str,
    name: &str,
) -> Result<CommandState, ClusterError> {
    let retry = Retry::every(POLL_INTERVAL).attempts(FAILURES_MAX + 1);
    let pod = retry.run(|| cluster.pod(namespace, name), |_| true).await?;
    Ok(pods::command_state(&pod))
}

/// Passes the log of a one-off command's container to `write`, until the command exits. Fails if the log stream breaks,
/// or stays silent after the Pod has stopped running.
async fn copy_output(
    cluster: &Cluster,
    namespace: &str,
    name: &str,
    write: &mut (dyn FnMut(&[u8]) + Send),
) -> Result<(), ClusterError> {
    let mut stream = Box::pin(
        cluster
            .logs(namespace, name, PROGRAM_CONTAINER, LogStart::Beginning)
            .await?,
    );
    let mut buffer = vec![0; CommandOutput::BYTES_MAX];
    loop {
        match timeout(REQUEST_TIMEOUT, stream.read(&mut buffer)).await {
            Ok(Ok(0)) => return Ok(()),
            Ok(length) => write(&buffer[..length.map_err(failed)?]),
            // The stream of a lost node never ends.
            Err(elapsed) => {
                if observe(cluster, namespace, name).await? != CommandState::Running {
                    return Err(failed(elapsed));
                }
            }
        }
    }
}
