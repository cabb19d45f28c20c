//! Derives an instance's report from its Pod.

use std::net::{Ipv4Addr, SocketAddr};

use dujiang_api::report::InstanceReport;
use k8s_openapi::api::core::v1::{ContainerStateTerminated, ContainerStatus, PodStatus};
use kube::core::{NotUsed, Object};

use crate::manifests::{POD_PORT, PROGRAM_CONTAINER};

const LOG_LINES: usize = 6;

/// A Pod without its spec, whose many types are slow to compile.
pub(crate) type Pod = Object<NotUsed, PodStatus>;

/// Whether the Pod has neither failed nor been deleted.
pub(crate) fn is_live(pod: &Pod) -> bool {
    let phase = pod
        .status
        .as_ref()
        .and_then(|status| status.phase.as_deref());
    pod.metadata.deletion_timestamp.is_none() && phase != Some("Failed")
}

/// The statuses of all containers of a Pod: first the sidecar, if there is one, and then the application's program.
pub(crate) fn containers(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    pod.status
        .iter()
        .flat_map(|status| {
            status
                .init_container_statuses
                .iter()
                .chain(&status.container_statuses)
        })
        .flatten()
}

/// The report of an instance whose Pod is missing or unknown.
pub(crate) fn without_pod(note: String, revision: u64) -> InstanceReport {
    InstanceReport {
        address: SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), POD_PORT),
        ready: false,
        pid: None,
        starts: 0,
        note,
        revision,
        waiting: false,
        failure: None,
        log_tail: None,
        isolation: None,
        database_clients: None,
        written_files: Vec::new(),
        member: None,
    }
}

/// Builds an instance's report from its Pod's status. `ready` is always false here; the caller determines readiness
/// afterwards.
pub(crate) fn report(pod: &Pod, revision: u64) -> InstanceReport {
    let name = pod.metadata.name.as_deref().unwrap_or_default();
    let Some(status) = &pod.status else {
        return without_pod(format!("Pod {name} has no status"), revision);
    };

    let unschedulable = status
        .conditions
        .iter()
        .flatten()
        .find(|condition| condition.reason.as_deref() == Some("Unschedulable"));
    let state = unschedulable
        .map_or(&status.phase, |condition| &condition.message)
        .as_deref()
        .unwrap_or_default();
    let mut report = without_pod(format!("Pod {name}: {state}"), revision);

    if let Some(address) = status
        .pod_ip
        .as_ref()
        .and_then(|address| address.parse().ok())
    {
        report.address.set_ip(address);
    }
    report.starts = containers(pod)
        .map(|container| container.restart_count.unsigned_abs() + 1)
        .max()
        .unwrap_or_default();
    report.failure = containers(pod).find_map(failure);

    // A container can exit before its log is copied.
    report.log_tail = containers(pod).find_map(last_exit).map(|exit| {
        let lines: Vec<&str> = exit
            .message
            .as_deref()
            .unwrap_or_default()
            .lines()
            .collect();
        lines[lines.len().saturating_sub(LOG_LINES)..].join("\n")
    });

    report
}

/// The ID of the container that runs the application's program in this Pod; `None` if that container is not running. A
/// restart of the container changes the ID.
pub(crate) fn running_program(pod: &Pod) -> Option<&String> {
    let program = containers(pod).find(|container| container.name == PROGRAM_CONTAINER)?;
    program
        .state
        .as_ref()?
        .running
        .as_ref()
        .and(program.container_id.as_ref())
}

/// The state of the Pod that runs a one-off command.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum CommandState {
    Pending,
    Running,
    Exited(i32),
    Failed(String),
}

pub(crate) fn command_state(pod: &Pod) -> CommandState {
    let program = containers(pod).find(|container| container.name == PROGRAM_CONTAINER);
    let is_interrupted = pod.metadata.deletion_timestamp.is_some();

    match program.and_then(last_exit) {
        Some(exit) if exit.reason.as_deref() == Some("StartError") => {
            CommandState::Failed(exit.message.clone().unwrap_or_default())
        }
        Some(exit) if !is_interrupted => CommandState::Exited(exit.exit_code),
        _ if !is_live(pod) => CommandState::Failed("its Pod was evicted or deleted".to_owned()),
        _ if running_program(pod).is_some() => CommandState::Running,
        _ => containers(pod)
            .find_map(failure)
            .map_or(CommandState::Pending, CommandState::Failed),
    }
}

fn last_exit(container: &ContainerStatus) -> Option<&ContainerStateTerminated> {
    container
        .state
        .iter()
        .chain(&container.last_state)
        .find_map(|state| state.terminated.as_ref())
}

/// Why a container last exited, or why it cannot start. `None` if the container has never exited, and is running or
/// starting normally.
fn failure(container: &ContainerStatus) -> Option<String> {
    if let Some(exit) = last_exit(container) {
        let reason = exit.reason.as_deref().unwrap_or_default();
        return Some(format!("exited with status {} ({reason})", exit.exit_code));
    }

    let waiting = container.state.as_ref()?.waiting.as_ref()?;
    let reason = waiting.reason.as_deref()?;
    let message = waiting.message.as_deref().unwrap_or_default();

    let is_failure = !matches!(reason, "" | "ContainerCreating" | "PodInitializing");
    is_failure.then(|| format!("cannot start ({reason}): {message}"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn reports_the_cause_of_a_failure() {
        let failure = |status: Value| {
            let pod = json!({"metadata": {}, "spec": {"containers": []}, "status": {"containerStatuses": [status]}});
            report(&serde_json::from_value(pod).unwrap(), 1).failure
        };
        assert_eq!(
            failure(json!({"state": {"waiting": {"reason": "ContainerCreating"}}})),
            None
        );

        let missing =
            json!({"state": {"waiting": {"reason": "ErrImagePull", "message": "not found"}}});
        assert_eq!(
            failure(missing).unwrap(),
            "cannot start (ErrImagePull): not found"
        );

        let crashing = json!({"state": {"waiting": {"reason": "CrashLoopBackOff"}},
            "lastState": {"terminated": {"exitCode": 137, "reason": "OOMKilled", "message": "loading\n"}}});
        assert_eq!(
            failure(crashing).unwrap(),
            "exited with status 137 (OOMKilled)"
        );
    }
}
